"""Finds substitutes for the pages of an index without which SQLite reaches no row. All I/O blocks."""

from collections.abc import Collection
from contextlib import closing, suppress
from pathlib import Path

import apsw

from cluster.engine.index.damage import btree
from cluster.engine.index.free_list import count_free_pages, offset_of
from cluster.engine.index.log_frames import offset_of_frame
from cluster.engine.index.schema import INDEX_SCHEMA, SCHEMA_VERSION
from cluster.engine.index.sqlite import PAGE_BYTES, RESERVED_BYTES
from cluster.engine.index.wal_link import find_log
from cluster.engine.local.file_ops import FileOps
from cluster.engine.local.log_check import StoredLog
from cluster.engine.local.scrub.direct_file import DirectFile


def make_first_page() -> bytes:
    """Returns the page 1 of a new index. Its tables have the same roots as those of every other index."""
    with closing(apsw.Connection(":memory:")) as db:
        db.reserve_bytes("main", RESERVED_BYTES)
        db.execute(
            f"PRAGMA page_size={PAGE_BYTES}; {INDEX_SCHEMA} PRAGMA user_version={SCHEMA_VERSION}"
        )
        page = bytearray(db.serialize("main")[:PAGE_BYTES])
    page[18:20] = b"\2\2"  # it has a write-ahead log
    page[28:32] = bytes(4)  # its size is that of its file
    return bytes(page)


def read_from_disk(path: Path, offset: int, length: int, files: FileOps) -> bytes:
    """Reads a part of a file with zeros for its bad sectors. The page cache may fail their neighbours, too."""
    before = offset % PAGE_BYTES
    with closing(DirectFile(path, files)) as file:
        pages = range(offset - before, offset + length, PAGE_BYTES)
        return b"".join(file.read(at, PAGE_BYTES).data for at in pages)[before:][:length]


class RawPages:
    """The pages of a closed index as of its last commit, without SQLite. The methods raise OSError."""

    def __init__(self, index: Path, files: FileOps) -> None:
        self._index, self._files = index, files
        self._logged: dict[int, tuple[Path, int]] = {}
        self.has_lost_commits = False
        if (path := find_log(index)) is not None:
            log = StoredLog(path, files)
            self.has_lost_commits = bool(log.describe_loss())
            for frame in log.frames[: log.end.committed]:
                self._logged[frame.page] = path, offset_of_frame(frame.number + 1) - PAGE_BYTES

    def read(self, page: int) -> bytes:
        """Returns a page, with zeros for what cannot be read."""
        path, offset = self._logged.get(page) or (self._index, offset_of(page))
        return read_from_disk(path, offset, PAGE_BYTES, self._files).ljust(PAGE_BYTES, b"\0")

    def parse(self, page: int) -> btree.TreePage | None:
        """Returns a page of a B-tree, or None if it is destroyed or something else."""
        with suppress(ValueError):
            return btree.parse_node(self.read(page))
        return None

    def find_orphans(self, roots: Collection[int]) -> list[int]:
        """Returns the pages of B-trees that are neither free nor anyone's children. This reads the whole index."""
        count = max([self._index.stat().st_size // PAGE_BYTES, *self._logged])
        is_node, has_parent = bytearray(count + 1), bytearray(count + 1)
        if (free := self._list_free()) is None:
            return []  # free pages hold rows that have been deleted
        for page in range(2, count + 1):
            if page not in free and (node := self.parse(page)) is not None:
                is_node[page] = page not in roots
                for child in node.children:
                    has_parent[child if child <= count else 0] = True
        return [page for page in range(2, count + 1) if is_node[page] and not has_parent[page]]

    def _list_free(self) -> set[int] | None:
        (trunk, count), free = count_free_pages(self.read(1)), set[int]()
        while trunk and trunk not in free:
            content = self.read(trunk)
            leaves = range(8, btree.USABLE_BYTES, 4)[: btree.read_number(content, 4)]
            free.update([trunk], (btree.read_number(content, at) for at in leaves))
            trunk = btree.read_number(content)
        return free if len(free) == count else None
