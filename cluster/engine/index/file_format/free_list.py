"""Parses the free list of an SQLite database, for which SQLite has no interface. Pure.

The list is a chain of *trunk* pages, each of which holds the numbers of about a thousand *leaf* pages. SQLite never
reads a leaf, and takes and adds pages only at the head of the chain. Source: section 1.5 of
https://sqlite.org/fileformat2.html.
"""

import struct
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

import apsw

from cluster.engine.index.file_format.page_checksums import find_mismatches
from cluster.engine.index.sqlite import PAGE_BYTES

_FIRST_TRUNK = struct.Struct(">32xI")  # in page 1
_FREE_PAGES = slice(36, 40)  # there, too
_TRUNK_HEADER = struct.Struct(">II")  # the next trunk, and the number of leaves
_WORDS = struct.Struct("<II")  # the checksum
_MAX_LEAVES = (PAGE_BYTES - _TRUNK_HEADER.size - _WORDS.size) // 4


class Trunk(NamedTuple):
    """A trunk page. Pages are numbered from 1, and `following` is 0 at the end of the chain."""

    following: int
    leaves: Sequence[int]

    def runs(self) -> Iterator[tuple[int, int]]:
        """Yields the offset and the length in bytes of each run of adjacent leaves."""
        ordered = sorted(self.leaves)
        first = 0
        for following, page in enumerate(ordered, 1):
            ends_run = following == len(ordered) or ordered[following] != page + 1
            if ends_run:
                yield offset_of(ordered[first]), (following - first) * PAGE_BYTES
                first = following


def offset_of(page: int) -> int:
    """Returns where a page begins in the database file."""
    return (page - 1) * PAGE_BYTES


def find_first_trunk(first_page: bytes) -> int:
    """Returns the number of the first trunk, or 0 if there is none. Raises apsw.CorruptError."""
    _verify(first_page)
    return count_free_pages(first_page)[0]


def count_free_pages(first_page: bytes) -> tuple[int, int]:
    """Returns the first trunk and the number of pages on the list, from a page 1 that is known to be intact."""
    return _FIRST_TRUNK.unpack_from(first_page)[0], int.from_bytes(first_page[_FREE_PAGES])


def without_free_list(first_page: bytes) -> bytes:
    """Returns page 1 with an empty free list, but without a new checksum."""
    return first_page[:32] + bytes(8) + first_page[_FREE_PAGES.stop :]


def parse_trunk(page: bytes) -> Trunk:
    """Returns the content of a trunk page. Raises apsw.CorruptError."""
    _verify(page)
    trunk = _unpack_trunk(page)
    if _TRUNK_HEADER.unpack_from(page)[1] > _MAX_LEAVES or min(trunk.leaves, default=2) < 2:
        raise apsw.CorruptError("a page of the free list is malformed")
    return trunk


def follow_trunks(page: int, read: Callable[[int], bytes | None]) -> Iterator[tuple[int, Trunk]]:
    """Yields the unverified trunks from `page` on, with their numbers, until one repeats or `read` returns None."""
    seen = {0}
    while page not in seen and (content := read(page)):
        seen.add(page)
        trunk = _unpack_trunk(content)
        yield page, trunk
        page = trunk.following


def _unpack_trunk(page: bytes) -> Trunk:
    """Parses a trunk page without verifying it. An impossible number of leaves is cut to what the page can hold."""
    following, count = _TRUNK_HEADER.unpack_from(page)
    leaves = struct.unpack_from(f">{min(count, _MAX_LEAVES)}I", page, _TRUNK_HEADER.size)
    return Trunk(following, leaves)


def _verify(page: bytes) -> None:
    """Raises apsw.CorruptError if a page is incomplete or fails its checksum."""
    if len(page) != PAGE_BYTES:
        raise apsw.CorruptError("the free list leads beyond the end of the file")
    if find_mismatches(page):
        raise apsw.CorruptError("a page of the free list fails its checksum")
