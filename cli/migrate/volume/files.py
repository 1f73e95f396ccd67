"""The only access to the files of a volume. It blocks, never writes, and never leaves a drive or follows a link."""

import enum
import heapq
import os
import re
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, NamedTuple

from cli.migrate.volume.gaps import GAP_METADATA, GAP_NAME, GAP_SPECIAL, GapError, as_gap

SLASH_SUFFIX = "__XLDIR__"  # stands for the slash at the end of a key
MAX_METADATA_FILE_BYTES = 64 << 20
_MAX_KEY_BYTES = 1024
_BELOW_KEY = re.compile(r"(/[0-9a-f-]{36})?(/xl\.meta[^/]*|/part\.[^/]+)?\Z")
_NAMES_AT_ONCE = 200_000


class FileKind(enum.IntEnum):
    """What a name in a directory stands for."""

    FILE = 0
    DIRECTORY = 1
    UNREADABLE = 2
    EMPTY = 3  # stands for the content of an empty directory, and its path ends with a slash


class TreeEntry(NamedTuple):
    """A path, relative to the top of a walk, and the drives on which it is of this kind. `gap` explains UNREADABLE."""

    path: str
    kind: FileKind
    drives: Sequence[Path]
    gap: str = ""


def open_regular(drive: Path, path: str) -> BinaryIO | None:
    """Opens a regular file, or returns None if there is none. Raises OSError and GapError."""
    *parents, name = path.split("/")
    with suppress(FileNotFoundError, NotADirectoryError), _directory(drive, parents) as parent:
        mode = os.lstat(name, dir_fd=parent).st_mode  # merely opening a device can have effects
        if stat.S_ISREG(mode):
            flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
            return os.fdopen(os.open(name, flags, dir_fd=parent), "rb")
        if not stat.S_ISDIR(mode):
            raise GapError(GAP_SPECIAL)
    return None


def read_regular(drive: Path, path: str) -> bytes | None:
    """Returns the content of a file with metadata, or None if there is none. Raises GapError."""
    with as_gap():
        if (file := open_regular(drive, path)) is None:
            return None
        with file:
            if (size := os.fstat(file.fileno()).st_size) > MAX_METADATA_FILE_BYTES:
                raise GapError(GAP_METADATA)
            return file.read(size)


def empty_directory_time_ns(drive: Path, path: str) -> int | None:
    """Returns when a directory was changed, or None if it is not empty. Raises OSError and GapError."""
    with _directory(drive, path.split("/")) as directory, os.scandir(directory) as entries:
        return None if any(entries) else os.fstat(directory).st_mtime_ns


def key_of_path(path: str) -> str:
    """Returns the key for which a directory stands."""
    return path.removesuffix(SLASH_SUFFIX) + "/" if path.endswith(SLASH_SUFFIX) else path


def walk_drives(drives: Sequence[Path], top: str, prefix: str = "") -> Iterator[TreeEntry]:
    """Yields all that any drive has below `top`, in the order of keys, where "a-b" lies between "a" and "a/b"."""
    waiting: list[tuple[str, Sequence[Path]]] = []
    path = None
    for entry in scan_drives(drives, f"{top}/{prefix}".removesuffix("/")):
        path = prefix + entry.path
        while waiting and waiting[0][0] < key_of_path(path):
            below, holders = heapq.heappop(waiting)
            yield from walk_drives(holders, top, below)
        printable = os.fsencode(path).decode(errors="backslashreplace")
        if printable != path or _is_too_long(path):
            yield TreeEntry(printable, FileKind.UNREADABLE, entry.drives, GAP_NAME)
            continue
        yield entry._replace(path=path)
        if entry.kind is FileKind.DIRECTORY:
            heapq.heappush(waiting, (f"{path}/", entry.drives))
    if prefix and path is None:
        yield TreeEntry(prefix, FileKind.EMPTY, drives)
    for below, holders in sorted(waiting):
        yield from walk_drives(holders, top, below)


def scan_drives(
    drives: Sequence[Path], path: str, at_once: int = _NAMES_AT_ONCE
) -> Iterator[TreeEntry]:
    """Yields the entries of one directory in the order of keys. A failure to read it has the empty path.

    To bound the memory, a large directory is read once for each `at_once` names.
    """
    after: tuple[str, FileKind, str] | None = ("", FileKind.FILE, "")
    while after is not None:
        found: dict[tuple[str, FileKind, str], list[Path]] = {}
        failures, last = {}, None
        for drive in drives:
            try:
                for name in _names(drive, path):
                    if after < name and (last is None or name <= last):
                        found.setdefault(name, []).append(drive)
                    if len(found) > at_once + at_once // 4:
                        found = {kept: found[kept] for kept in sorted(found)[:at_once]}
                        last = next(reversed(found))
            except GapError as error:
                failures[drive] = str(error)
        if failures:
            yield TreeEntry("", FileKind.UNREADABLE, [*failures], min(failures.values()))
        for name in sorted(found):
            _, kind, text = name
            yield TreeEntry(text, kind, found[name], GAP_SPECIAL if kind is kind.UNREADABLE else "")
        after = last


def _is_too_long(path: str) -> bool:
    """The names of an object's own files are not part of its key."""
    return (
        len(path.encode()) > _MAX_KEY_BYTES
        and len(key_of_path(_BELOW_KEY.sub("", path)).encode()) > _MAX_KEY_BYTES
    )


def _names(drive: Path, path: str) -> Iterator[tuple[str, FileKind, str]]:
    """Yields the key, the kind and the name of each entry. Raises GapError."""
    with (
        as_gap(),
        suppress(FileNotFoundError, NotADirectoryError),
        _directory(drive, path.split("/") if path else ()) as directory,
        os.scandir(directory) as entries,
    ):
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                yield key_of_path(entry.name), FileKind.DIRECTORY, entry.name
            else:
                is_file = entry.is_file(follow_symlinks=False)
                yield entry.name, FileKind.FILE if is_file else FileKind.UNREADABLE, entry.name


@contextmanager
def _directory(drive: Path, names: Sequence[str]) -> Iterator[int]:
    if not {"", ".", ".."}.isdisjoint(names):
        raise FileNotFoundError
    flags = os.O_RDONLY | os.O_DIRECTORY
    try:
        directory = os.open(drive, flags)
    except FileNotFoundError as error:  # it must not look like an empty drive
        raise GapError("A drive has disappeared. Mount it again.") from error
    try:
        for name in names:
            try:
                child = os.open(name, flags | os.O_NOFOLLOW, dir_fd=directory)
            except NotADirectoryError:
                if not stat.S_ISREG(os.lstat(name, dir_fd=directory).st_mode):
                    raise GapError(GAP_SPECIAL) from None
                raise
            os.close(directory)
            directory = child
        yield directory
    finally:
        os.close(directory)
