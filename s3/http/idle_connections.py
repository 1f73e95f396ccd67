"""The idle connections of one process, which give way to new ones at a limit."""

from collections import OrderedDict, defaultdict

from s3.http.connection import Connection
from s3.http.connection_counts import ConnectionCounts

type _Queue = OrderedDict[Connection, None]  # the one that has been idle longest comes first
_MAX_SPARED = 64  # bounds the system calls for one new connection


class IdleConnections:
    """Orders idle connections by age, so that closing one takes constant time. A `group` is an `address_group`."""

    def __init__(self, counts: ConnectionCounts, *, includes_strangers: bool) -> None:
        """With `includes_strangers`, a connection also counts as idle during a request that is not protected.

        A stranger can always keep bytes in transit, so those spare no connection then. Instead, the group that has the
        most connections gives way first.
        """
        self._counts = counts
        self._includes_strangers = includes_strangers
        self._all: _Queue = OrderedDict()
        self._by_group: defaultdict[str, _Queue] = defaultdict(OrderedDict)

    def note(self, group: str, connection: Connection, *, is_idle: bool) -> None:
        """Notes that a connection has become idle, or that an idle one has become busy or has ended."""
        self._counts.add_idle(1 if is_idle else -1)
        if is_idle:
            self._all[connection] = None
            self._by_group[group][connection] = None
        else:
            self._all.pop(connection, None)
            self._by_group[group].pop(connection, None)
            if not self._by_group[group]:
                del self._by_group[group]

    def close_oldest(self, group: str | None = None) -> int:
        """Closes the connections that have been idle longest, and returns their number.

        It closes several at once, so that a burst of new clients can be accepted in batches. With `group`, it closes
        only connections from there.
        """
        queue = self._choose_queue(group)
        wanted = 1 + len(queue) // 32
        closed = 0
        spared: list[Connection] = []
        while queue and closed < wanted and len(spared) < _MAX_SPARED:
            connection, _ = queue.popitem(last=False)
            if connection.scope.cancel_called:  # its place is already given away
                continue
            if not self._includes_strangers and connection.has_bytes_in_transit():
                spared.append(connection)
            else:
                connection.scope.cancel()
                closed += 1
        queue.update(dict.fromkeys(spared))
        return closed

    def _choose_queue(self, group: str | None) -> _Queue:
        if group is not None:
            return self._by_group.get(group, OrderedDict())
        if self._includes_strangers:
            return max(self._by_group.values(), key=len, default=self._all)
        return self._all
