"""Writes salvaged objects into a directory, using their keys as paths where that is safe. Blocking.

    objects/BUCKET/KEY               the current version
    versions/BUCKET/KEY.VERSION_ID   an older version
    renamed/BUCKET/HASH.VERSION_ID   a version whose key is not a usable path; HASH is the SHA-256 of the key
    unlisted/BUCKET/KEY[.DATA_ID]    data whose record is lost

Keys are untrusted. A key is used as a path only if it has no empty, `.` or `..` component and no control character. The
directory is new, and only this module writes to it and creates no links, so no path can escape it. No file is ever
replaced, so keys that the file system treats as equal cannot overwrite each other.
"""

import ctypes
import errno
import hashlib
import json
import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TextIO

from cluster.base.errors import ConfigError
from cluster.base.presence import exists

MANIFEST_FILE = "manifest.jsonl"
_PARTIAL_FILE = "partial"  # the object that is being written
_UNUSABLE_NAME = frozenset(
    {errno.EEXIST, errno.ENOTDIR, errno.EISDIR, errno.ENAMETOOLONG, errno.EINVAL, errno.EILSEQ}
)


class OutputDirectory:
    """The target directory of a salvage, created by `open_output`. Its methods may raise OSError."""

    def __init__(self, root: Path, manifest: TextIO) -> None:
        self._root = root
        self._manifest = manifest

    def write(
        self,
        bucket: str,
        key: bytes,
        version_id: str,
        chunks: Iterable[bytes | memoryview],
        *,
        is_latest: bool,
        mtime_ms: int,
        is_listed: bool = True,
    ) -> str:
        """Writes a version, and returns its relative path. Nothing is left behind if `chunks` raises an error.

        An empty object whose key ends with a slash stands for a directory in S3, and becomes one.
        """
        partial = self._root / _PARTIAL_FILE
        name = key.decode(errors="surrogateescape")
        top = "unlisted" if not is_listed else "objects" if is_latest else "versions"
        wanted = f"{top}/{bucket}/{name}" + ("" if is_latest else f".{version_id}")
        try:
            with partial.open("wb") as file:
                file.writelines(chunks)
                is_directory = wanted.endswith("/") and not file.tell()
            os.utime(partial, ns=(mtime_ms * 1_000_000,) * 2)
            if self._move_into_place(None if is_directory else partial, wanted):
                return wanted
            renamed = f"renamed/{bucket}/{hashlib.sha256(key).hexdigest()}.{version_id}"
            if not self._move_into_place(partial, renamed):
                raise OSError(f"{self._root / renamed} cannot be created")
            return renamed
        finally:
            partial.unlink(missing_ok=True)

    def _move_into_place(self, file: Path | None, relative: str) -> bool:
        """Moves the file to a path, or creates a directory there. Returns False if the path is unsafe or unusable."""
        *directories, last = relative.split("/")
        named = directories if file is None else [*directories, last]
        if any(part in {"", ".", ".."} or _has_control_character(part) for part in named):
            return False
        path = self._root
        try:
            for directory in directories:
                path /= directory
                path.mkdir(exist_ok=True)
            if file is not None:
                if exists(path / last, follow_symlinks=False):
                    return False
                file.rename(path / last)
        except UnicodeEncodeError:  # the locale's encoding lacks a character
            return False
        except OSError as error:
            if error.errno not in _UNUSABLE_NAME:
                raise
            return False
        return True

    def measure(self, relative: str) -> int:
        """Returns the bytes of a file that has been written."""
        return (self._root / relative).stat().st_size

    def record(self, entry: dict[str, Any]) -> None:
        """Appends a line to the manifest."""
        self._manifest.write(json.dumps(entry) + "\n")


def _has_control_character(name: str) -> bool:
    return any(char < " " or char == "\x7f" for char in name)


@contextmanager
def open_output(root: Path, drives: Sequence[Path]) -> Iterator[OutputDirectory]:
    """Creates the directory. When the block ends without an error, all files in it are durable.

    Raises ConfigError if it is not empty or is inside one of the drives, and OSError if writing fails.
    """
    for drive in drives:
        if root.resolve().is_relative_to(drive.resolve()):
            raise ConfigError(
                f"{root} is inside the drive {drive}: choose a directory on another disk"
            )
    try:
        root.mkdir(parents=True, exist_ok=True)
        if any(entry.name != "lost+found" for entry in root.iterdir()):
            raise ConfigError(f"{root} is not empty: choose a new or empty directory")
        manifest = (root / MANIFEST_FILE).open("x", encoding="ascii")
    except OSError as error:
        raise ConfigError(f"{root} cannot be written: {error.strerror}") from error
    with manifest:
        yield OutputDirectory(root, manifest)
        manifest.flush()
        # One syncfs(2) costs much less than an fsync for each of millions of files.
        if ctypes.CDLL(None, use_errno=True).syncfs(manifest.fileno()):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def read_manifest(root: Path) -> Iterator[dict[str, Any]]:
    """Yields the entries of a finished manifest."""
    with (root / MANIFEST_FILE).open(encoding="ascii") as manifest:
        yield from map(json.loads, manifest)
