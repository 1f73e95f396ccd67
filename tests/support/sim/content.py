"""Generates object data that identifies its write.

A value is a pair (number, size). Each of its bytes is a function of the number and the offset.
"""

import hashlib
from functools import lru_cache

import trio

from cluster.objects.model import BodySummary, PutRequest


class Bytes:
    """A Source that returns bytes in pieces of random size, as a network does."""

    def __init__(self, data, rng):
        self.data, self.at, self.rng = data, 0, rng
        self.size_hint = len(data)

    async def readinto(self, buffer):
        await trio.lowlevel.checkpoint()
        count = min(len(buffer), len(self.data) - self.at, self.rng.choice([1000, 60_000, 1 << 20]))
        buffer[:count] = self.data[self.at : self.at + count]
        self.at += count
        return count


@lru_cache(maxsize=32)
def content(value):
    """Returns the bytes of a value. All stripes differ, so stale or misplaced data is detected."""
    number, size = value
    return hashlib.shake_128(b"%d" % number).digest(size)


def tag_of(value):
    """Returns the ETag under which a value is stored."""
    return f"{value[0]}-{value[1]}"


def value_of(etag):
    """Returns the value that has this ETag."""
    number, _, size = etag.partition("-")
    return int(number), int(size)


def put_request(value, rng, expect=(), source=None):
    """Returns a request that stores a value."""
    md5 = hashlib.md5(usedforsecurity=False)
    return PutRequest(
        source=Bytes(content(value), rng) if source is None else source,
        digests=[md5],
        summarize=lambda size: BodySummary(etag=tag_of(value), attributes=b""),
        expect=expect,
    )


def part_request(data, rng):
    """Returns a request that stores a part, with the hash of its bytes as the ETag."""
    etag = hashlib.sha256(data).hexdigest()
    return PutRequest(
        source=Bytes(data, rng), summarize=lambda _: BodySummary(etag=etag, attributes=b"")
    )


def border_sizes(k, block, chunk):
    """Returns sizes around each boundary: empty, inline, block, stripe, chunk, several chunks."""
    stripe = k * block
    chunk = max(1, chunk // stripe) * stripe
    borders = (4096, block, stripe, chunk)
    around = {border + step for border in borders for step in (-1, 0, 1)}
    return (0, 1, 100, *sorted(around), 3 * chunk + stripe // 2 + 1)
