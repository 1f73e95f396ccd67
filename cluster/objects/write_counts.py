"""Counts the writes to a node's registers, so that cached records can be validated without asking a drive.

If one node has all drives of a key space, a record that a read quorum has returned stays current until one of them
accepts a write. The storage process increments the counters, and its gateways read them through shared memory.
"""

import mmap
from zlib import crc32

from cluster.base.ids import SYSTEM_BUCKET, NodeId, RowKey
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM, KeySpace
from cluster.layout.votes import voters_of
from cluster.register.partitions import key_space_of

WriteCounters = tuple[int, int]  # the counters of the system registers and of one row's slot

_SLOTS = 4096  # counters over which rows are hashed; one more follows for all system registers
COUNTER_BYTES = (_SLOTS + 1) * 8


class WriteCounts:
    """The write counters of one node. Only the process that owns the drives may call `add`."""

    def __init__(self, node: NodeId, memory: mmap.mmap | None = None) -> None:
        """Uses `memory`, COUNTER_BYTES shared by the node's processes, or private counters if it is None."""
        self._node = node
        self._counts = memoryview(bytearray(COUNTER_BYTES) if memory is None else memory).cast("Q")
        self._layout: Layout | None = None
        self._local: set[KeySpace] = set()  # those whose voters are all on this node

    def add(self, row: RowKey) -> None:
        """Counts a write to a drive of this node. Must be called before any read shows the write."""
        slot = _SLOTS if row.startswith(SYSTEM_BUCKET) else crc32(row) % _SLOTS
        self._counts[slot] += 1

    def read(self, layout: Layout, row: RowKey) -> WriteCounters | None:
        """Returns the counters that cover a register, or None if other nodes have drives of it or the system registers.

        The result of a quorum read that begins after this call stays current as long as the counters are unchanged,
        because any newer state must first be accepted by a quorum of the same drives. A layout change is a write to a
        system register, so it invalidates every cached record.
        """
        if layout is not self._layout:
            self._layout = layout
            self._local = self._find_local_key_spaces(layout)
        if KeySpace.SYSTEM not in self._local or key_space_of(row) not in self._local:
            return None
        return self._counts[_SLOTS], self._counts[crc32(row) % _SLOTS]

    def _find_local_key_spaces(self, layout: Layout) -> set[KeySpace]:
        """Returns the key spaces in which no drive of another node votes."""
        local = set(KeySpace)
        for partition in (SYSTEM, *(example.id for example in layout.representatives)):
            if any(ref.node != self._node for ref in voters_of(layout, partition).refs):
                local.discard(KeySpace.of(partition))
        return local
