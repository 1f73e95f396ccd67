"""Creates files and directories so that they survive a power failure. All functions block, and raise OSError."""

import os
from collections.abc import Callable
from contextlib import suppress
from itertools import takewhile
from pathlib import Path


def sync_directory(path: Path) -> None:
    """Makes the directory's entries durable."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def find_nearest_existing(path: Path) -> Path:
    """Returns an absolute path itself, or its nearest ancestor that this user can see."""
    return next(one for one in (path, *path.parents) if os.access(one, os.F_OK))


def create_directory(
    path: Path, mode: int = 0o777, sync: Callable[[Path], None] = sync_directory
) -> None:
    """Creates a directory and its missing parents, and syncs each directory that has gained an entry.

    Syncing a file does not make the entries above it durable; see fsync(2). `mode` applies only to `path` itself.
    """
    path = path.absolute()
    missing = list(takewhile(lambda one: not one.exists(), (path, *path.parents)))
    path.mkdir(mode=mode, parents=True, exist_ok=True)
    for created in missing:
        with suppress(PermissionError):  # a parent may be writable without being readable
            sync(created.parent)


def write_private(path: Path, data: bytes) -> None:
    """Writes a file with mode 0600, atomically and durably."""
    scratch = path.with_name(path.name + ".new")
    scratch.unlink(missing_ok=True)
    fd = os.open(scratch, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    with os.fdopen(fd, "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    scratch.replace(path)
    sync_directory(path.parent)
