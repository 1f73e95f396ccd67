"""Divides the pooled buffer of a chunk among its shard reads, so that data blocks arrive at their final place.

The buffer has k lanes. Lane i consists of block i of every stripe, so the k data shards in their own lanes are the
plaintext. A parity shard takes any free lane, because the allocator would retain heap memory in addition to the pool's.
"""

from collections.abc import Mapping, Sequence

Lane = Sequence[memoryview]


class ChunkBuffer:
    """The lanes of a buffer for stripes with these block `lengths`. Without arguments, it has no lanes."""

    def __init__(
        self, buffer: memoryview | None = None, k: int = 0, lengths: Sequence[int] = ()
    ) -> None:
        self._buffer = buffer
        self._lanes: list[list[memoryview]] = [[] for _ in range(k)]
        if buffer is not None:
            offset = 0
            for length in lengths:
                for lane in self._lanes:
                    lane.append(buffer[offset : offset + length])
                    offset += length
        self._free = list(range(k))
        self._unsettled = 0  # reads that are in flight, were cancelled or have failed

    @property
    def reusable(self) -> memoryview | None:
        """The buffer, or None if a drive may still write into it, in which case it must not be reused."""
        return None if self._unsettled else self._buffer

    def take(self, shard: int) -> Lane | None:
        """Returns a lane for the shard with this number in the code, or None if its read must allocate memory.

        A data shard gets its own lane if that is free. Any other shard gets the last free one.
        """
        if not self._free:
            return None
        number = shard if shard in self._free else self._free[-1]
        self._free.remove(number)
        self._unsettled += 1
        return self._lanes[number]

    def settle(self, lane: Lane | None) -> None:
        """Records that nothing writes into a lane from `take` any more."""
        if lane is not None:
            self._unsettled -= 1

    def give_back(self, lane: Lane | None) -> None:
        """Settles a lane whose read has found nothing, and lets another read take it."""
        self.settle(lane)
        self._free += [number for number, own in enumerate(self._lanes) if own is lane]

    def find_plaintext(self, shards: Mapping[int, Lane]) -> memoryview | None:
        """Returns the buffer if `shards`, by their numbers, are the data shards in their own lanes, or else None."""
        is_in_order = all(shards.get(number) is lane for number, lane in enumerate(self._lanes))
        return self._buffer if is_in_order else None
