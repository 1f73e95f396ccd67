"""Parses and builds the pages of SQLite's B-trees, for which SQLite has no interface. Pure.

Source: sections 1.6, 1.7 and 2.1 of https://sqlite.org/fileformat2.html. A table with rowids has its rows only in its
leaves. Any other table, and every SQL index, also has rows in its inner pages, where they divide the children.
"""

import struct
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from cluster.engine.index.sqlite import PAGE_BYTES, RESERVED_BYTES

USABLE_BYTES = PAGE_BYTES - RESERVED_BYTES
OVERFLOW_BYTES = USABLE_BYTES - 4  # of payload, after the number of the next overflow page
MIN_LOCAL_BYTES = (USABLE_BYTES - 12) * 32 // 255 - 23  # of a payload that overflows
INDEX_INNER = 2
TABLE_INNER = 5
INDEX_LEAF = 10
TABLE_LEAF = 13
_MAX_TABLE_BYTES = USABLE_BYTES - 35
_MAX_INDEX_BYTES = (USABLE_BYTES - 12) * 64 // 255 - 23
_HEADER = struct.Struct(">BxxHHx")  # the kind, the number of cells, and the offset of their content
_NUMBER = struct.Struct(">I")  # of a page
_MIN_CELL_BYTES = 4
_INTEGER_BYTES = {1: 1, 2: 2, 3: 3, 4: 4, 5: 6, 6: 8}  # by serial type
_CONSTANTS = {0: None, 8: 0, 9: 1}

type Column = int | bytes | str | None


class Cell(NamedTuple):
    """An entry of a page. A page number of 0 means that there is no such page."""

    stored: bytes
    child: int = 0  # the subtree with the smaller keys
    rowid: int | None = None
    size: int = 0  # of the payload
    local: bytes = b""  # the part of the payload that is in this page
    overflow: int = 0  # the first page with the rest


class TreePage(NamedTuple):
    """A page of a B-tree."""

    kind: int
    cells: Sequence[Cell] = ()
    last_child: int = 0

    @property
    def children(self) -> list[int]:
        """The pages below this one, in order. Cell i lies between the children i and i + 1."""
        if not self.last_child:
            return []
        return [*(cell.child for cell in self.cells), self.last_child]

    def without(self, index: int) -> TreePage:
        """Returns the node without a cell and the child before it. The last child takes the last cell with it."""
        if index == len(self.cells):
            return TreePage(self.kind, self.cells[:-1], self.cells[-1].child)
        return TreePage(self.kind, [*self.cells[:index], *self.cells[index + 1 :]], self.last_child)

    def pack(self) -> bytes:
        """Returns the page, without its checksum."""
        page = bytearray(PAGE_BYTES)
        end = USABLE_BYTES
        offsets = []
        for cell in self.cells:
            end -= max(len(cell.stored), _MIN_CELL_BYTES)
            page[end : end + len(cell.stored)] = cell.stored
            offsets.append(end)
        header = _HEADER.pack(self.kind, len(offsets), end)
        if self.last_child:
            header += _NUMBER.pack(self.last_child)
        header += struct.pack(f">{len(offsets)}H", *offsets)
        page[: len(header)] = header
        return bytes(page)


def parse_node(page: bytes, start: int = 0) -> TreePage:
    """Parses a page of a B-tree. Only in page 1 does it `start` later. Raises ValueError if it is none."""
    kind, count, _ = _HEADER.unpack_from(page, start)
    if kind not in {INDEX_INNER, TABLE_INNER, INDEX_LEAF, TABLE_LEAF}:
        raise ValueError(f"no page has the kind {kind}")
    last_child = 0
    pointers_start = start + _HEADER.size
    if kind in {INDEX_INNER, TABLE_INNER}:
        last_child = read_number(page, pointers_start)
    if last_child:
        pointers_start += _NUMBER.size
    try:
        offsets = struct.unpack_from(f">{count}H", page, pointers_start)
        return TreePage(kind, [_parse_cell(page, kind, offset) for offset in offsets], last_child)
    except (struct.error, IndexError) as error:
        raise ValueError("a cell lies outside of the page") from error


def _parse_cell(page: bytes, kind: int, start: int) -> Cell:
    """Parses the cell at the offset `start` of a page of this kind.

    Only inner pages have a child, only tables with rowids have a rowid, and their inner pages have no payload.
    """
    offset = start
    child = 0
    size = 0
    rowid = None
    if kind in {INDEX_INNER, TABLE_INNER}:
        child = read_number(page, offset)
        offset += _NUMBER.size
    if kind != TABLE_INNER:
        size, offset = _read_varint(page, offset)
    if kind in {TABLE_INNER, TABLE_LEAF}:
        rowid, offset = _read_varint(page, offset)
    max_local = _MAX_TABLE_BYTES if kind == TABLE_LEAF else _MAX_INDEX_BYTES
    if size <= max_local:
        return Cell(page[start : offset + size], child, rowid, size, page[offset : offset + size])
    # The payload overflows. If possible, so much of it stays in this page that all overflow pages are full.
    preferred_local = MIN_LOCAL_BYTES + (size - MIN_LOCAL_BYTES) % OVERFLOW_BYTES
    end = offset + (preferred_local if preferred_local <= max_local else MIN_LOCAL_BYTES)
    return Cell(page[start : end + 4], child, rowid, size, page[offset:end], read_number(page, end))


def read_number(page: bytes, offset: int = 0) -> int:
    """Returns a page number. An overflow page begins with that of the next one."""
    return int(_NUMBER.unpack_from(page, offset)[0])


def decode_columns(payload: bytes) -> Iterator[Column]:
    """Yields the columns of a row, as far as `payload` has them completely. An index has no floating-point columns."""
    header_end, offset = _read_varint(payload, 0)
    end = header_end
    while offset < header_end:
        serial_type, offset = _read_varint(payload, offset)
        start = end
        # From 12 on, a serial type is a BLOB if it is even and a text if it is odd, and encodes the length.
        end += _INTEGER_BYTES.get(serial_type, max(0, serial_type - 12) // 2)
        if end > len(payload):
            return
        if serial_type in _CONSTANTS:
            yield _CONSTANTS[serial_type]
        elif serial_type in _INTEGER_BYTES:
            yield int.from_bytes(payload[start:end], "big", signed=True)
        else:
            yield payload[start:end].decode() if serial_type % 2 else payload[start:end]


def list_types(payload: bytes) -> list[type]:
    """Returns `int`, `bytes` or `str` for each column of a row, or nothing if the row's header is damaged."""
    types: list[type] = []
    try:
        header_end, offset = _read_varint(payload, 0)
        while offset < header_end:
            serial_type, offset = _read_varint(payload, offset)
            if serial_type < 12:
                types.append(int)
            else:
                types.append(str if serial_type % 2 else bytes)
    except IndexError:
        return []
    return types


def _read_varint(data: bytes, start: int) -> tuple[int, int]:
    """Returns a variable-length integer and the offset after it.

    Each of the first eight bytes has seven bits of the number, and a high bit if more follow. A ninth has eight.
    """
    value = 0
    for offset in range(start, start + 8):
        value = value << 7 | data[offset] & 0x7F
        if data[offset] < 0x80:
            return value, offset + 1
    return value << 8 | data[start + 8], start + 9
