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
from typing import Any, NamedTuple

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

type Key = tuple[Any, ...]  # the columns of the primary key; () is below all keys
type _Entry = tuple[Key, Cell]


class PageBounds(NamedTuple):
    """The keys from `low` to `high`, both included. A `high` of None is no bound."""

    low: Key = ()
    high: Key | None = None

    def includes(self, key: Key) -> bool:
        """Returns whether a key is in the range."""
        return self.low <= key and (self.high is None or key <= self.high)

    def intersect(self, other: PageBounds) -> PageBounds:
        """Returns the keys that are in both ranges."""
        highs = (high for high in (self.high, other.high) if high is not None)
        return PageBounds(max(self.low, other.low), min(highs, default=None))


class _Node(NamedTuple):
    """A page. One that is not intact has no children, and only the entries whose keys could be read."""

    entries: Sequence[_Entry]  # in order
    children: Sequence[int]
    has_rows: bool  # False for an inner page of a table with rowids, whose entries are only keys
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
        """Yields the columns of the wanted rows in order. A row that is also on an orphan may appear several times.

        `lost` has the ranges whose pages a repair has cut out of the tree. They are filled from orphans, like gaps.
        """
        detached = (self._fill(wanted.intersect(gap)) for gap in lost)
        for _, cell in heapq.merge(self._scan(wanted), *detached, key=itemgetter(0)):
            yield self._decode(self._read_payload(cell))

    def _scan(self, wanted: PageBounds) -> Iterator[_Entry]:
        """Yields the wanted entries of the tree, and fills each gap from the orphans."""
        for step in self._walk([self._root], PageBounds(), wanted):
            if isinstance(step, PageBounds):
                self.is_damaged = True
                yield from self._fill(wanted.intersect(step))
            elif not isinstance(step, int):
                yield step

    def _walk(
        self, path: list[int], bounds: PageBounds, wanted: PageBounds
    ) -> Iterator[int | _Entry | PageBounds]:
        """Traverses the `wanted` keys of a subtree in order.

        Args:
            path: The numbers of the pages from the top down to the subtree's first page.
            bounds: The keys that the parent page allows in the subtree.
            wanted: The keys to visit.

        Yields:
            The number of each trusted page, each entry that is a row, and the bounds of each gap.
        """
        node = self._node(path[-1])
        entries = node.entries
        if entries:
            is_in_place = bounds.includes(entries[0][0]) and bounds.includes(entries[-1][0])
        else:
            is_in_place = len(path) == 1  # only the root may be empty
        is_cycle = path[-1] in path[:-1]
        if not node.is_intact or not is_in_place or is_cycle:
            yield bounds
            return
        yield path[-1]
        first_wanted = bisect_left(entries, wanted.low, key=itemgetter(0))
        # Child i has the keys between entries i - 1 and i, so there is one more child than entries.
        for index in range(first_wanted, len(entries) + 1):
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
        """Returns the entries within a gap, in order, from all orphans whose keys overlap it."""
        pages = (
            page for page, keys in self._orphans if keys.includes(gap.low) or gap.includes(keys.low)
        )
        return heapq.merge(*(self._read_orphan(page, gap) for page in pages), key=itemgetter(0))

    def _read_orphan(self, page: int, wanted: PageBounds) -> Iterator[_Entry]:
        """Yields the wanted rows of an orphan: those of its whole subtree if it is intact, and else only its own."""
        node = self._node(page)
        if node.is_intact:
            for step in self._walk([page], PageBounds(), wanted):
                if not isinstance(step, int | PageBounds):
                    yield step
        elif node.has_rows:
            yield from ((key, cell) for key, cell in node.entries if wanted.includes(key))

    @cached_property
    def _orphans(self) -> list[tuple[int, PageBounds]]:
        """The top page of each detached subtree, with its keys. The search needs a byte of memory for each page."""
        is_known = self._pages.mark_free()
        for page in self._list_trusted_pages(self._root):
            is_known[page] = True
        tops = dict[int, PageBounds]()
        for page in range(2, self._pages.count + 1):
            if is_known[page] or not self._node(page).entries:
                continue
            for reachable in self._list_trusted_pages(page):
                is_known[reachable] = True
                tops.pop(reachable, None)  # it was found before its parent
            keys = (key for key, _ in self._read_orphan(page, PageBounds()))
            if first := next(keys, None):
                tops[page] = PageBounds(first, max(keys, default=first))
        return list(tops.items())

    def _list_trusted_pages(self, top: int) -> Iterator[int]:
        """Returns the numbers of the trusted pages in the subtree that begins at a page."""
        steps = self._walk([top], PageBounds(), PageBounds())
        return (step for step in steps if isinstance(step, int))

    def _parse(self, page: int) -> _Node:
        """Reads a page. One that cannot be parsed, or that belongs to another table, has no entries."""
        content = self._pages.read(page)
        with suppress(ValueError):
            node = btree.parse_node(content)
            if fits_tree(self._name, node):
                entries = [(key, cell) for cell in node.cells if (key := self._read_key(cell))]
                is_intact = (
                    len(entries) == len(node.cells)
                    and all(left < right for (left, _), (right, _) in pairwise(entries))
                    and self._pages.is_intact(page, content)
                )
                return _Node(
                    entries=sorted(entries, key=itemgetter(0)),
                    children=node.children if is_intact else (),
                    has_rows=node.kind != btree.TABLE_INNER,
                    is_intact=is_intact,
                )
        return _Node(entries=(), children=(), has_rows=False, is_intact=False)

    def _read_key(self, cell: Cell) -> Key | None:
        """Returns the primary key of a cell, or None if its columns do not have the types of this table's key."""
        if cell.rowid is not None:
            return (cell.rowid,)
        types = _KEY_TYPES[self._name]
        key = self._decode(cell.local, len(types))
        if len(key) < len(types):  # the key continues on an overflow page
            key = self._decode(self._read_payload(cell), len(types))
        return tuple(key) if tuple(map(type, key)) == types else None

    def _read_payload(self, cell: Cell) -> bytes:
        """Returns the record of a cell with its overflow pages, as far as their chain leads. It is not verified."""
        payload = bytearray(cell.local)
        page = cell.overflow
        seen = {0}  # page 0 ends the chain
        while len(payload) < cell.size and page not in seen:
            seen.add(page)
            content = self._pages.read(page)
            # An overflow page begins with the number of the next one.
            payload += content[4 : btree.USABLE_BYTES]
            page = btree.read_number(content)
        return bytes(payload[: cell.size])

    @staticmethod
    def _decode(payload: bytes, count: int | None = None) -> list[Column]:
        """Returns the first `count` columns of a record, or all by default. A malformed record has none."""
        try:
            return list(islice(btree.decode_columns(payload), count))
        except ValueError, IndexError:
            return []
