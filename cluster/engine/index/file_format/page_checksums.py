"""Verifies the checksums of many database pages or log frames at once. Performs no I/O.

The work is left to `verify_checksum`, an SQL function of SQLite's checksum VFS (cksumvfs.c). A single step of a single
statement verifies all pieces, so the thread releases the GIL once, and for the whole time.
"""

import struct
from collections.abc import Iterable, Sequence
from contextlib import closing
from itertools import pairwise

import apsw

from cluster.engine.index.sqlite import PAGE_BYTES, load_checksums

_PAIR_BYTES = 8
_WORD_MASK = 0xFFFFFFFF
# The function takes only sizes that are powers of two, and this is the smallest that holds a frame.
_PADDED_BYTES = 2 * PAGE_BYTES
_ZEROS = memoryview(bytes(_PADDED_BYTES))
_FIND_MISMATCHES = """
WITH RECURSIVE piece(number) AS (SELECT 0 UNION ALL SELECT number + 1 FROM piece LIMIT :count)
SELECT group_concat(number) FROM piece WHERE verify_checksum(substr(:data, number * :size + 1, :size)) IS NOT 1"""

type Checksum = tuple[int, int]  # two words of 32 bits


def find_mismatches(data: bytes) -> list[int]:
    """Returns the offsets of the whole pages in `data` that fail their checksums. A page of zeros passes."""
    return [page * PAGE_BYTES for page in _find_bad_pieces(data, PAGE_BYTES)]


def find_broken_links(chain: Sequence[Checksum], covered: Iterable[bytes]) -> list[int]:
    """Returns each index i for which the checksum `chain[i]`, continued over `covered[i]`, is not `chain[i + 1]`.

    The log chains its checksums in this way. It has the same algorithm as the pages, whose checksums start from zero.
    So each link is made into a page: zeros, which leave a checksum at zero, a pair of words that leads to `chain[i]`,
    the covered bytes, and `chain[i + 1]`.
    """
    parts: list[bytes | memoryview] = []
    for ((first, second), stored), words in zip(pairwise(chain), covered, strict=True):
        padding = _ZEROS[len(words) + 2 * _PAIR_BYTES :]
        lead_in = struct.pack("<II", first, (second - first) & _WORD_MASK)
        parts += padding, lead_in, words, struct.pack("<II", *stored)
    return _find_bad_pieces(b"".join(parts), _PADDED_BYTES)


def _find_bad_pieces(data: bytes, size: int) -> list[int]:
    """Returns the numbers of the whole pieces of `size` bytes that do not end with the checksum of their rest."""
    load_checksums()
    arguments: dict[str, bytes | int] = {"data": data, "size": size, "count": len(data) // size}
    with closing(apsw.Connection(":memory:")) as db:
        numbers = db.execute(_FIND_MISMATCHES, arguments).get
    return sorted(map(int, numbers.split(","))) if numbers else []
