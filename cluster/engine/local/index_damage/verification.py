"""Verifies the whole index of a drive that returns after a fault (I14). Everything here blocks.

A damaged page costs no more than it would in service (ADR 84), and a bad sector in an unused page costs nothing.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import apsw

from cluster.base.presence import exists
from cluster.engine.index.check import TREES, IndexCheck, TreeKey
from cluster.engine.index.sqlite import PAGE_BYTES
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.index_damage.pages.repair import IndexRepair
from cluster.engine.local.medium import is_medium_error
from cluster.engine.os_errors import is_damaged_page

_READ_BYTES = 1 << 20


@contextmanager
def reloaded_from_disk(index: Path, files: FileOps) -> Iterator[None]:
    """Evicts the file of a closed database from the page cache, and reads it back before the block. Raises OSError.

    SQLite reports an unreadable page as corruption, although the fault may pass. So if the block fails in that way
    after this read has failed, the error of the read is raised instead.
    """
    unreadable = _read_back(index, files) if exists(index) else None
    try:
        yield
    except apsw.Error as error:
        if unreadable and _is_damage(error):
            raise unreadable from error
        raise


def _read_back(index: Path, files: FileOps) -> OSError | None:
    """Evicts a file from the page cache and reads all of it. Returns the error of a bad sector, or None.

    Any other error is raised, and so is one in the first page.
    """
    files.evict(index)
    fd = files.open_read(index)
    buffer = bytearray(_READ_BYTES)
    offset = 0
    try:
        offset = files.read(fd, [bytearray(PAGE_BYTES)], 0)
        while count := files.read(fd, [buffer], offset):
            offset += count
    except OSError as error:
        if not offset or not is_medium_error(error):  # nothing can be repaired without page 1
            raise
        return error
    finally:
        files.close(fd)
    return None


def verify_pages(index: IndexCheck, repair: IndexRepair) -> None:
    """Checks all pages that are in use, and cuts out the damaged ones. Raises apsw.Error or OSError."""
    try:
        index.check_pages()
    except apsw.Error as error:
        if not _is_damage(error):
            raise
        repair.check_free_list()
        for name in TREES:
            after: TreeKey = ()
            while after := index.run(partial(IndexCheck.read_tree, name=name, after=after)):
                pass
        index.check_pages()


def _is_damage(error: apsw.Error) -> bool:
    return isinstance(error, apsw.CorruptError) or is_damaged_page(error)
