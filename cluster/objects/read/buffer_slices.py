"""Divides a buffer of the pool among the shard reads of one chunk.

The heap would keep their memory after the reads, beside that of the pool.
"""

from collections.abc import Sequence

from cluster.drives.drive import ANSWERING, Drive, ShardMissingError
from cluster.erasure.shard_format import ShardHeader


class ShardRooms:
    """Equal parts of a buffer, one for each read. Further reads get new memory."""

    def __init__(self, buffer: memoryview | None = None, count: int = 0) -> None:
        self._buffer = buffer
        self._free: list[memoryview] = []
        if buffer is not None:
            size = len(buffer) // count
            self._free = [buffer[at : at + size] for at in range(0, count * size, size)]
        self._unsettled = 0  # reads that are under way, were cancelled or have failed

    @property
    def reusable(self) -> memoryview | None:
        """The buffer, if no drive will write there any more. Otherwise no other request must get it."""
        return None if self._unsettled else self._buffer

    async def read(
        self, drive: Drive, header: ShardHeader, first: int, lengths: Sequence[int]
    ) -> Sequence[memoryview]:
        """Reads blocks into a free part, if there is one. See Drive.read_blocks."""
        if not self._free or drive.state not in ANSWERING:
            return await drive.read_blocks(header, first, lengths)
        room = self._free.pop()
        self._unsettled += 1
        try:
            blocks = await drive.read_blocks(header, first, lengths, room)
        except ShardMissingError:
            self._free.append(room)
            self._unsettled -= 1
            raise
        self._unsettled -= 1
        return blocks
