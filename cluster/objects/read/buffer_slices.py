"""Divides one pooled buffer among the shard reads of a chunk.

If the reads allocated from the heap, the allocator would retain that memory in addition to the pool's.
"""

from collections.abc import Sequence

from cluster.drives.drive import ANSWERING, Drive, ShardMissingError
from cluster.erasure.shard_format import ShardHeader


class BufferSlices:
    """Equal slices of a buffer, one for each shard read. Reads beyond `count` allocate their own memory."""

    def __init__(self, buffer: memoryview | None = None, count: int = 0) -> None:
        self._buffer = buffer
        self._free: list[memoryview] = []
        if buffer is not None:
            size = len(buffer) // count
            self._free = [buffer[at : at + size] for at in range(0, count * size, size)]
        self._unsettled = 0  # reads that are in flight, were cancelled or have failed

    @property
    def reusable(self) -> memoryview | None:
        """The buffer, or None if a drive may still write into it, in which case it must not be reused."""
        return None if self._unsettled else self._buffer

    async def read(
        self, drive: Drive, header: ShardHeader, first: int, lengths: Sequence[int]
    ) -> Sequence[memoryview]:
        """Reads blocks into a free slice, if there is one. See Drive.read_blocks."""
        if not self._free or drive.state not in ANSWERING:
            return await drive.read_blocks(header, first, lengths)
        target = self._free.pop()
        self._unsettled += 1
        try:
            blocks = await drive.read_blocks(header, first, lengths, target)
        except ShardMissingError:
            self._free.append(target)
            self._unsettled -= 1
            raise
        self._unsettled -= 1
        return blocks
