"""Finds a damaged page in its B-tree, and plans how to detach it. Pure, given a function that reads pages.

A *cut* rewrites one intact page, so that the tree no longer leads to the damaged one. Usually that is its parent, which
loses a child and one of the cells beside it. The readable rows that are detached with it are inserted again. The
detached pages are not changed and never used again, so those that were unreadable can be read if their fault passes.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import islice
from typing import NamedTuple

import msgspec

from cluster.base.ids import RowKey
from cluster.engine.index.file_format import btree
from cluster.engine.index.file_format.btree import Cell, Column, TreePage
from cluster.engine.os_errors import DamagedIndexError
from cluster.register.anti_entropy import FIRST_ROW
from cluster.register.keys import AFTER_ALL

_MAX_DEPTH = 20  # as in SQLite
_MAX_DETACHED_BYTES = 32 << 20  # of readable rows, which are held in memory

type ReadPage = Callable[[int], bytes]  # raises BadPageError


class BadPageError(DamagedIndexError):
    """A page of the database file is damaged. `error` is that of the disk, or None if it has returned wrong bytes."""

    def __init__(self, page: int, error: OSError | None = None) -> None:
        what = f"cannot be read from the disk ({error.strerror})" if error else "fails its checksum"
        super().__init__(f"page {page} of meta.db {what}", is_unreadable=error is not None)
        self.page = page
        self.error = error


class Fragment(msgspec.Struct, frozen=True, array_like=True):
    """The detached subtree at `page`, or a single row that needs this page among its overflow pages."""

    page: int
    row: tuple[int | None, int, bytes, int] | None = None  # the last four fields of its Cell


class Cut(NamedTuple):
    """The plan to replace `page` with `content`, and to insert `rows` again.

    If the first column of the table is a row key, the lost rows are in [start, stop).
    """

    page: int
    content: bytes
    rows: Sequence[Sequence[Column]] = ()
    start: RowKey = FIRST_ROW
    stop: RowKey = AFTER_ALL
    unread: tuple[Fragment, ...] = ()


class Step(NamedTuple):
    """An intact page on the path to a damaged one. `way` is the index of the child or cell at which that goes on."""

    page: int
    node: TreePage
    way: int


class _Detached(NamedTuple):
    """A detached row, or a subtree that cannot be read. The fields are None if they are lost."""

    key: bytes | None
    row: Sequence[Column] | None
    size: int = 0
    unread: Fragment | None = None


def find_damage(
    read: ReadPage, page: int, among: Collection[int], path: tuple[Step, ...] = ()
) -> tuple[BadPageError, Sequence[Step]] | None:
    """Returns a damaged page of the tree at `page` and the way to it, or None. It descends only to pages in `among`."""
    if page not in among or len(path) > _MAX_DEPTH:
        return None
    try:
        node = _read_node(read, page)
    except BadPageError as damage:
        return damage, path
    for way, cell in enumerate(node.cells):
        if cell.overflow in among:
            try:
                _read_payload(read, cell)
            except BadPageError as damage:
                return damage, (*path, Step(page, node, way))
    for way, child in enumerate(node.children):
        damaged = find_damage(read, child, among, (*path, Step(page, node, way)))
        if damaged:
            return damaged
    return None


def plan_cut(read: ReadPage, path: Sequence[Step]) -> Cut | None:
    """Returns the cut for a result of `find_damage`, or None if the loss cannot be bounded within the tree."""
    while len(path) > 1 and len(path[-1].node.cells) == 1:
        path = path[:-1]  # only a root may be empty, so this page is detached as well
    if not path:
        return None
    page, node, way = path[-1]
    remaining = node.without(way)
    if remaining.last_child and not remaining.cells:
        try:
            remaining = _read_node(read, remaining.last_child)  # the tree loses a level
        except BadPageError:
            return None
    detached = []
    size = 0
    for piece in _list_detached(read, node, way):
        detached.append(piece)
        size += piece.size
        if size > _MAX_DETACHED_BYTES:
            return None
    rows = [piece.row for piece in detached if piece.row is not None]
    unread = tuple(piece.unread for piece in detached if piece.unread)
    start, stop = _bound_loss(read, path, detached)
    return Cut(page, remaining.pack(), rows, start, stop, unread)


def read_fragment(
    read: ReadPage, fragment: Fragment
) -> tuple[list[Sequence[Column]], list[Fragment]]:
    """Returns the rows at the top of a fragment, and the fragments that are left. Raises BadPageError."""
    if fragment.row is not None:
        row = _read_row(read, Cell(b"", 0, *fragment.row)).row
        if row is None:
            raise BadPageError(fragment.page)
        return [row], []
    node = _read_node(read, fragment.page)
    if not node.cells:  # only a root can be empty
        raise BadPageError(fragment.page)
    pieces = []
    if node.kind != btree.TABLE_INNER:  # the cells of that kind hold no rows
        pieces = [_read_row(read, cell) for cell in node.cells]
    rows = [piece.row for piece in pieces if piece.row]
    unread = [piece.unread for piece in pieces if piece.unread]
    return rows, [*unread, *map(Fragment, node.children)]


def _bound_loss(
    read: ReadPage, path: Sequence[Step], detached: Sequence[_Detached]
) -> tuple[RowKey, RowKey]:
    """Returns the narrowest range [start, stop) of keys that is certain to include the lost ones.

    `detached` is what the cut removes, in the order of keys. The range is bounded by the nearest readable keys, which
    are among those, or in the pages of `path`.
    """
    # On each level of the path, these cells are the nearest ones to the left and to the right of the damage.
    before = [cell for step in path for cell in step.node.cells[: step.way][-1:]]
    behind = [cell for step in path for cell in step.node.cells[step.way :][:2]]
    known = [*(_read_row(read, cell) for cell in before), *detached]
    lost = [index for index in range(len(before), len(known)) if known[index].row is None]
    if not lost:  # the page has become readable again
        return FIRST_ROW, FIRST_ROW
    preceding = known[: lost[0]]
    following = [*known[lost[-1] + 1 :], *(_read_row(read, cell) for cell in behind)]
    _, node, way = path[-1]
    if way + 1 < len(node.children):
        # The first row of the next child is the nearest one if the cell before that child is lost, too.
        following += islice(_list_subtree(read, node.children[way + 1]), 1)

    # A row that has lost only its overflow pages may still show its key, which is then the exact bound.
    start = known[lost[0]].key
    if not start:
        start = max((piece.key + b"\0" for piece in preceding if piece.key), default=FIRST_ROW)
    last = known[lost[-1]].key
    if last:
        stop = last + b"\0"
    else:
        stop = min((piece.key for piece in following if piece.key), default=AFTER_ALL)
    return RowKey(start), RowKey(stop)


def _list_detached(read: ReadPage, node: TreePage, way: int) -> Iterator[_Detached]:
    """Yields, in the order of keys, what `node.without(way)` lacks."""
    if way < len(node.cells):
        yield from _list_subtree(read, node.cells[way].child)
    if node.kind != btree.TABLE_INNER:
        yield _read_row(read, node.cells[min(way, len(node.cells) - 1)])
    if way == len(node.cells):
        yield from _list_subtree(read, node.last_child)


def _list_subtree(read: ReadPage, page: int) -> Iterator[_Detached]:
    """Yields the rows of the subtree at `page` in order, and one entry without a row for each unreadable subtree."""
    if not page:
        return
    try:
        node = _read_node(read, page)
    except BadPageError:
        yield _Detached(None, None, unread=Fragment(page))
        return
    for way in range(len(node.cells)):
        yield from _list_detached(read, node, way)
    yield from _list_subtree(read, node.last_child)


def _read_row(read: ReadPage, cell: Cell) -> _Detached:
    """Decodes the row of a cell. If an overflow page is damaged, the result has at most the key, and a Fragment."""
    payload = cell.local
    unread = None
    try:
        payload = _read_payload(read, cell)
    except BadPageError as damage:
        unread = Fragment(damage.page, cell[2:])
    row = list(btree.decode_columns(payload)) if payload else []
    if cell.rowid is not None:
        row[:1] = [cell.rowid]  # SQLite stores NULL in the column that is the rowid
    key = row[0] if row and isinstance(row[0], bytes) else None
    return _Detached(key, None if unread else row, cell.size, unread)


def _read_node(read: ReadPage, page: int) -> TreePage:
    """Reads and parses a page of a B-tree. Raises BadPageError."""
    try:
        return btree.parse_node(read(page))
    except ValueError as error:  # a page of zeros has a valid checksum
        raise BadPageError(page) from error


def _read_payload(read: ReadPage, cell: Cell) -> bytes:
    """Returns the whole payload of a cell, with the parts in its overflow pages. Raises BadPageError."""
    payload = bytearray(cell.local)
    page = cell.overflow
    while len(payload) < cell.size:
        content = read(page)
        payload += content[4 : btree.USABLE_BYTES]
        is_cut_short = len(payload) < cell.size and not btree.read_number(content)
        if is_cut_short or (cell.rowid is None and not any(content)):  # only a body can be zeros
            raise BadPageError(page)
        page = btree.read_number(content)
    return bytes(payload[: cell.size])
