"""Reads the pages of a closed index without SQLite, which would write to it, and stop at damage. All I/O blocks."""

from contextlib import ExitStack, closing, suppress
from pathlib import Path

import apsw

from cluster.engine.index.file_format import btree
from cluster.engine.index.file_format.free_list import count_free_pages, follow_trunks, offset_of
from cluster.engine.index.file_format.log_frames import offset_of_frame
from cluster.engine.index.file_format.page_checksums import find_mismatches
from cluster.engine.index.schema import INDEX_SCHEMA
from cluster.engine.index.sqlite import PAGE_BYTES
from cluster.engine.index.wal_link import find_log
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.index_damage.log_check import StoredLog
from cluster.engine.local.scrub.direct_file import DirectFile

# See section 1.3 of https://sqlite.org/fileformat2.html.
_MAGIC = b"SQLite format 3\0"
_USER_VERSION = slice(60, 64)
_HEADER_BYTES = 100


class RawPages:
    """The pages as of the last commit. The constructor raises OSError.

    Attributes:
        count: The number of the last page.
        version: That of the schema, or None if page 1 is destroyed.
        has_lost_commits: Whether damage to the write-ahead log has cost commits.
    """

    def __init__(self, index: Path, files: FileOps) -> None:
        # The file and the offset of each page whose newest version is in the write-ahead log.
        self._logged: dict[int, tuple[DirectFile, int]] = {}
        self.has_lost_commits = False
        with ExitStack() as stack:
            self._file = stack.enter_context(closing(DirectFile(index, files)))
            log_path = find_log(index)
            if log_path is not None:
                log = StoredLog(log_path, files)
                log_file = stack.enter_context(closing(DirectFile(log_path, files)))
                self.has_lost_commits = log.find_loss() is not None
                for frame in log.frames[: log.end.committed]:
                    # A frame ends with its page.
                    offset = offset_of_frame(frame.number + 1) - PAGE_BYTES
                    self._logged[frame.page] = log_file, offset
            self.count = max([index.stat().st_size // PAGE_BYTES, *self._logged])
            first_page = self.read(1)
            self.version: int | None = None
            if first_page.startswith(_MAGIC):
                self.version = int.from_bytes(first_page[_USER_VERSION])
            self.close = stack.pop_all().close

    def read(self, page: int) -> bytes:
        """Returns a page, with zeros for what cannot be read."""
        if not 0 < page <= self.count:
            return bytes(PAGE_BYTES)
        file, offset = self._logged.get(page) or (self._file, offset_of(page))
        content = file.read_cached(offset, PAGE_BYTES)
        if content is None:
            # The page cache also fails the neighbours of a bad sector, so bypass it. Such a read must be aligned, and
            # the pages in the log are not.
            before = offset % PAGE_BYTES
            length = 2 * PAGE_BYTES if before else PAGE_BYTES
            content = file.read(offset - before, length).data[before:]
        return content[:PAGE_BYTES].ljust(PAGE_BYTES, b"\0")

    def is_intact(self, page: int, content: bytes) -> bool:
        """Returns whether the content of a page passes its checksum, and is not zeros."""
        return any(content) and (page in self._logged or not find_mismatches(content))

    def find_roots(self) -> dict[str, int]:
        """Returns the root of each tree. Without page 1, these are those of a new index, since roots do not move."""
        with closing(apsw.Connection(":memory:")) as db:
            db.execute(INDEX_SCHEMA)
            roots: dict[str, int] = dict(db.execute("SELECT name, rootpage FROM sqlite_schema"))
        if first := self._read_intact(1):
            with suppress(ValueError, IndexError):
                for cell in btree.parse_node(first, _HEADER_BYTES).cells:
                    match list(btree.decode_columns(cell.local)):
                        case [_, str(name), _, int(root), *_]:
                            roots[name] = root
        return roots

    def mark_free(self) -> bytearray:
        """Returns a flag for each page number, which is set if the intact part of the free list has the page."""
        is_free = bytearray(self.count + 1)
        first = self._read_intact(1)
        if not first:
            return is_free
        first_trunk, _ = count_free_pages(first)
        for number, trunk in follow_trunks(first_trunk, self._read_intact):
            for page in number, *trunk.leaves:
                if page <= self.count:
                    is_free[page] = True
        return is_free

    def _read_intact(self, page: int) -> bytes | None:
        """Returns a page, or None if it is damaged."""
        content = self.read(page)
        return content if self.is_intact(page, content) else None
