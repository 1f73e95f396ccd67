"""Remembers which nodes are about to stop, and which uploads began before this node heard of it. Pure.

New uploads leave the drives of such nodes out where their set can do without them. Earlier uploads may depend on these
drives, so a node waits for them before it stops (see cluster.node.maintenance). Times are seconds of a monotonic clock.
"""

from collections import Counter
from collections.abc import Collection, Sequence

import attrs

from cluster.base.ids import NodeId

NOTICE_SECONDS = 8.0  # a notice lapses unless its sender repeats it
# So long after an upload the drives know of the shards that it left out: the commit has ended, and hints were sent.
SETTLE_SECONDS = 3.0


@attrs.define
class _Notice:
    nodes: Collection[NodeId]
    number: int  # uploads that began before the notice have a lower one
    settled_at: float  # as StopNotices._settled_at, for these uploads alone
    in_maintenance: bool = False
    lapses_at: float = 0.0


@attrs.frozen
class NoticeCopy:
    """A notice in force, as the storage process of a node passes it on to its gateways."""

    sender: NodeId
    nodes: tuple[NodeId, ...]
    in_maintenance: bool


class StopNotices:
    """The notices in force in one process, by sender."""

    def __init__(self) -> None:
        self._notices: dict[NodeId, _Notice] = {}
        self._number = 0  # of the last notice
        self._uploads = Counter[int]()  # in flight, by the number that was current when they began
        self._settled_at = 0.0  # when the drives know of all shards that uploads have left out

    def add(
        self, sender: NodeId, nodes: Collection[NodeId], now: float, *, in_maintenance: bool
    ) -> None:
        """Adds a notice, or renews it for NOTICE_SECONDS."""
        notice = self._notices.get(sender)
        if notice is None or notice.lapses_at <= now or not set(nodes) <= set(notice.nodes):
            self._number += 1
            notice = self._notices[sender] = _Notice(nodes, self._number, self._settled_at)
        notice.in_maintenance, notice.lapses_at = in_maintenance, now + NOTICE_SECONDS

    def drop(self, sender: NodeId) -> None:
        """Forgets the sender's notice, if there is one."""
        self._notices.pop(sender, None)

    def copy_all(self, now: float) -> tuple[NoticeCopy, ...]:
        """Returns the notices in force."""
        return tuple(
            NoticeCopy(sender, tuple(one.nodes), one.in_maintenance)
            for sender, one in self._notices.items()
            if now < one.lapses_at
        )

    def replace_all(self, copies: Sequence[NoticeCopy], now: float) -> None:
        """Adds or renews these notices, and drops all others."""
        for sender in self._notices.keys() - {copy.sender for copy in copies}:
            self.drop(sender)
        for copy in copies:
            self.add(copy.sender, copy.nodes, now, in_maintenance=copy.in_maintenance)

    def leaving(self, now: float) -> set[NodeId]:
        """The nodes that are about to stop, or in maintenance."""
        return {node for one in self._notices.values() if now < one.lapses_at for node in one.nodes}

    def is_in_maintenance(self, node: NodeId, now: float) -> bool:
        """Whether an operator has put the node into maintenance."""
        return any(
            one.in_maintenance and now < one.lapses_at and node in one.nodes
            for one in self._notices.values()
        )

    def begin_upload(self) -> int:
        """Counts an upload that is about to choose its drives. Returns the ticket for `end_upload`."""
        self._uploads[self._number] += 1
        return self._number

    def end_upload(self, ticket: int, now: float, *, lacks_shards: bool) -> None:
        """Ends the count of an upload. `lacks_shards`: it has succeeded with fewer than all its shards."""
        self._uploads[ticket] -= 1
        if not self._uploads[ticket]:
            del self._uploads[ticket]
        if lacks_shards:
            self._settled_at = now + SETTLE_SECONDS
            for notice in self._notices.values():
                if ticket < notice.number:
                    notice.settled_at = self._settled_at

    def count_earlier_uploads(self, sender: NodeId) -> int:
        """The uploads in flight that began before the sender's notice. Raises KeyError if there is no such notice."""
        number = self._notices[sender].number
        return sum(count for ticket, count in self._uploads.items() if ticket < number)

    def seconds_to_settle(self, sender: NodeId | None, now: float) -> float:
        """How long until the drives know what ended uploads have left out; with a sender, those before its notice."""
        settled_at = self._settled_at if sender is None else self._notices[sender].settled_at
        return max(0.0, settled_at - now)
