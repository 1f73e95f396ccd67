"""Locks the directory of an open drive, and detects when it disappears or is replaced (I15)."""

import errno
import fcntl
import os
from pathlib import Path

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.base.presence import exists
from cluster.drives.drive import DriveState
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.format import inspect_directory
from cluster.engine.local.ownership import LOCK_FILE, DriveClaim, refuse_other_owner
from cluster.engine.local.shards.files import find_missing_directories
from cluster.engine.os_errors import is_shortage
from cluster.state.durable_files import UNSUPPORTED_ADVICE, is_unsupported


class DriveLock:
    """A lock that keeps other processes from opening the drive, as far as it reaches. See `claim` for the others."""

    def __init__(self, root: Path) -> None:
        self._root = root
        refuse_other_owner(root)
        self._fd = os.open(root / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(self._fd)
            if is_unsupported(error):
                raise ConfigError(f"{root} cannot be locked. {UNSUPPORTED_ADVICE}") from error
            raise ConfigError(
                f"{root} is in use by another storectl process: stop that one first"
            ) from error

    def claim(self) -> DriveClaim:
        """Makes this process the owner of the drive, until another claims it. Raises OSError."""
        return DriveClaim(self._root, self._fd)

    def release(self) -> None:
        """Unlocks the drive. Calling it again has no effect."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


def check_file_system(locked: Path) -> None:
    """Raises OSError if the file system of a locked directory has shut down, as when its disk is unplugged.

    ext4 still answers stat then. No disk is read, because the lock file is already open.
    """
    os.close(os.open(locked / LOCK_FILE, os.O_RDONLY | os.O_CLOEXEC))


class DirectoryGuard:
    """Detects that a drive's directory has been unmounted, swapped or emptied since it was opened."""

    def __init__(self, root: Path, drive: DriveId) -> None:
        self._root = root
        self._drive = drive
        stat = root.stat()
        self._identity = (stat.st_dev, stat.st_ino)
        self._changed_ns = 0  # the directory's ctime at the last check

    def is_unchanged(self) -> bool:
        """Returns whether the directory itself is as at the last check. Its inode is in use, so no disk is read."""
        try:
            check_file_system(self._root)
            stat = self._root.stat()
        except OSError:
            return False
        return (stat.st_dev, stat.st_ino, stat.st_ctime_ns) == (*self._identity, self._changed_ns)

    def check(self) -> tuple[DriveState, str] | None:
        """Returns the drive's new state and the reason if the directory has changed, or None if it has not.

        Raises OSError if the process is out of file descriptors or memory.
        """
        try:
            stat = self._root.stat()
        except OSError as error:
            if is_shortage(error):
                raise
            if error.errno == errno.EIO:
                return DriveState.FAULTY, f"{self._root} cannot be read ({error.strerror})"
            return DriveState.MISSING, f"{self._root} is gone: mount the drive"
        if (stat.st_dev, stat.st_ino) != self._identity:
            return (
                DriveState.MISSING,
                f"{self._root} is no longer the same directory: was the drive unmounted?",
            )
        inspected = inspect_directory(self._root)
        if inspected.has_io_error:
            return DriveState.FAULTY, f"{self._root} {inspected.detail}"
        if inspected.format is None:
            return (
                DriveState.MISSING,
                f"{self._root} has lost its format.json: put the drive back",
            )
        if inspected.format.drive != self._drive:
            return DriveState.WRONG, f"{self._root} holds a different drive"
        try:
            is_whole = exists(self._root / INDEX_FILE) and not find_missing_directories(self._root)
        except OSError as error:
            if is_shortage(error):
                raise
            return DriveState.FAULTY, f"{error.filename} cannot be read ({error.strerror})"
        # The next open recreates the shard directories and determines what happened to the index.
        if not is_whole:
            return DriveState.MISSING, f"{self._root} has lost its index or a directory for shards"
        self._changed_ns = stat.st_ctime_ns
        return None
