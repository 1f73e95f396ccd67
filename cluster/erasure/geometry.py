"""Computes where the bytes of a body lie: byte range -> chunks -> stripes -> blocks. Pure.

A stripe is k blocks of `block` bytes of plaintext; shard p holds block p of every stripe, in order. The last stripe is
shorter: its k blocks have the equal length ceil(rest / k), and the plaintext is zero-padded to that. A chunk is as many
whole stripes as fit the chunk size, at least one. Chunks are the unit of pipelining and of reading.
"""

from collections.abc import Iterator

import msgspec


class Geometry(msgspec.Struct, frozen=True, kw_only=True):
    """How a body of `size` bytes is cut."""

    size: int
    k: int
    block: int
    chunk: int

    @property
    def stripe_bytes(self) -> int:
        """Plaintext bytes of a whole stripe."""
        return self.k * self.block

    @property
    def stripes(self) -> int:
        """The number of stripes; 0 for an empty body."""
        return -(-self.size // self.stripe_bytes)

    @property
    def stripes_per_chunk(self) -> int:
        """Whole stripes in a chunk."""
        return max(1, self.chunk // self.stripe_bytes)

    def stripe_range(self, stripe: int) -> tuple[int, int]:
        """Plaintext bytes start..stop-1 of a stripe."""
        start = stripe * self.stripe_bytes
        return start, min(start + self.stripe_bytes, self.size)

    def block_bytes(self, stripe: int) -> int:
        """Bytes of each block of a stripe."""
        start, stop = self.stripe_range(stripe)
        return block_bytes(stop - start, self.k)

    def block_lengths(self, first: int, stop: int) -> list[int]:
        """Block lengths of stripes first..stop-1."""
        return [self.block_bytes(stripe) for stripe in range(first, stop)]

    def stripes_for(self, start: int, stop: int) -> range:
        """The stripes that hold bytes start..stop-1, 0 <= start < stop <= size."""
        assert 0 <= start < stop <= self.size
        return range(start // self.stripe_bytes, (stop - 1) // self.stripe_bytes + 1)

    def chunks_for(self, start: int, stop: int) -> Iterator[range]:
        """The stripes that hold bytes start..stop-1, as one range per chunk."""
        needed, per_chunk = self.stripes_for(start, stop), self.stripes_per_chunk
        first = needed.start
        while first < needed.stop:
            end = min((first // per_chunk + 1) * per_chunk, needed.stop)
            yield range(first, end)
            first = end


def block_bytes(stripe_bytes: int, k: int) -> int:
    """Bytes of each of the k blocks of a stripe with `stripe_bytes` of plaintext."""
    return -(-stripe_bytes // k)
