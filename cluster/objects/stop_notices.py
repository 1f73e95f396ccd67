"""Tracks which nodes have announced a stop, and which uploads began before each notice arrived.

New uploads avoid the drives of these nodes if their partition can do without them. Earlier uploads may depend on those
drives, so a node waits for them before it stops (see cluster.node.maintenance and ADR 23). This module performs no I/O.
Times are in seconds on a monotonic clock.
"""

from collections import Counter
from collections.abc import Callable, Collection, Sequence

import attrs

from cluster.base.ids import NodeId

NOTICE_SECONDS = 8.0  # a notice expires unless its sender renews it
# This long after an upload, its commit has ended and its hints are delivered, so the drives know which of its shards
# they are missing.
SETTLE_SECONDS = 3.0


@attrs.define
class _Notice:
    nodes: Collection[NodeId]
    number: int  # uploads that began before the notice have a lower ticket
    settled_at: float  # like StopNotices._settled_at, but only for those uploads
    in_maintenance: bool = False
    expires_at: float = 0.0


@attrs.frozen
class NoticeCopy:
    """A notice in force, as the storage process of a node passes it on to its gateways."""

    sender: NodeId
    nodes: tuple[NodeId, ...]
    in_maintenance: bool


class StopNotices:
    """The notices in force in one process, by sender.

    `observers` are called just before a new notice takes effect, so its sender waits for the uploads that they begin.
    """

    def __init__(self) -> None:
        self.observers: list[Callable[[], None]] = []
        self._notices: dict[NodeId, _Notice] = {}
        self._number = 0  # of the last notice
        self._uploads = Counter[int]()  # in flight, by the number that was current when they began
        self._settled_at = 0.0  # when the drives will know of all shards that uploads skipped

    def add(
        self, sender: NodeId, nodes: Collection[NodeId], now: float, *, in_maintenance: bool
    ) -> None:
        """Records that `sender` has announced the stop of `nodes`, or renews that notice for NOTICE_SECONDS.

        A notice that has expired, or that names further nodes, counts as a new one, with its own earlier uploads.
        """
        notice = self._notices.get(sender)
        if notice is None or notice.expires_at <= now or not set(nodes) <= set(notice.nodes):
            for observer in self.observers:
                observer()
            self._number += 1
            notice = _Notice(nodes, self._number, self._settled_at)
            self._notices[sender] = notice
        notice.in_maintenance = in_maintenance
        notice.expires_at = now + NOTICE_SECONDS

    def drop(self, sender: NodeId) -> None:
        """Forgets the sender's notice, if there is one."""
        self._notices.pop(sender, None)

    def copy_all(self, now: float) -> tuple[NoticeCopy, ...]:
        """Returns the notices in force."""
        return tuple(
            NoticeCopy(sender, tuple(notice.nodes), notice.in_maintenance)
            for sender, notice in self._notices.items()
            if now < notice.expires_at
        )

    def replace_all(self, copies: Sequence[NoticeCopy], now: float) -> None:
        """Adds or renews these notices, and drops all others."""
        for sender in self._notices.keys() - {copy.sender for copy in copies}:
            self.drop(sender)
        for copy in copies:
            self.add(copy.sender, copy.nodes, now, in_maintenance=copy.in_maintenance)

    def leaving(self, now: float) -> set[NodeId]:
        """Returns the nodes that are about to stop or are in maintenance."""
        return {
            node
            for notice in self._notices.values()
            if now < notice.expires_at
            for node in notice.nodes
        }

    def is_in_maintenance(self, node: NodeId, now: float) -> bool:
        """Returns whether an operator has put the node into maintenance."""
        return any(
            notice.in_maintenance and now < notice.expires_at and node in notice.nodes
            for notice in self._notices.values()
        )

    def begin_upload(self) -> int:
        """Counts an upload that is about to choose its drives. Returns the ticket for `end_upload`."""
        self._uploads[self._number] += 1
        return self._number

    def end_upload(self, ticket: int, now: float, *, lacks_shards: bool) -> None:
        """Records the end of an upload. `lacks_shards` means that it succeeded with fewer than n shards."""
        self._uploads[ticket] -= 1
        if not self._uploads[ticket]:
            del self._uploads[ticket]
        if lacks_shards:
            self._settled_at = now + SETTLE_SECONDS
            for notice in self._notices.values():
                if ticket < notice.number:
                    notice.settled_at = self._settled_at

    def count_earlier_uploads(self, sender: NodeId) -> int:
        """Counts the running uploads that began before the sender's notice. Raises KeyError if it has no notice."""
        number = self._notices[sender].number
        return sum(count for ticket, count in self._uploads.items() if ticket < number)

    def seconds_to_settle(self, sender: NodeId | None, now: float) -> float:
        """Returns the time until the drives know of all shards that finished uploads have skipped.

        If `sender` is given, only uploads that began before its notice are considered.
        """
        settled_at = self._settled_at if sender is None else self._notices[sender].settled_at
        return max(0.0, settled_at - now)
