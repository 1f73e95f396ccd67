"""Finds a damaged page in its B-tree, and plans how to detach it. Pure, given a function that reads pages.

A *cut* rewrites one intact page, so that the tree no longer leads to the damaged one. Usually that is its parent, which
loses a child and one of the cells beside it. The readable rows that are detached with it are inserted again. The
detached pages are not changed and never used again, so those that were unreadable can be read if their fault passes.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import islice
from typing import NamedTuple, TypeAlias

import msgspec

from cluster.base.ids import RowKey
from cluster.engine.index.file_format import btree
from cluster.engine.index.file_format.btree import Cell, Column, TreePage
from cluster.engine.os_errors import DamagedIndexError
from cluster.register.anti_entropy import FIRST_ROW
from cluster.register.keys import AFTER_ALL

_MAX_DEPTH = 20  # as in SQLite
_MAX_DETACHED_BYTES = 32 << 20  # of readable rows, which are held in memory

ReadPage: TypeAlias = Callable[[int], bytes]  # raises BadPageError


class BadPageError(DamagedIndexError):
    """A page of the database file is damaged. `error` is that of the disk, or None if it has returned wrong bytes."""

    def __init__(self, page: int, error: OSError | None = None) -> None:
        what = f"cannot be read from the disk ({error.strerror})" if error else "fails its checksum"
        super().__init__(f"page {page} of meta.db {what}")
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
    """An intact page on the way to a damaged one, and the index of the child or the cell at which the way goes on."""

    page: int
    node: TreePage
    at: int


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
    for at, cell in enumerate(node.cells):
        if cell.overflow in among:
            try:
                _read_payload(read, cell)
            except BadPageError as damage:
                return damage, (*path, Step(page, node, at))
    for at, child in enumerate(node.children):
        if found := find_damage(read, child, among, (*path, Step(page, node, at))):
            return found
    return None


def plan_cut(read: ReadPage, path: Sequence[Step]) -> Cut | None:
    """Returns the cut for a result of `find_damage`, or None if the loss cannot be bounded within the tree."""
    while len(path) > 1 and len(path[-1].node.cells) == 1:
        path = path[:-1]  # only a root may be empty, so this page is detached as well
    if not path:
        return None
    page, node, at = path[-1]
    left = node.without(at)
    detached = []
    size = 0
    if left.last_child and not left.cells:
        try:
            left = _read_node(read, left.last_child)  # the tree loses a level
        except BadPageError:
            return None
    for one in _list_detached(read, node, at):
        detached.append(one)
        if (size := size + one.size) > _MAX_DETACHED_BYTES:
            return None
    rows = [one.row for one in detached if one.row is not None]
    unread = tuple(item.unread for item in detached if item.unread)
    return Cut(page, left.pack(), rows, *_bound_loss(read, path, detached), unread)


def read_fragment(
    read: ReadPage, fragment: Fragment
) -> tuple[list[Sequence[Column]], list[Fragment]]:
    """Returns the rows at the top of a fragment, and the fragments that are left. Raises BadPageError."""
    if fragment.row is not None:
        if (row := _read_row(read, Cell(b"", 0, *fragment.row)).row) is None:
            raise BadPageError(fragment.page)
        return [row], []
    node = _read_node(read, fragment.page)
    if not node.cells:  # only a root can be empty
        raise BadPageError(fragment.page)
    items = [_read_row(read, cell) for cell in node.cells if node.kind != btree.TABLE_INNER]
    unread = [item.unread for item in items if item.unread]
    return [item.row for item in items if item.row], [*unread, *map(Fragment, node.children)]


def _bound_loss(
    read: ReadPage, path: Sequence[Step], detached: Sequence[_Detached]
) -> tuple[RowKey, RowKey]:
    """Returns the narrowest range of keys that is certain to include the lost ones."""
    before = [cell for step in path for cell in step.node.cells[: step.at][-1:]]
    behind = [cell for step in path for cell in step.node.cells[step.at :][:2]]
    known = [*(_read_row(read, cell) for cell in before), *detached]
    lost = [at for at in range(len(before), len(known)) if known[at].row is None]
    if not lost:  # the page has become readable again
        return FIRST_ROW, FIRST_ROW
    first = known[lost[0]].key
    last = known[lost[-1]].key
    smaller = [one.key + b"\0" for one in known[: lost[0]] if one.key]
    following = [*known[lost[-1] + 1 :], *(_read_row(read, cell) for cell in behind)]
    _, node, at = path[-1]
    for child in node.children[at + 1 : at + 2]:  # it is nearer if the divider before it is lost
        following += islice(_list_subtree(read, child), 1)
    larger = [one.key for one in following if one.key]
    start = first or max(smaller, default=FIRST_ROW)
    return RowKey(start), RowKey(last + b"\0" if last else min(larger, default=AFTER_ALL))


def _list_detached(read: ReadPage, node: TreePage, at: int) -> Iterator[_Detached]:
    """Yields, in the order of keys, what `node.without(at)` lacks."""
    if at < len(node.cells):
        yield from _list_subtree(read, node.cells[at].child)
    if node.kind != btree.TABLE_INNER:
        yield _read_row(read, node.cells[min(at, len(node.cells) - 1)])
    if at == len(node.cells):
        yield from _list_subtree(read, node.last_child)


def _list_subtree(read: ReadPage, page: int) -> Iterator[_Detached]:
    if not page:
        return
    try:
        node = _read_node(read, page)
    except BadPageError:
        yield _Detached(None, None, unread=Fragment(page))
        return
    for at in range(len(node.cells)):
        yield from _list_detached(read, node, at)
    yield from _list_subtree(read, node.last_child)


def _read_row(read: ReadPage, cell: Cell) -> _Detached:
    payload = cell.local
    unread = None
    try:
        payload = _read_payload(read, cell)
    except BadPageError as damage:
        unread = Fragment(damage.page, cell[2:])
    row = list(btree.decode_columns(payload)) if payload else []
    if cell.rowid is not None:
        row[:1] = [cell.rowid]
    key = row[0] if row and isinstance(row[0], bytes) else None
    return _Detached(key, None if unread else row, cell.size, unread)


def _read_node(read: ReadPage, page: int) -> TreePage:
    try:
        return btree.parse_node(read(page))
    except ValueError as error:  # a page of zeros has a valid checksum
        raise BadPageError(page) from error


def _read_payload(read: ReadPage, cell: Cell) -> bytes:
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
