"""Reads a table of a closed index, including the rows below destroyed pages. All I/O blocks.

A page is trusted if it passes its checksum, and if its keys are in order and within the bounds that its parent sets.
Any other page leaves a *gap*. The first gap causes a search of the whole file for *orphans*, which are pages of this
table that are not free, but to which no trusted page leads. A gap is filled with the orphans' rows between its bounds.
"""

import heapq
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cached_property, lru_cache
from itertools import islice, pairwise
from operator import itemgetter
from typing import Any, NamedTuple, TypeAlias

from cluster.engine.index.file_format import btree
from cluster.engine.index.file_format.btree import Cell, Column
from cluster.engine.local.index_damage.pages.shapes import fits_tree
from cluster.offline.pages import RawPages

_CACHED_PAGES = 64  # of each table
_KEY_TYPES = {
    "head": (bytes,),
    "shard": (bytes, int),
    "fence": (bytes,),
    "usage": (bytes,),
    "ctl": (str,),
}

Key: TypeAlias = tuple[Any, ...]  # the columns of the primary key; () is below all keys
_Entry: TypeAlias = tuple[Key, Cell]


class PageBounds(NamedTuple):
    """The keys from `low` to `high`, both included. A `high` of None is no bound."""

    low: Key = ()
    high: Key | None = None

    def includes(self, key: Key) -> bool:
        """Returns whether a key is in the range."""
        return self.low <= key and (self.high is None or key <= self.high)

    def intersect(self, other: "PageBounds") -> "PageBounds":
        """Returns the keys that are in both ranges."""
        highs = (high for high in (self.high, other.high) if high is not None)
        return PageBounds(max(self.low, other.low), min(highs, default=None))


class _Node(NamedTuple):
    """A page. One that is not intact has no children, and only the entries whose keys could be read."""

    entries: Sequence[_Entry]  # in order
    children: Sequence[int]
    has_rows: bool
    is_intact: bool


class RawTree:
    """One table. `is_damaged` is set once a read has met a gap. The caller must verify the rows."""

    def __init__(self, pages: RawPages, name: str, root: int) -> None:
        self._pages = pages
        self._name = name
        self._root = root
        self._node = lru_cache(_CACHED_PAGES)(self._parse)
        self.is_damaged = False

    def scan(self, wanted: PageBounds, lost: Sequence[PageBounds] = ()) -> Iterator[list[Column]]:
        """Yields rows in order, with several versions of some. `lost` has the gaps that the node has cut out."""
        detached = (self._fill(wanted.intersect(gap)) for gap in lost)
        for _, cell in heapq.merge(self._scan(wanted), *detached, key=itemgetter(0)):
            yield self._decode(self._read_payload(cell))

    def _scan(self, wanted: PageBounds) -> Iterator[_Entry]:
        for item in self._walk([self._root], PageBounds(), wanted):
            if isinstance(item, PageBounds):
                self.is_damaged = True
                yield from self._fill(wanted.intersect(item))
            elif not isinstance(item, int):
                yield item

    def _walk(
        self, path: list[int], bounds: PageBounds, wanted: PageBounds
    ) -> Iterator[int | _Entry | PageBounds]:
        """Yields the trusted pages, the entries and the gaps of the subtree at the end of `path`."""
        node = self._node(path[-1])
        entries = node.entries
        if entries:
            is_in_place = bounds.includes(entries[0][0]) and bounds.includes(entries[-1][0])
        else:
            is_in_place = len(path) == 1  # only the root may be empty
        if not node.is_intact or not is_in_place or path[-1] in path[:-1]:
            yield bounds
            return
        yield path[-1]
        for index in range(bisect_left(entries, wanted.low, key=itemgetter(0)), len(entries) + 1):
            is_last = index == len(entries)
            if node.children:
                below = PageBounds(
                    entries[index - 1][0] if index else bounds.low,
                    bounds.high if is_last else entries[index][0],
                )
                yield from self._walk([*path, node.children[index]], below, wanted)
            if is_last or not wanted.includes(entries[index][0]):
                return
            if node.has_rows:
                yield entries[index]

    def _fill(self, gap: PageBounds) -> Iterator[_Entry]:
        pages = (
            page for page, keys in self._orphans if keys.includes(gap.low) or gap.includes(keys.low)
        )
        return heapq.merge(*(self._read_orphan(page, gap) for page in pages), key=itemgetter(0))

    def _read_orphan(self, page: int, wanted: PageBounds) -> Iterator[_Entry]:
        node = self._node(page)
        if node.is_intact:
            items = self._walk([page], PageBounds(), wanted)
            return (item for item in items if not isinstance(item, int | PageBounds))
        return (entry for entry in node.entries if node.has_rows and wanted.includes(entry[0]))

    @cached_property
    def _orphans(self) -> list[tuple[int, PageBounds]]:
        """The top page of each detached subtree, with its keys. The search needs a byte of memory for each page."""
        is_known = self._pages.mark_free()
        tops = dict[int, PageBounds]()
        for item in self._walk([self._root], PageBounds(), PageBounds()):
            if isinstance(item, int):
                is_known[item] = True
        for page in range(2, self._pages.count + 1):
            if not is_known[page] and self._node(page).entries:
                for item in self._walk([page], PageBounds(), PageBounds()):
                    if isinstance(item, int):
                        is_known[item] = True
                        tops.pop(item, None)
                keys = (key for key, _ in self._read_orphan(page, PageBounds()))
                if first := next(keys, None):
                    tops[page] = PageBounds(first, max(keys, default=first))
        return list(tops.items())

    def _parse(self, page: int) -> _Node:
        content = self._pages.read(page)
        with suppress(ValueError):
            node = btree.parse_node(content)
            if fits_tree(self._name, node):
                entries = [(key, cell) for cell in node.cells if (key := self._read_key(cell))]
                is_intact = (
                    len(entries) == len(node.cells)
                    and all(left[0] < right[0] for left, right in pairwise(entries))
                    and self._pages.is_intact(page, content)
                )
                entries.sort(key=itemgetter(0))
                return _Node(
                    entries,
                    node.children if is_intact else (),
                    node.kind != btree.TABLE_INNER,
                    is_intact,
                )
        return _Node((), (), has_rows=False, is_intact=False)

    def _read_key(self, cell: Cell) -> Key | None:
        if cell.rowid is not None:
            return (cell.rowid,)
        types = _KEY_TYPES[self._name]
        key = self._decode(cell.local, len(types))
        if len(key) < len(types):  # the key continues on an overflow page
            key = self._decode(self._read_payload(cell), len(types))
        return tuple(key) if tuple(map(type, key)) == types else None

    def _read_payload(self, cell: Cell) -> bytes:
        payload = bytearray(cell.local)
        page = cell.overflow
        seen = {0}
        while len(payload) < cell.size and page not in seen:
            seen.add(page)
            content = self._pages.read(page)
            payload += content[4 : btree.USABLE_BYTES]
            page = btree.read_number(content)
        return bytes(payload[: cell.size])

    @staticmethod
    def _decode(payload: bytes, count: int | None = None) -> list[Column]:
        try:
            return list(islice(btree.decode_columns(payload), count))
        except (ValueError, IndexError):
            return []
