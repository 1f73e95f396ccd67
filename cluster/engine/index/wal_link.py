"""Protects the write-ahead log of an index from other SQLite programs.

The last program to close a database checkpoints the log and deletes it. A program such as the sqlite3 shell writes
those pages without the checksums that storectl expects. The log holds the same pages with checksums of its own, so
storectl keeps a hard link to it under a second name. The next open restores the log from that link. SQLite then reads
the pages from the log, as after a crash, and the next checkpoint rewrites them with checksums.

A page that fails its checksum and is not in the log is really corrupt.
"""

import os
import shutil
from contextlib import suppress
from pathlib import Path

from cluster.base.presence import exists, has_content


def restore_log(index: Path) -> None:
    """Restores a deleted log from its hard link. It must be called before any connection is opened."""
    log, kept = _names(index)
    if exists(index) and exists(kept) and not has_content(log):
        log.unlink(missing_ok=True)
        os.link(kept, log)


def find_log(index: Path) -> Path | None:
    """Returns the path of the non-empty log under either of its names, or None. It modifies nothing."""
    return next(filter(has_content, _names(index)), None)


def keep_log(index: Path) -> None:
    """Creates the hard link to the log of an open index."""
    log, kept = _names(index)
    if exists(kept) and kept.samefile(log):
        return
    kept.unlink(missing_ok=True)
    with suppress(OSError):  # the file system may not support hard links
        os.link(log, kept)


def renew_log_file(index: Path, scratch: Path) -> None:
    """Moves the log of a closed index into a new file, by way of `scratch`, so that old descriptors cannot change it.

    The log stays as it is if it cannot be copied, as on a full disk. The caller must sync the directory.
    """
    log, kept = _names(index)
    restore_log(index)
    try:
        scratch.touch(0o600)
        shutil.copyfile(log, scratch)
        with scratch.open("rb") as file:
            os.fdatasync(file.fileno())
    except OSError:
        scratch.unlink(missing_ok=True)
        return
    scratch.replace(log)
    kept.unlink(missing_ok=True)


def _names(index: Path) -> tuple[Path, Path]:
    """Returns the path of the log as SQLite names it, and that of the hard link to it."""
    return index.with_name(f"{index.name}-wal"), index.with_name(f"{index.name}-log")
