"""Reads a drive's index without writing to it, and skips corrupt pages. All I/O blocks.

SQLite normally writes even for a reader: it creates a shared-memory file, and may checkpoint the write-ahead log. Here
both files are opened read-only, and exclusive locking mode keeps the WAL index in memory
(https://sqlite.org/wal.html#noshm). Commits that are only in the log are therefore visible, even on a read-only mount.

Page checksums are used only to detect that the index is corrupt. After the first failure they are ignored, because the
other rows of a corrupt page may be intact, and every row has its own checksum.

A destroyed page 1 is replaced with that of a new index. Below a destroyed root, each subtree is read as if it were the
whole table.
"""

import heapq
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from operator import attrgetter
from pathlib import Path
from typing import Any

import apsw
import msgspec

from cluster.base.clock import BALLOT_BYTES, Ballot
from cluster.base.ids import DataId, RowKey
from cluster.engine.index.damage import btree
from cluster.engine.index.losses import LOSSES, decode_losses
from cluster.engine.index.rows import HeadRow, body_crc
from cluster.engine.index.schema import SCHEMA_VERSION
from cluster.engine.index.sqlite import CHECKSUM_VFS, INDEX_FILE, PAGE_BYTES, load_checksums
from cluster.engine.index.wal_link import find_log
from cluster.engine.local.file_ops import FileOps
from cluster.offline.lost_roots import RawPages, make_first_page, read_from_disk

_BISECTED_BYTES = 128  # key bytes to bisect, beyond the length of the last key that was read
_LONGEST_ROW = 1200  # upper bound on the bytes of a row key
_CACHE_KIB = 512  # for each drive
_WRITING = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_CREATE
# Corruption can also turn a value into text that is not valid UTF-8.
_DAMAGE = (apsw.Error, OSError, UnicodeDecodeError)
_KEYED, _NUMBERED = (btree.INDEX_INNER, btree.INDEX_LEAF), (btree.TABLE_INNER, btree.TABLE_LEAF)
_KINDS = {"head": _KEYED, "shard": _KEYED, "body": _NUMBERED}  # of the pages of the large tables
_Page = tuple[int, int]  # a file, and an offset in it


class UnreadableIndexError(Exception):
    """The index cannot be read at all."""


class _NoHeaderError(UnreadableIndexError):
    """Page 1 is destroyed."""


def open_index(root: Path) -> "ReadOnlyIndex":
    """Opens the index in a drive's directory, with all that can be reached in it. Raises UnreadableIndexError."""
    try:
        pages = RawPages(root / INDEX_FILE, FileOps())
        try:
            index = ReadOnlyIndex(root)
        except _NoHeaderError:
            return ReadOnlyIndex(root, {1: make_first_page()})
    except OSError as error:
        raise UnreadableIndexError(str(error)) from error
    index.is_damaged |= pages.has_lost_commits
    with suppress(*_DAMAGE, UnreadableIndexError):
        index.add_subtrees(pages)
    return index


class ReadOnlyIndex:
    """The index of a drive that no node has open. Only the constructor raises an error on corruption."""

    def __init__(self, root: Path, substitutes: Mapping[int, bytes] | None = None) -> None:
        """Opens the index with `substitutes` in place of the pages with their numbers. Raises UnreadableIndexError."""
        self.is_damaged = bool(substitutes)  # some rows may have been missed
        self._root, self._vfs = root, _ReadOnlyVfs(substitutes or {})
        self._subtrees: dict[str, list[ReadOnlyIndex]] = {name: [] for name in _KINDS}
        try:
            # The VFS cannot pass on SQLite's result code for a path with a symbolic link.
            self._db = apsw.Connection(
                str((root / INDEX_FILE).resolve()),
                flags=apsw.SQLITE_OPEN_READONLY,
                vfs=self._vfs.name,
            )
        except _DAMAGE as error:
            raise UnreadableIndexError(str(error)) from error
        self._db.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        self._one("PRAGMA locking_mode=EXCLUSIVE")
        for setting in ("cell_size_check=ON", "trusted_schema=OFF", f"cache_size=-{_CACHE_KIB}"):
            self._one(f"PRAGMA {setting}")
        version = self._one("PRAGMA user_version")
        if version is None or self._one("SELECT count(*) FROM sqlite_schema") is None:
            self.close()
            raise _NoHeaderError("its header is damaged")
        if version != (SCHEMA_VERSION,):
            self.close()
            raise UnreadableIndexError(f"it has the unknown version {version[0]}")
        with suppress(msgspec.DecodeError):  # the checksum of its page has failed
            if decode_losses(self.value(LOSSES)).ranges:
                self.is_damaged = True

    def add_subtrees(self, pages: RawPages) -> None:
        """Makes the rows below destroyed roots readable. Those of other tables among them fail their checksums."""
        roots: dict[str, int] = dict(self._db.execute("SELECT name, rootpage FROM sqlite_schema"))
        lost = [name for name in _KINDS if name in roots and pages.parse(roots[name]) is None]
        for page in pages.find_orphans(set(roots.values())) if lost else ():
            content = pages.read(page)
            for name in (one for one in lost if content[0] in _KINDS[one]):
                self._subtrees[name].append(ReadOnlyIndex(self._root, {roots[name]: content}))
                self.is_damaged = True

    def close(self) -> None:
        """Closes the files."""
        self._db.close(force=True)
        for subtree in chain(*self._subtrees.values()):
            subtree.close()

    def value(self, name: str) -> bytes | None:
        """Returns a control value (docs/formats/drive-index.md), or None if it is absent or unreadable."""
        found = self._one("SELECT value FROM ctl WHERE name=?", (name,))
        return found[0] if found is not None and isinstance(found[0], bytes) else None

    def is_deleted(self, bucket: bytes) -> bool:
        """Returns whether the drive has recorded that the bucket with this id is deleted."""
        return self._one("SELECT 1 FROM fence WHERE bucket=? AND dead=1", (bucket,)) is not None

    def body(self, rowid: int) -> bytes | None:
        """Returns a body row, or None if it is absent or corrupt."""
        data, crc = self.find("body", "SELECT data, crc FROM body WHERE id=?", (rowid,)) or (
            None,
            None,
        )
        return data if isinstance(data, bytes) and body_crc(rowid, data) == crc else None

    def small_shard(self, data_id: DataId, position: int) -> bytes | None:
        """Returns a shard that is stored in the index, or None if it is a file, absent or corrupt."""
        sql = "SELECT body FROM shard WHERE data_id=? AND position=?"
        (rowid,) = self.find("shard", sql, (data_id, position)) or (None,)
        return self.body(rowid) if isinstance(rowid, int) and rowid >= 0 else None

    def find(self, table: str, sql: str, arguments: Sequence[Any]) -> Any:
        """Returns the first row of a query from the table or any of its subtrees, or None."""
        found = (one.find(table, sql, arguments) for one in self._subtrees[table])
        return next(filter(None, found), None) or self._one(sql, arguments)

    def heads(self, start: RowKey, stop: RowKey | None) -> Iterator[HeadRow]:
        """Yields the intact rows in [start, stop), in strictly increasing order."""
        if subtrees := self._subtrees["head"]:
            return heapq.merge(*(one.heads(start, stop) for one in subtrees), key=attrgetter("row"))
        return self._scan(start, stop)

    def _scan(self, start: RowKey, stop: RowKey | None) -> Iterator[HeadRow]:
        sql = "SELECT row, ballot, flags, state, bodies, crc FROM head WHERE row >= ? ORDER BY row"
        cursor: bytes | None = start
        while cursor is not None and (stop is None or cursor < stop):
            try:
                for columns in self._db.execute(sql, (cursor,)):
                    head = _check_head(columns)
                    if head is None or head.row < cursor:
                        self.is_damaged = True
                    elif stop is not None and head.row >= stop:
                        return
                    else:
                        cursor = head.row + b"\0"
                        yield head
            except _DAMAGE:
                if not self._ignore_page_checksums():
                    cursor = self._skip_damage(cursor)
            else:
                return

    def _skip_damage(self, cursor: bytes) -> bytes | None:
        """Returns the first key after a page that SQLite cannot parse, or None if there is none.

        A search descends from the root of the B-tree, so it fails at that page only for one contiguous range of keys.
        The end of that range is found by bisection, treating keys as integers.
        """
        found, page = self._search(cursor)
        if page is None:  # the next row's key is readable, but its other columns are not
            return max(found, cursor) + b"\0" if isinstance(found, bytes) else None
        width = min(len(cursor) + _BISECTED_BYTES, _LONGEST_ROW)
        low, high = int.from_bytes(cursor[:width].ljust(width, b"\0")), 256**width
        while high - low > 1:
            middle = (low + high) // 2
            if self._search(middle.to_bytes(width))[1] == page:
                low = middle
            else:
                high = middle
        return high.to_bytes(width) if high < 256**width else None

    def _search(self, key: bytes) -> tuple[object, _Page | None]:
        """Returns the first key at or above `key`, or else the page at which the search failed."""
        self._db.release_memory()  # so that every page is read from its file
        try:
            sql = "SELECT row FROM head WHERE row >= ? LIMIT 1"
            return next(iter(self._db.execute(sql, (key,)).fetchall()), (None,))[0], None
        except _DAMAGE:
            return None, self._vfs.last_read

    def _one(self, sql: str, arguments: Sequence[Any] = ()) -> Any:
        """Returns the first row of a query, or None if there is none or it cannot be read."""
        while True:
            try:
                return next(iter(self._db.execute(sql, arguments).fetchall()), None)
            except _DAMAGE:
                if not self._ignore_page_checksums():
                    return None

    def _ignore_page_checksums(self) -> bool:
        """Records corruption and disables page checksums. Returns whether they were on, so that a retry may succeed."""
        self.is_damaged = True
        with suppress(*_DAMAGE):
            if self._db.execute("PRAGMA checksum_verification").fetchall() == [("1",)]:
                self._db.execute("PRAGMA checksum_verification=OFF").fetchall()
                return True
        return False


def _check_head(columns: Sequence[Any]) -> HeadRow | None:
    """Builds a row from its columns. Returns None if it fails its checksum."""
    row, ballot, flags, state, bodies, crc = columns
    are_blobs = all(isinstance(column, bytes) for column in (row, ballot, state, bodies))
    if not are_blobs or len(ballot) != BALLOT_BYTES:
        return None
    head = HeadRow(row, Ballot.unpack(ballot), flags, state, bodies)
    return head if head.crc == crc else None


class _UnlockedFile(apsw.VFSFile):
    """A file without SQLite's locks, which need write access. The lock of the drive keeps writers out."""

    def __init__(
        self, vfs: "_ReadOnlyVfs", base: str, name: str | apsw.URIFilename, flags: list[int]
    ) -> None:
        super().__init__(base, name, flags)
        self._vfs, self._path = vfs, Path(name if isinstance(name, str) else name.filename())
        self._substitutes = vfs.substitutes if base == CHECKSUM_VFS else {}

    def xRead(self, amount: int, offset: int) -> bytes:  # noqa: N802 - SQLite's name
        self._vfs.last_read = id(self), offset
        if page := self._substitutes.get(offset // PAGE_BYTES + 1):
            return page[offset % PAGE_BYTES :][:amount]
        try:
            return super().xRead(amount, offset)
        except apsw.IOError as error:
            if getattr(error, "extendedresult", 0) == apsw.SQLITE_IOERR_DATA:
                raise
            return read_from_disk(self._path, offset, amount, FileOps())

    def xLock(self, level: int) -> None:  # noqa: N802 - SQLite's name
        pass

    def xUnlock(self, level: int) -> None:  # noqa: N802 - SQLite's name
        pass


class _ReadOnlyVfs(apsw.VFS):
    """A VFS that opens every file read-only and deletes none. It also finds a log by its backup hard link."""

    def __init__(self, substitutes: Mapping[int, bytes]) -> None:
        load_checksums()
        self.substitutes = substitutes
        self.name = f"read-only-{id(self)}"
        self.last_read: _Page = (0, 0)
        super().__init__(self.name, base=CHECKSUM_VFS)

    def xOpen(self, name: str | apsw.URIFilename | None, flags: list[int]) -> apsw.VFSFile:  # noqa: N802
        assert name is not None  # no query here needs a temporary file
        flags[0] = flags[0] & ~_WRITING | apsw.SQLITE_OPEN_READONLY
        if not flags[0] & apsw.SQLITE_OPEN_WAL:
            return _UnlockedFile(self, CHECKSUM_VFS, name, flags)
        path = name if isinstance(name, str) else name.filename()
        log = find_log(Path(path.removesuffix("-wal")))
        return _UnlockedFile(self, "unix", str(log or "/dev/null"), flags)

    def xDelete(self, filename: str, syncdir: bool) -> None:  # noqa: N802 - SQLite's signature
        pass
