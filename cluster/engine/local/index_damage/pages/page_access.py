"""A connection to an index that tells which pages it reads, and can replace whole pages within a transaction.

SQLite offers the latter as the table `sqlite_dbpage`, but APSW is built without it. So a VFS shows the connection the
new content instead of the page, and the connection is made to change that page without effect. SQLite then writes it
to the log, atomically with the rest of the transaction. All calls block.
"""

import struct
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

import apsw

from cluster.engine.index.check import IndexCheck
from cluster.engine.index.file_format import btree
from cluster.engine.index.rows import Batch
from cluster.engine.index.sqlite import PAGE_BYTES
from cluster.engine.index.totals import create_total_triggers
from cluster.engine.index.writes import create_triggers, rehearse_batch, transaction

FRAME_HEADER_BYTES = 24  # before each page in the log; it begins with the number of the page


class _Overlay(apsw.VFS):
    """A VFS that notes the numbers of the pages that are `read`, and substitutes the contents in `shown`."""

    def __init__(self, base: str) -> None:
        self.name = f"overlay-{id(self)}"
        self.base = base
        self.shown: dict[int, bytes] = {}
        self.read: set[int] = set()
        super().__init__(self.name, base)

    def xOpen(self, name: str | apsw.URIFilename | None, flags: list[int]) -> apsw.VFSFile:  # noqa: N802
        if flags[0] & (apsw.SQLITE_OPEN_MAIN_DB | apsw.SQLITE_OPEN_WAL):
            return _OverlaidFile(self, name, flags)
        return apsw.VFSFile(self.base, name, flags)


class _OverlaidFile(apsw.VFSFile):
    def __init__(
        self, vfs: _Overlay, name: str | apsw.URIFilename | None, flags: list[int]
    ) -> None:
        self._vfs = vfs
        self._is_log = bool(flags[0] & apsw.SQLITE_OPEN_WAL)
        super().__init__(vfs.base, name, flags)

    def xRead(self, amount: int, offset: int) -> bytes:  # noqa: N802
        """Reads from the database or its log. It notes the page, and returns its substitute if there is one."""
        if self._is_log and amount != PAGE_BYTES:
            return super().xRead(amount, offset)
        page = offset // PAGE_BYTES + 1
        if self._is_log:
            page = btree.read_number(super().xRead(4, offset - FRAME_HEADER_BYTES))
        self._vfs.read.add(page)
        shown = self._vfs.shown.get(page) if amount == PAGE_BYTES else None
        return shown or super().xRead(amount, offset)


class PageAccess(IndexCheck):
    """The connection. Use `open_page_access`. Its writes do not maintain the totals."""

    _slices = 30  # a scan that is repeated here must get as far as it did before

    def __init__(self, root: Path, overlay: _Overlay) -> None:
        super().__init__(root, vfs=overlay.name)
        self._overlay = overlay
        self.pages_read = overlay.read  # including those that have failed
        self._db.execute("PRAGMA query_only=OFF; PRAGMA synchronous=FULL")

    def rehearse(self, batch: Batch) -> None:
        """Reads the pages that the commit of a batch would read."""
        create_triggers(self._db)
        create_total_triggers(self._db)
        self._check_long_keys(batch)
        rehearse_batch(self._db, batch)

    def replace_first_page(self, content: bytes) -> None:
        """Commits a new content of page 1, which SQLite writes when a pragma is set to the value that it has."""
        with self._showing({1: content}):
            self._db.pragma("user_version", self._db.pragma("user_version"))

    @contextmanager
    def replacing(self, pages: Mapping[int, bytes]) -> Iterator[apsw.Connection]:
        """Runs the block in a transaction that begins by replacing these pages. Call `prepare` first.

        For each page, SQLite is shown a table `carrier` with one BLOB that overflows into that page. Writing the last
        byte of the BLOB unchanged then makes SQLite put the whole page, as it was shown, into the log.
        """
        with transaction(self._db):
            carrier = self._one("SELECT rootpage FROM sqlite_schema WHERE name='carrier'")[0]
            for page, content in pages.items():
                shown = {carrier: _make_carrier(page), page: content}
                with (
                    self._showing(shown),
                    self._db.blob_open("main", "carrier", "page", 1, True) as blob,
                ):
                    blob.seek(blob.length() - 1)
                    blob.write(content[btree.USABLE_BYTES - 1 : btree.USABLE_BYTES])
            self._db.execute("DROP TABLE carrier")
            yield self._db

    def prepare(self) -> None:
        """Creates the empty table that `replacing` uses up. This writes page 1, and may change the free list."""
        self._db.execute("DROP TABLE IF EXISTS carrier; CREATE TABLE carrier(page BLOB)")

    @contextmanager
    def _showing(self, pages: dict[int, bytes]) -> Iterator[None]:
        """Makes SQLite read these contents for these pages within the block, and verifies that it has read them all."""
        self.drop_cache()
        self._overlay.shown = pages
        earlier = set(self.pages_read)
        self.pages_read.clear()
        try:
            yield
            if not self.pages_read >= pages.keys():
                raise apsw.InternalError("SQLite has kept a page that was to be replaced")
        finally:
            self._overlay.shown = {}
            self.pages_read |= earlier
            self.drop_cache()


def _make_carrier(page: int) -> bytes:
    """Returns a leaf whose row 1 is a BLOB that overflows into exactly this page."""
    size = btree.MIN_LOCAL_BYTES + btree.OVERFLOW_BYTES
    header_bytes = 3
    header = bytes([header_bytes]) + _pack_varint(2 * (size - header_bytes) + 12)
    local = header.ljust(btree.MIN_LOCAL_BYTES, b"\0")
    cell = _pack_varint(size) + b"\1" + local + struct.pack(">I", page)
    return btree.TreePage(btree.TABLE_LEAF, [btree.Cell(cell)]).pack()


def _pack_varint(value: int) -> bytes:
    """Encodes a number of 8 to 14 bits."""
    return bytes([0x80 | value >> 7, value & 0x7F])


@contextmanager
def open_page_access(root: Path, vfs: str) -> Iterator[PageAccess]:
    """Opens a connection with an empty cache to an index that is open already. Raises apsw.Error."""
    with ExitStack() as stack:
        overlay = _Overlay(vfs)
        stack.callback(overlay.unregister)
        access = PageAccess(root, overlay)
        stack.callback(access.close, checkpoint=False)
        yield access
