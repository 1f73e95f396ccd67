"""Verifies the checksums of many database pages at once. Pure. The source is `cksmCompute` in SQLite's cksumvfs.c."""

import struct
from collections.abc import Iterable, Sequence

from cluster.engine.index.sqlite import PAGE_BYTES

_PAIRS = PAGE_BYTES // 8  # pairs of 32-bit words in a page; the last one is the checksum


def find_mismatches(data: bytes) -> list[int]:
    """Returns the offsets of the whole pages in `data` that fail their checksums. A page of zeros passes."""
    computed = compute_checksums(
        data, PAGE_BYTES, range(_PAIRS - 1), [0] * (len(data) // PAGE_BYTES)
    )
    return [
        page * PAGE_BYTES
        for page, checksum in enumerate(computed)
        if not data.startswith(checksum.to_bytes(8, "little"), (page + 1) * PAGE_BYTES - 8)
    ]


def compute_checksums(
    data: bytes, size: int, summed: Iterable[int], seeds: Sequence[int]
) -> Sequence[int]:
    """Returns SQLite's checksum for each piece of `size` bytes in `data`, such as a page or a frame of the log.

    There is one seed for each piece, from which its checksum continues. `summed` has the indexes of the pairs of 32-bit
    words that the checksum covers. Each piece has a lane of 64 bits in one large integer, so that the loop runs once
    for all pieces.
    """
    count = len(seeds)
    step = size // 8
    lanes = struct.Struct(f"<{count}Q")
    pairs = memoryview(data)[: count * size].cast("Q")
    low_words = int.from_bytes(b"\xff\xff\xff\xff\0\0\0\0" * count, "little")
    words = int.from_bytes(lanes.pack(*seeds), "little")
    first_sum = words & low_words
    second_sum = words >> 32 & low_words
    for pair in summed:
        words = int.from_bytes(pairs[pair::step], "little")
        first_sum = (first_sum + (words & low_words) + second_sum) & low_words
        second_sum = (second_sum + (words >> 32 & low_words) + first_sum) & low_words
    return lanes.unpack((second_sum << 32 | first_sum).to_bytes(8 * count, "little"))
