"""Keeps a second, checksummed copy of each file of a state directory, so that one bad sector loses nothing (ADR 89).

The file itself stays authoritative, because operators replace and delete such files on purpose. Its copy stands in only
if the file is unreadable, holds garbage, or has changed without having been written. A directory without a mirror has
plain files. All functions block, and raise OSError.
"""

import fcntl
import os
import re
import stat
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import crc32c
import msgspec

from cluster.base.presence import exists, find_status, list_matching, may_exist
from cluster.state.durable_files import (
    give_to_owner_of,
    is_disk_error,
    sync_directory,
    write_private,
)

MIRROR = "state-mirror"  # a directory of its own, which most file systems place on another part of the disk
_MIRRORED = re.compile(
    r"cluster\.key(\.next|\.old(-\d+)?)?|authority\.pem(\.next|\.previous)?|node-key\.pem(\.next)?|node\.pem"
    r"|(node|root-credentials|drive-faults|clock-jump|minio-variables|endpoint)\.json"
    r"|key-server|standing|last-backup|last-token|last-root|past-roots|cluster-secrets"
)
_BINARY = "standing"  # all other files are text
_MESSAGE_PACK = msgspec.msgpack.Decoder()
_CONTROL_CHARACTER = re.compile(r"[\x00-\x08\x0e-\x1f]")
_STAMP = struct.Struct("<Qq")  # the inode number and the mtime of the file
_CRC_BYTES = 4
_WRONG_BYTES = "it has other bytes than were written"


class FileDamage(msgspec.Struct, frozen=True):
    """A damaged file or copy, and why it could not be repaired, or an empty string if it was."""

    path: Path
    error: str
    obstacle: str = ""


class _Copy(NamedTuple):
    """The content of a file's copy, and the stamp that the file had when the copy was made."""

    stamp: bytes
    data: bytes


def read_mirrored(path: Path) -> bytes:
    """Returns the content of a file, or that of its copy if the file is damaged. It writes nothing."""
    try:
        stamp, data = _read(path)
    except OSError as error:
        copy = _find_copy(path) if is_disk_error(error) else None
        if copy is None:
            raise
        return copy.data
    copy = _find_copy(path)
    if copy is None:
        return data
    # If the stamp is the same, nobody has written the file since, so any difference is damage.
    prefers_copy = copy.stamp == stamp or _is_garbage(path, data)
    return copy.data if prefers_copy else data


def write_mirrored(path: Path, data: bytes) -> None:
    """Writes a file as `write_private` does. If only its copy cannot be written, the next scrub makes up for that."""
    with _locked(path.parent) as has_mirror:
        write_private(path, data)
        if has_mirror:
            _copy_of(path).unlink(missing_ok=True)  # it may hold a secret that has been retired
            with suppress(OSError):
                _write_copy(path, data)


def remove_mirrored(path: Path) -> None:
    """Removes a file and its copy durably, if they exist."""
    with _locked(path.parent):
        _remove(_copy_of(path))
        _remove(path)


def rename_mirrored(old: Path, new: Path) -> None:
    """Renames a file durably, and replaces any file at `new`. A damaged file is repaired first."""
    with _locked(old.parent) as has_mirror:
        if has_mirror:
            _scrub(old)
        _remove(_copy_of(new))
        old.replace(new)
        sync_directory(new.parent)
        with suppress(FileNotFoundError):  # there is no copy, or the new directory has no mirror
            _copy_of(old).replace(_copy_of(new))
        _remove(_copy_of(old))


def scrub_mirrored(state: Path) -> list[FileDamage]:
    """Reads all files and copies from the medium, repairs them, and makes the copies follow deliberate changes."""
    with _locked(state) as has_mirror:
        if not has_mirror:
            return []
        for scratch in list_matching(state / MIRROR, "*.new"):
            scratch.unlink()
        names = {file.name for directory in (state, state / MIRROR) for file in directory.iterdir()}
        return [
            damage
            for name in sorted(filter(_MIRRORED.fullmatch, names))
            for damage in _scrub(state / name)
        ]


def _scrub(path: Path) -> list[FileDamage]:
    """Verifies one file and its copy on the disk, rewrites what is damaged or outdated, and returns the damage."""
    copy_path = _copy_of(path)
    errors = dict[Path, str]()
    obstacle = ""
    try:
        if not _is_own(path):
            _remove(copy_path)
            return []
        # The page cache is asked first, because it may have what the medium has lost.
        stamp = _stamp(path.stat())
        data = read_mirrored(path)
        stored, error = _read_medium(path)
        if stamp != _stamp(path.stat()):
            return []  # an operator is replacing it
        if _is_garbage(path, data):
            return [FileDamage(path, _WRONG_BYTES, "it has no intact copy")]
        copy, copy_error = _verify_copy(path)
        if copy_error:
            errors[copy_path] = copy_error
        if error or stored != data:
            errors[path] = error or _WRONG_BYTES
            write_private(path, data)
        if errors or copy != _Copy(stamp, data):
            _write_copy(path, data)
    except OSError as failure:
        obstacle = failure.strerror or str(failure)
        errors = errors or {path: "it has no verified copy"}
    return [FileDamage(damaged, text, obstacle) for damaged, text in errors.items()]


def _verify_copy(path: Path) -> tuple[_Copy | None, str]:
    """Reads the copy of a file from the medium. Returns it, or None and its damage. A missing copy is no damage."""
    if not may_exist(_copy_of(path)):
        return None, ""
    packed, error = _read_medium(_copy_of(path))
    copy = _unpack(packed, path)
    if copy is None:
        return None, error or _WRONG_BYTES
    return copy, ""


def _is_own(path: Path) -> bool:
    """Returns whether a path is a regular file on the disk of its directory, and so is to have a copy.

    An operator may keep a secret off this disk by a link or a mount, and a copy would defeat that.
    """
    status = find_status(path, follow_symlinks=False)
    if status is None:
        return False
    return stat.S_ISREG(status.st_mode) and status.st_dev == path.parent.stat().st_dev


def _is_garbage(path: Path, data: bytes) -> bool:
    """Returns whether nobody can have meant to write these bytes. A mistyped key is not garbage."""
    try:
        if path.name == _BINARY:
            return not isinstance(_MESSAGE_PACK.decode(data), dict)
        return _CONTROL_CHARACTER.search(data.decode()) is not None
    except ValueError, TypeError, RecursionError, msgspec.DecodeError:
        return True


def _copy_of(path: Path) -> Path:
    return path.parent / MIRROR / path.name


def _find_copy(path: Path) -> _Copy | None:
    """Returns the copy of a file, or None if it is missing or damaged, or if the file is not to have one."""
    with suppress(OSError):
        return _unpack(_copy_of(path).read_bytes(), path) if _is_own(path) else None
    return None


def _write_copy(path: Path, data: bytes) -> None:
    """Writes the copy of a file that holds `data`, together with the file's stamp and a checksum."""
    status = path.stat()
    # After this, even a write within the same tick of the kernel's clock gives the file another mtime.
    with suppress(OSError):  # not every file system lets its users set times
        os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns - 1))
    stamp, present = _read(path)
    if present != data:
        return  # an operator has just replaced the file, and this copy would undo that
    body = stamp + data
    copy = _copy_of(path)
    write_private(copy, _checksum(body, path) + body)
    give_to_owner_of(copy.parent.stat(), copy)  # as in `sudo storectl cluster backup`


def _unpack(packed: bytes, path: Path) -> _Copy | None:
    """Decodes the copy of a file, or returns None if the copy is damaged."""
    body = packed[_CRC_BYTES:]
    if packed[:_CRC_BYTES] != _checksum(body, path):
        return None
    return _Copy(body[: _STAMP.size], body[_STAMP.size :])


def _checksum(body: bytes, path: Path) -> bytes:
    """Returns the CRC of a copy and of its file's name, so that a misdirected write is detected.

    Only the name up to its first dot counts, because a rotation renames the rest.
    """
    return crc32c.crc32c(path.name.partition(".")[0].encode() + body).to_bytes(_CRC_BYTES, "little")


def _stamp(status: os.stat_result) -> bytes:
    """Returns a file's inode number and mtime, which change whenever someone writes or replaces it."""
    return _STAMP.pack(status.st_ino, status.st_mtime_ns)


def _read(path: Path) -> tuple[bytes, bytes]:
    """Returns the stamp and the content of a file."""
    with path.open("rb") as file:
        data = file.read()
        return _stamp(os.fstat(file.fileno())), data


def _read_medium(path: Path) -> tuple[bytes, str]:
    """Reads a file past the page cache. Returns its bytes and "", or no bytes and the error of the disk."""
    try:
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            return file.read(), ""
    except OSError as error:
        if not is_disk_error(error):
            raise
        return b"", str(error.strerror)


def _remove(path: Path) -> None:
    if exists(path):
        path.unlink()
        sync_directory(path.parent)


@contextmanager
def _locked(state: Path) -> Iterator[bool]:
    """Keeps a repair from undoing a change by another thread or process. Yields whether there is a mirror."""
    if not exists(state / MIRROR):
        yield False
        return
    fd = os.open(state / MIRROR, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)
        yield True
    finally:
        os.close(fd)
