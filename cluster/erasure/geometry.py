"""Maps byte ranges of a body to chunks, stripes and blocks.

A stripe is k blocks of `block` bytes of plaintext, and shard p holds block p of every stripe, in order. The last stripe
may be shorter: its k blocks each have ceil(remainder / k) bytes, and the plaintext is padded with zeros to fill them. A
chunk, the unit of pipelining and reading, is as many whole stripes as fit into `chunk` bytes, and at least one. All
ranges are half-open.
"""

from collections.abc import Iterator

import msgspec


class Geometry(msgspec.Struct, frozen=True, kw_only=True):
    """The division of a body into chunks, stripes and blocks. Stripes are numbered from 0.

    Attributes:
        size: The bytes of the body, without padding.
        k: The number of data shards.
        block: The bytes of a block in every stripe but the last.
        chunk: The most bytes of the body that are processed at once, unless a single stripe is larger.
    """

    size: int
    k: int
    block: int
    chunk: int

    @property
    def stripe_bytes(self) -> int:
        """The number of plaintext bytes in a full stripe."""
        return self.k * self.block

    @property
    def stripes(self) -> int:
        """The number of stripes; 0 for an empty body."""
        return -(-self.size // self.stripe_bytes)

    @property
    def stripes_per_chunk(self) -> int:
        """The number of stripes in a full chunk."""
        return max(1, self.chunk // self.stripe_bytes)

    def stripe_range(self, stripe: int) -> tuple[int, int]:
        """Returns the range of plaintext bytes that a stripe holds."""
        start = stripe * self.stripe_bytes
        return start, min(start + self.stripe_bytes, self.size)

    def block_bytes(self, stripe: int) -> int:
        """Returns the bytes of each block of a stripe, including the padding."""
        start, stop = self.stripe_range(stripe)
        return block_bytes(stop - start, self.k)

    def block_lengths(self, first: int, stop: int) -> list[int]:
        """Returns the bytes of a block for each stripe in [first, stop). Only the last one can be short."""
        if stop <= first:
            return []
        return [self.block] * (stop - first - 1) + [self.block_bytes(stop - 1)]

    def stripes_for(self, start: int, stop: int) -> range:
        """Returns the stripes that hold the bytes [start, stop), which must be a non-empty range of the body."""
        assert 0 <= start < stop <= self.size
        return range(start // self.stripe_bytes, (stop - 1) // self.stripe_bytes + 1)

    def chunks_for(self, start: int, stop: int) -> Iterator[range]:
        """Yields the stripes that hold the bytes [start, stop), as one range per chunk."""
        needed = self.stripes_for(start, stop)
        per_chunk = self.stripes_per_chunk
        first = needed.start
        while first < needed.stop:
            end = min((first // per_chunk + 1) * per_chunk, needed.stop)
            yield range(first, end)
            first = end


def block_bytes(stripe_bytes: int, k: int) -> int:
    """Returns the bytes of each of the k blocks of a stripe with `stripe_bytes` of plaintext, rounded up."""
    return -(-stripe_bytes // k)
