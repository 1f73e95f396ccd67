"""The only access to the files of a volume. It blocks, never writes, and never leaves a drive or follows a link."""

import enum
import heapq
import os
import re
import stat
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, NamedTuple

import attrs

from cli.minio.volume_reader.gaps import (
    GAP_METADATA,
    GAP_NAME,
    GAP_SPECIAL,
    GAP_UNMOUNTED,
    GapError,
    as_gap,
)

SLASH_SUFFIX = "__XLDIR__"  # stands for the slash at the end of a key
MAX_METADATA_FILE_BYTES = 64 << 20
_MAX_KEY_BYTES = 1024
_BELOW_KEY = re.compile(r"(/[0-9a-f-]{36})?(/xl\.meta[^/]*|/part\.[^/]+)?\Z")
_MAX_NAME_BYTES = 255
_NAMES_AT_ONCE = 50_000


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


@attrs.define
class KeyRange:
    """The keys with a prefix from `start` on. A walk skips ahead if `start` is raised between two of its steps.

    See `scan_drives` for `names_at_once`.
    """

    start: str = ""
    prefix: str = ""
    names_at_once: int = _NAMES_AT_ONCE

    def reaches(self, key: str) -> bool:
        """Returns whether the range may include a key that has the prefix, or any key in the directory of that name."""
        return key.startswith(self.prefix) and key + "0" > self.start  # "0" follows the slash


def open_regular(drive: Path, path: str) -> BinaryIO | None:
    """Opens a regular file, or returns None if there is none. Raises OSError and GapError."""
    *parents, name = path.split("/")
    if not _is_name(name):
        return None
    with suppress(FileNotFoundError, NotADirectoryError), open_below(drive, parents) as parent:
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
    with open_below(drive, path.split("/")) as directory, os.scandir(directory) as entries:
        return None if any(entries) else os.fstat(directory).st_mtime_ns


def key_of_path(path: str) -> str:
    """Returns the key for which a directory stands."""
    return path.removesuffix(SLASH_SUFFIX) + "/" if path.endswith(SLASH_SUFFIX) else path


def path_of_key(key: str) -> str:
    """The inverse of `key_of_path`."""
    return key[:-1] + SLASH_SUFFIX if key.endswith("/") else key


def walk_drives(drives: Sequence[Path], top: str, keys: KeyRange) -> Iterator[TreeEntry]:
    """Yields all that any drive has below `top`, in the order of keys, where "a-b" lies between "a" and "a/b".

    It begins inside the last directory that the prefix names.
    """
    return _walk(drives, top, keys, keys.prefix[: keys.prefix.rfind("/") + 1])


def _walk(drives: Sequence[Path], top: str, keys: KeyRange, prefix: str) -> Iterator[TreeEntry]:
    def is_passed() -> bool:
        """Returns whether the range begins behind all keys of this directory. "0" follows the slash."""
        return bool(prefix) and prefix[:-1] + "0" <= keys.start

    if is_passed():
        return
    # A subdirectory waits in this heap until the names that sort before its keys have been yielded.
    waiting: list[tuple[str, Sequence[Path]]] = []
    path = None
    directory = f"{top}/{prefix}".removesuffix("/")
    for entry in scan_drives(
        drives, directory, keys.names_at_once, lambda name: keys.reaches(prefix + name)
    ):
        path = prefix + entry.path
        while waiting and waiting[0][0] < key_of_path(path):
            below, holders = heapq.heappop(waiting)
            yield from _walk(holders, top, keys, below)
        if is_passed():
            return
        printable = os.fsencode(path).decode(errors="backslashreplace")
        if printable != path or _is_too_long(path):
            yield TreeEntry(printable, FileKind.UNREADABLE, entry.drives, GAP_NAME)
            continue
        if not entry.path or key_of_path(path) >= keys.start:
            yield entry._replace(path=path)
        if entry.kind is FileKind.DIRECTORY:
            heapq.heappush(waiting, (f"{path}/", entry.drives))
    if path is None and prefix > keys.prefix and prefix >= keys.start:
        yield TreeEntry(prefix, FileKind.EMPTY, drives)
    for below, holders in sorted(waiting):
        yield from _walk(holders, top, keys, below)


def scan_drives(
    drives: Sequence[Path],
    path: str,
    at_once: int = _NAMES_AT_ONCE,
    is_wanted: Callable[[str], bool] = bool,
) -> Iterator[TreeEntry]:
    """Yields the entries of one directory in the order of keys. A failure to read it has the empty path.

    To bound the memory, a large directory is read once for each `at_once` names.
    """
    after: tuple[str, FileKind, str] | None = ("", FileKind.FILE, "")
    while after is not None:
        holders: dict[tuple[str, FileKind, str], list[Path]] = {}
        failures = {}
        last = None
        for drive in drives:
            try:
                for name in _names(drive, path):
                    is_in_turn = after < name and (last is None or name <= last)
                    if is_in_turn and is_wanted(name[0]):
                        holders.setdefault(name, []).append(drive)
                    if len(holders) > at_once + at_once // 4:
                        holders = {kept: holders[kept] for kept in sorted(holders)[:at_once]}
                        last = next(reversed(holders))
            except GapError as error:
                failures[drive] = str(error)
        if failures:
            yield TreeEntry("", FileKind.UNREADABLE, [*failures], min(failures.values()))
        for name in sorted(holders):
            _, kind, text = name
            gap = GAP_SPECIAL if kind is FileKind.UNREADABLE else ""
            yield TreeEntry(text, kind, holders[name], gap)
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
        open_below(drive, path.split("/") if path else ()) as directory,
        os.scandir(directory) as entries,
    ):
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):  # noqa: FS001 - a DirEntry raises errors
                yield key_of_path(entry.name), FileKind.DIRECTORY, entry.name
            else:
                is_file = entry.is_file(follow_symlinks=False)  # noqa: FS001 - likewise
                yield entry.name, FileKind.FILE if is_file else FileKind.UNREADABLE, entry.name


def _is_name(name: str) -> bool:
    """Returns whether a file can have this name, which may come from the key in a request."""
    fits = len(os.fsencode(name)) <= _MAX_NAME_BYTES
    return fits and name not in {"", ".", ".."} and "\0" not in name


@contextmanager
def open_below(drive: Path, names: Sequence[str]) -> Iterator[int]:
    """Provides the descriptor of a directory below a drive. Raises OSError, and GapError for a link."""
    if not all(map(_is_name, names)):
        raise FileNotFoundError
    flags = os.O_RDONLY | os.O_DIRECTORY
    try:
        directory = os.open(drive, flags)
    except FileNotFoundError as error:  # it must not look like an empty drive
        raise GapError(GAP_UNMOUNTED) from error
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
