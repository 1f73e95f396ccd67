"""Tells what is at a path, without taking an error for absence. All functions block.

`Path.exists`, `os.path.isfile`, `Path.glob` and their like find nothing on a failing disk, or in a directory that may
not be searched, so `make lint` bans them. Here, only ENOENT and ENOTDIR mean absence, and other errors raise OSError.
The exceptions are `may_exist` and `is_visible`, whose names say how they answer in doubt.
"""

import os
import stat
from collections.abc import Callable
from fnmatch import fnmatchcase
from pathlib import Path

_ABSENCE = FileNotFoundError, NotADirectoryError


def find_status(path: Path, *, follow_symlinks: bool = True) -> os.stat_result | None:
    """Returns the status of a file, or None if there is no such file."""
    try:
        return path.stat(follow_symlinks=follow_symlinks)
    except _ABSENCE:
        return None


def exists(path: Path, *, follow_symlinks: bool = True) -> bool:
    """Returns whether there is a file of any type."""
    return find_status(path, follow_symlinks=follow_symlinks) is not None


def has_content(path: Path) -> bool:
    """Returns whether there is a file that is not empty."""
    status = find_status(path)
    return status is not None and status.st_size > 0


def is_file(path: Path) -> bool:
    """Returns whether there is a regular file, or a link to one."""
    return _has_type(find_status(path), stat.S_ISREG)


def is_dir(path: Path) -> bool:
    """Returns whether there is a directory, or a link to one."""
    return _has_type(find_status(path), stat.S_ISDIR)


def is_socket(path: Path) -> bool:
    """Returns whether there is a socket, or a link to one."""
    return _has_type(find_status(path), stat.S_ISSOCK)


def is_symlink(path: Path) -> bool:
    """Returns whether there is a symbolic link."""
    return _has_type(find_status(path, follow_symlinks=False), stat.S_ISLNK)


def is_mount(path: Path) -> bool:
    """Returns whether the path is the root, or a directory on another device than its parent. A link is neither."""
    status = find_status(path, follow_symlinks=False)
    if status is None or not stat.S_ISDIR(status.st_mode):
        return False
    parent = path.resolve().parent.stat()
    return status.st_dev != parent.st_dev or status.st_ino == parent.st_ino


def list_matching(directory: Path, pattern: str = "*") -> list[Path]:
    """Returns the entries whose names match a shell pattern, in sorted order. A missing directory has none."""
    try:
        return sorted(entry for entry in directory.iterdir() if fnmatchcase(entry.name, pattern))
    except _ABSENCE:
        return []


def resolve(path: Path) -> Path:
    """Returns the path without symbolic links. It need not exist. `Path.resolve` takes an unreadable link for none."""
    return Path(os.path.realpath(path, strict=os.path.ALLOW_MISSING))


def may_exist(path: Path) -> bool:
    """Returns False only if the file is known to be absent. It raises no OSError."""
    try:
        return exists(path)
    except OSError:
        return True


def is_visible(path: Path) -> bool:
    """Returns True only if the file is known to exist. It raises no OSError.

    False proves nothing. Use it only for a hint, or if a later step meets the error and reports it.
    """
    try:
        return exists(path)
    except OSError:
        return False


def _has_type(status: os.stat_result | None, is_type: Callable[[int], bool]) -> bool:
    return status is not None and is_type(status.st_mode)
