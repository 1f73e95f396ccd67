"""Verifies the checksums of many database pages at once. Pure. The source is `cksmCompute` in SQLite's cksumvfs.c."""

from cluster.engine.index.sqlite import PAGE_BYTES

_PAIRS = PAGE_BYTES // 8  # pairs of 32-bit words in a page; the last one is the checksum


def find_mismatches(data: bytes) -> list[int]:
    """Returns the offsets of the whole pages in `data` that fail their checksums. A page of zeros passes.

    Each page has a lane of 64 bits in one large integer, so that the loop runs once for all pages.
    """
    count = len(data) // PAGE_BYTES
    pairs = memoryview(data)[: count * PAGE_BYTES].cast("Q")
    low = int.from_bytes(b"\xff\xff\xff\xff\0\0\0\0" * count, "little")
    one = two = 0
    for at in range(_PAIRS - 1):
        words = int.from_bytes(pairs[at::_PAIRS], "little")
        one = (one + (words & low) + two) & low
        two = (two + (words >> 32 & low) + one) & low
    computed = memoryview((two << 32 | one).to_bytes(8 * count, "little")).cast("Q")
    stored = pairs[_PAIRS - 1 :: _PAIRS]
    return [page * PAGE_BYTES for page in range(count) if computed[page] != stored[page]]
