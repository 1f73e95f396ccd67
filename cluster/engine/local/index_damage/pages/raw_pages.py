"""Reads the pages of an open index without SQLite, while nothing commits or checkpoints. Everything here blocks."""

import errno
import os
from collections.abc import Container, Mapping
from contextlib import suppress
from functools import partial

from cluster.engine.index.check import TREES
from cluster.engine.index.file_format.btree import parse_node, read_number
from cluster.engine.index.file_format.free_list import count_free_pages, follow_trunks, offset_of
from cluster.engine.index.file_format.log_frames import offset_of_frame
from cluster.engine.index.file_format.page_checksums import find_mismatches
from cluster.engine.index.key_order import MisplacedPageError
from cluster.engine.index.sqlite import INDEX_FILE, PAGE_BYTES, Index
from cluster.engine.local.index_damage.pages.cuts import BadPageError
from cluster.engine.local.index_damage.pages.page_access import FRAME_HEADER_BYTES
from cluster.engine.local.index_damage.pages.shapes import fits_tree
from cluster.engine.local.scrub.direct_file import DirectFile
from cluster.engine.os_errors import DamagedIndexError


class LivePages:
    """The pages as of the last commit, and `planned` ones in place of some. An error of the log raises OSError."""

    def __init__(
        self, access: Index, file: DirectFile, planned: Mapping[int, bytes] | None = None
    ) -> None:
        self._file = file
        self._planned = planned or {}
        self._damaged: dict[int, BadPageError] = {}
        self._log = access.path.with_name(f"{access.path.name}-wal")
        self._logged: dict[int, int] = {}  # the offset of each page's newest content in the log
        with self._log.open("rb", buffering=0) as log:
            for frame in access.list_frames():
                offset = offset_of_frame(frame)
                page = read_number(os.pread(log.fileno(), 4, offset))
                self._logged[page] = offset + FRAME_HEADER_BYTES

    def is_logged(self, page: int) -> bool:
        """Returns whether the log has the page, so that its place in the database file does not matter."""
        return page in self._logged

    def read(self, page: int) -> bytes:
        """Returns a page. Raises BadPageError if neither the page cache nor the disk has it intact."""
        if page in self._planned:
            return self._planned[page]
        if page in self._logged:
            with self._log.open("rb", buffering=0) as log:
                return os.pread(log.fileno(), PAGE_BYTES, self._logged[page])
        if page in self._damaged:  # a disk may take seconds to give up on a sector
            raise self._damaged[page]
        if content := self.read_cached(page):
            return content
        self._file.isolate(offset_of(page))
        piece = self._file.read(offset_of(page), PAGE_BYTES)
        if piece.unreadable or not _is_intact(piece.data):
            self._damaged[page] = BadPageError(page, piece.unreadable.get(piece.start))
            raise self._damaged[page]
        return piece.data

    def read_cached(self, page: int) -> bytes | None:
        """Returns what SQLite would get from the database file, or None if that is damaged."""
        return _read_cached(self._file, page)

    def confirm(self, damage: BadPageError) -> None:
        """Raises unless the damage is that of a single page in the database file.

        A controller or a cable can make many disks fail all reads, or return garbage, for a while. No row may be given
        up for that. So the disk must deliver page 1 both before and after it has failed on the page once more.
        """
        if damage.page in self._logged:
            raise DamagedIndexError(f"page {damage.page} is damaged in {self._log.name}")
        before = self._file.read(offset_of(1), PAGE_BYTES)
        again = self._file.read(offset_of(damage.page), PAGE_BYTES)
        after = self._file.read(offset_of(1), PAGE_BYTES)
        if damage.error is not None:
            if before.unreadable or after.unreadable or not again.unreadable:
                raise damage.error
            return
        # Zeros and other pages pass the checksum, so they were found in the page cache.
        seen = None if damage.page in self._damaged else self.read_cached(damage.page)
        has_changed = not again.unreadable and _is_intact(again.data) and again.data != seen
        delivers_first_page = all(
            _is_intact(piece.data) and any(piece.data) for piece in (before, after)
        )
        if has_changed or not delivers_first_page:
            raise OSError(
                errno.EIO, f"the disk returns wrong bytes for intact pages of {INDEX_FILE}"
            )

    def find_damaged_trunk(self, first_page: bytes, among: Container[int]) -> BadPageError | None:
        """Follows the free list for as long as its trunks are in `among`, and returns the first damaged one.

        Zeros are a valid last trunk, which SQLite may have changed or used up since. All that shows is a list that is
        too short, so the result is then the page at which it ends.
        """
        start, pages_left = count_free_pages(first_page)
        if not pages_left:
            return None
        if not start:
            return BadPageError(1)
        trunks = follow_trunks(start, lambda page: self.read(page) if page in among else None)
        try:
            for page, trunk in trunks:
                pages_left -= 1 + len(trunk.leaves)
                if pages_left and not trunk.following:
                    return BadPageError(page)
                if pages_left <= 0:
                    break
        except BadPageError as damage:
            return damage
        return None


def prefetch_free_list(file: DirectFile) -> None:
    """Brings the trunks of the last checkpoint into the page cache, one for each 4 MiB. Commits may go on."""
    first_page = _read_cached(file, 1)
    if first_page is None:
        return
    first_trunk, _ = count_free_pages(first_page)
    for _ in follow_trunks(first_trunk, partial(_read_cached, file)):
        pass


def refresh_page(file: DirectFile, page: int) -> bool:
    """Returns whether the disk has an intact page other than zeros, and if so evicts any other from the page cache."""
    content = file.read(offset_of(page), PAGE_BYTES).data
    if not any(content) or not _is_intact(content):
        return False
    if file.read_cached(offset_of(page), PAGE_BYTES) != content:
        file.isolate(offset_of(page))
    return True


def check_roots(index: Index, file: DirectFile) -> None:
    """Raises MisplacedPageError if the root of a tree is an intact page of another one. Commits may go on.

    Small tables have no other page, so no order of keys would reveal that.
    """
    for name, root in index.list_trees().items():
        if name not in TREES:
            continue
        content = file.read_cached(offset_of(root), PAGE_BYTES) or b""
        with suppress(ValueError):  # SQLite notices this by itself
            is_foreign = len(content) == PAGE_BYTES and not fits_tree(name, parse_node(content))
            if is_foreign and _is_intact(content):
                raise MisplacedPageError(name)


def _read_cached(file: DirectFile, page: int) -> bytes | None:
    """Returns a page as an ordinary read gets it, or None if it is unreadable or fails its checksum."""
    content = file.read_cached(offset_of(page), PAGE_BYTES)
    return content if content and _is_intact(content) else None


def _is_intact(content: bytes) -> bool:
    return len(content) == PAGE_BYTES and not find_mismatches(content)
