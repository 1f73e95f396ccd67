"""Counts the writes to registers: what a quorum has answered stays true until the next write.

Processes of one machine may share the counts. Each has counts of its own, in memory that all of them can read. There
each has a board, too, on which it may show the others something.
"""

import mmap
from collections.abc import Sequence
from zlib import crc32

from cluster.base.ids import SYSTEM_BUCKET, NodeId, RowKey
from cluster.layout.document import SYSTEM, Layout
from cluster.layout.votes import voters_of

Stamp = tuple[bytes, int]  # the counts at some time, as far as they concern one register

_COUNT_BYTES = 8
_SLOTS = 4096  # of each node, over which its rows are spread; a power of two


class WriteCounts:
    """The counts of some nodes, as one of them uses them. Made by count_writes."""

    def __init__(
        self,
        nodes: Sequence[NodeId],
        system: memoryview,
        rows: memoryview,
        changes: memoryview,
        boards: Sequence[mmap.mmap],
        own: int,
    ) -> None:
        self._nodes, self._system, self._rows = nodes, system, rows
        self._changes = changes
        self._last, self._slot = RowKey(b""), 0  # the row that was written last, and its count
        self.boards = boards  # one for each node; empty: the nodes show each other nothing
        self.own = own  # this node's index
        self._layout: Layout | None = None
        self._hosts: dict[int, int] = {}  # of sets that one of the nodes has alone: its index

    def of(self, index: int) -> "WriteCounts":
        """The same counts for the process of another of these nodes."""
        return WriteCounts(self._nodes, self._system, self._rows, self._changes, self.boards, index)

    def add(self, row: RowKey) -> None:
        """Counts a write to a drive of this node. Must be called before any read shows the write."""
        if row.startswith(SYSTEM_BUCKET):
            self._system[self.own] += 1
        else:
            if row is not self._last:  # else another drive of the node has just written it
                self._last, self._slot = row, self.own * _SLOTS + crc32(row) % _SLOTS
            self._rows[self._slot] += 1

    def add_change(self) -> None:
        """Counts what a ping of this node would show: a drive has opened, has committed, or has another state."""
        self._changes[self.own] += 1

    def changes_of(self, node: NodeId) -> int | None:
        """The count of `add_change` at a node; None: it is none of these nodes."""
        return self._changes[self._nodes.index(node)] if node in self._nodes else None

    def read_system(self, layout: Layout) -> bytes | None:
        """The writes to system registers; None: drives of other nodes hold some, too, and their writes are not counted.

        What a read quorum answers after this call stays true as long as the counts are the same: whatever replaces it
        must first be accepted by a quorum of the same drives.
        """
        if layout is not self._layout:
            self._learn_hosts(layout)
        return self._system.tobytes() if SYSTEM in self._hosts else None

    def read(self, layout: Layout, set_id: int, row: RowKey) -> Stamp | None:
        """The same for a register of a set. A new layout is a write to a system register, and changes all stamps."""
        system = self.read_system(layout)
        host = self._hosts.get(set_id)
        if system is None or host is None:
            return None
        return system, self._rows[host * _SLOTS + crc32(row) % _SLOTS]

    def host_of(self, set_id: int) -> int | None:
        """The node that has all drives of a set, by its index; None: there is none, or nobody has called `read` yet."""
        return self._hosts.get(set_id)

    def clear_board(self) -> None:
        """Fills this node's board with zeros, which take no memory."""
        self.boards[self.own].madvise(mmap.MADV_REMOVE)

    def _learn_hosts(self, layout: Layout) -> None:
        self._layout, self._hosts = layout, {}
        known = set(self._nodes)
        if {ref.node for ref in voters_of(layout, SYSTEM).refs} <= known:
            self._hosts[SYSTEM] = 0
        for one in layout.sets:
            hosts = {ref.node for ref in voters_of(layout, one.set_id).refs}
            if len(hosts) == 1 and hosts <= known:
                self._hosts[one.set_id] = self._nodes.index(hosts.pop())


def count_writes(nodes: Sequence[NodeId], board_bytes: int = 0) -> WriteCounts:
    """New counts and boards for these nodes. Processes that are forked afterwards share them."""
    system, rows, changes = (
        memoryview(mmap.mmap(-1, len(nodes) * counts * _COUNT_BYTES)).cast("Q")
        for counts in (1, _SLOTS, 1)
    )
    boards = [mmap.mmap(-1, board_bytes) for _ in nodes] if board_bytes else []
    return WriteCounts(nodes, system, rows, changes, boards, 0)
