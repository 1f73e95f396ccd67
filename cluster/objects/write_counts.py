"""Counts the writes to a node's registers, so that cached records can be validated without asking a drive.

If one node has all drives of a set, a record that a read quorum has returned stays current until one of these drives
accepts a write. The storage process increments the counters, and its gateways read them through shared memory.
"""

import mmap
from zlib import crc32

from cluster.base.ids import SYSTEM_BUCKET, NodeId, RowKey
from cluster.layout.document import SYSTEM, Layout
from cluster.layout.votes import voters_of

Stamp = tuple[int, int]  # the counters that concern one register: the system's, and its row's

_SLOTS = 4096  # counters over which rows are hashed; one more follows for all system registers
COUNTER_BYTES = (_SLOTS + 1) * 8


class WriteCounts:
    """The write counters of one node. Only the process that owns the drives may call `add`."""

    def __init__(self, node: NodeId, memory: mmap.mmap | None = None) -> None:
        """`memory`: COUNTER_BYTES that the node's processes share; None: the counters are private."""
        self._node = node
        self._counts = memoryview(bytearray(COUNTER_BYTES) if memory is None else memory).cast("Q")
        self._layout: Layout | None = None
        self._local_sets: set[int] = set()  # whose voters are all on this node

    def add(self, row: RowKey) -> None:
        """Counts a write to a drive of this node. Must be called before any read shows the write."""
        self._counts[_SLOTS if row.startswith(SYSTEM_BUCKET) else crc32(row) % _SLOTS] += 1

    def read(self, layout: Layout, set_id: int, row: RowKey) -> Stamp | None:
        """Returns the counters that concern a register; None: other nodes have drives of it, so writes may be missed.

        What a read quorum answers after this call stays true as long as the counters are the same: whatever replaces it
        must first be accepted by a quorum of the same drives. A new layout is a write to a system register, and so
        changes all stamps.
        """
        if layout is not self._layout:
            self._layout = layout
            self._local_sets = {
                one_id
                for one_id in (SYSTEM, *(one.set_id for one in layout.sets))
                if all(ref.node == self._node for ref in voters_of(layout, one_id).refs)
            }
        if SYSTEM not in self._local_sets or set_id not in self._local_sets:
            return None
        return self._counts[_SLOTS], self._counts[crc32(row) % _SLOTS]
