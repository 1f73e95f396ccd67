"""Keeps the log of an index in the folder when another SQLite program removes it.

The last program that closes an index moves the log into the database file, and removes the log. Other programs write
these pages without the checksums that storectl expects. But the log has the same pages with checksums of its own. So
it gets a second name (a hard link), which no other program knows. The next opening puts the log back under its first
name: SQLite reads the pages from there, as after a crash, and the next checkpoint writes them again with checksums.

A page that is not in the log, and fails its checksum, is damaged in any case.
"""

import os
from contextlib import suppress
from pathlib import Path


def restore_log(index: Path) -> None:
    """Puts a removed log back. Only while no connection is open, and before the first one."""
    log, kept = _names(index)
    if index.exists() and kept.exists() and not (log.exists() and log.stat().st_size):
        index.with_name(f"{index.name}-shm").unlink(missing_ok=True)  # it describes another log
        log.unlink(missing_ok=True)
        os.link(kept, log)


def find_log(index: Path) -> Path | None:
    """Returns the file that holds the log, under either name, without changing anything; None: there is none."""
    return next((path for path in _names(index) if path.exists() and path.stat().st_size), None)


def keep_log(index: Path) -> None:
    """Gives the log of an open index its second name."""
    log, kept = _names(index)
    if kept.exists() and kept.samefile(log):
        return
    kept.unlink(missing_ok=True)
    with suppress(OSError):  # a file system without hard links: the log has one name only
        os.link(log, kept)


def _names(index: Path) -> tuple[Path, Path]:
    return index.with_name(f"{index.name}-wal"), index.with_name(f"{index.name}-log")
