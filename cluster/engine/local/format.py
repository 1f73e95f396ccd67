"""Reads and writes format.json, which identifies a drive and is stored in three copies."""

import enum
import errno
import json
import os
import stat
from contextlib import suppress
from functools import partial

import crc32c
import msgspec

from cluster.base.errors import ConfigError
from cluster.base.ids import ClusterId, DriveId, NodeId
from cluster.base.presence import exists
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.kinds.lookup import find_drive_kind
from cluster.engine.os_errors import is_shortage
from cluster.state.locations import DriveLocation, DriveUrl

_VERSION = 1
_FORK_VERSION = 2  # adds `ancestors`, and keeps out the releases that would ignore them
COPIES = ("format.json", "format.json.1", "format.json.2")
# Entries that file systems and NAS appliances put on an empty volume. They are neither read nor changed.
SYSTEM_ENTRIES = frozenset(
    {
        "lost+found",  # ext4, XFS
        ".zfs",  # ZFS, TrueNAS
        ".snapshot",
        "~snapshot",  # NetApp, Isilon
        ".snapshots",  # Snapper, IBM Storage Scale
        ".snap",  # CephFS, UFS
        ".ckpt",
        ".etc",  # Dell Unity
        "@eaDir",
        "#snapshot",
        "#recycle",  # Synology
        "@Recently-Snapshot",
        "@Recycle",
        ".@__thumb",  # QNAP
        ".trashcan",  # GlusterFS
        "aquota.user",
        "aquota.group",  # disk quotas
        "System Volume Information",
        "$RECYCLE.BIN",  # Windows shares
    }
)
# An interrupted first start may have left the temporary files.
_IGNORED = SYSTEM_ENTRIES | {f"{name}.new" for name in COPIES}


class NodeDrive(msgspec.Struct, frozen=True, kw_only=True):
    """An entry in the node's drive list, which is stored on every drive of the node."""

    drive: DriveId
    path: str
    position: int


class Format(msgspec.Struct, frozen=True, kw_only=True):
    """The content of format.json."""

    cluster: ClusterId
    node: NodeId
    drive: DriveId
    code: str  # "4+2"
    forming: bool
    members: tuple[NodeDrive, ...]
    revision: int = 0  # revision of `members`; lower on a drive that missed a change to the list
    ancestors: tuple[ClusterId, ...] = ()  # see Layout
    faulty: tuple[DriveId, ...] = ()  # only version 2.0 writes it; see cluster.standing.conversion

    @property
    def me(self) -> NodeDrive:
        """The entry of this drive."""
        return next(member for member in self.members if member.drive == self.drive)


class FormatError(Exception):
    """No copy of format.json is readable."""


class DirectoryContent(enum.Enum):
    """The kind of content found in a directory."""

    ABSENT = "absent"
    EMPTY = "empty"
    FOREIGN = "foreign"
    DAMAGED = "damaged"
    FORMATTED = "formatted"
    UNNAMED = "unnamed"  # the directory is not configured, so it was not inspected
    UNREACHABLE = "unreachable"  # the server of a URL does not answer
    REFUSED = "refused"  # the server of a URL cannot be used until an operator acts


class FoundDirectory(msgspec.Struct, frozen=True, kw_only=True):
    """The result of inspecting one configured directory."""

    path: DriveLocation
    content: DirectoryContent
    format: Format | None = None
    detail: str = ""
    has_io_error: bool = False  # DAMAGED because of EIO rather than bad content


def encode_format(form: Format) -> bytes:
    """Encodes a format as JSON, with a CRC32C over the inner document."""
    inner = {
        "version": _VERSION,
        "cluster": form.cluster.hex(),
        "node": form.node,
        "drive": form.drive.hex(),
        "code": form.code,
        "forming": form.forming,
        "revision": form.revision,
        "drives": [
            {
                "drive": member.drive.hex(),
                "path": member.path,
                "set": 0,  # reserved
                "position": member.position,
                "faulty": "",  # reserved
            }
            for member in form.members
        ],
    }
    if form.ancestors:
        inner["version"] = _FORK_VERSION
        inner["ancestors"] = [ancestor.hex() for ancestor in form.ancestors]
    text = json.dumps(inner, sort_keys=True)
    return json.dumps({"crc32c": f"{crc32c.crc32c(text.encode()):08x}", "format": text}).encode()


def decode_format(data: bytes) -> Format:
    """Decodes and verifies the output of `encode_format`. Raises FormatError."""
    try:
        outer = json.loads(data)
        text = outer["format"]
        if f"{crc32c.crc32c(text.encode()):08x}" != outer["crc32c"]:
            raise FormatError("checksum mismatch")
        inner = json.loads(text)
        if inner["version"] not in {_VERSION, _FORK_VERSION}:
            raise FormatError(f"version {inner['version']} is not one that this program knows")
        form = Format(
            cluster=ClusterId(bytes.fromhex(inner["cluster"])),
            node=NodeId(inner["node"]),
            drive=DriveId(bytes.fromhex(inner["drive"])),
            code=inner["code"],
            forming=inner["forming"],
            revision=inner["revision"],
            ancestors=tuple(
                ClusterId(bytes.fromhex(ancestor)) for ancestor in inner.get("ancestors", ())
            ),
            members=tuple(
                NodeDrive(
                    drive=DriveId(bytes.fromhex(member_fields["drive"])),
                    path=member_fields["path"],
                    position=member_fields["position"],
                )
                for member_fields in inner["drives"]
            ),
            faulty=tuple(
                DriveId(bytes.fromhex(member_fields["drive"]))
                for member_fields in inner["drives"]
                if member_fields["faulty"]
            ),
        )
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise FormatError(str(error)) from error
    if form.drive not in {member.drive for member in form.members}:
        raise FormatError("the drive is not among the drives that it names")
    return form


def inspect_directory(path: DriveLocation) -> FoundDirectory:
    """Determines what a directory contains, without modifying it.

    Raises OSError if the directory cannot be read, or if the process is out of file descriptors or memory.
    """
    if isinstance(path, DriveUrl):
        return _inspect_url(path)
    try:
        mode = path.stat().st_mode
    except FileNotFoundError, NotADirectoryError:
        return FoundDirectory(path=path, content=DirectoryContent.ABSENT, detail="does not exist")
    if not stat.S_ISDIR(mode):
        return FoundDirectory(
            path=path, content=DirectoryContent.FOREIGN, detail="is not a directory"
        )
    copies = [path / name for name in COPIES]
    problems = []
    io_errors = []
    for copy in copies:
        try:
            return FoundDirectory(
                path=path,
                content=DirectoryContent.FORMATTED,
                format=decode_format(copy.read_bytes()),
            )
        except FileNotFoundError:
            continue
        except (FormatError, OSError) as error:
            if isinstance(error, OSError) and is_shortage(error):
                raise
            problems.append(f"{copy.name}: {error}")
            if isinstance(error, OSError) and error.errno == errno.EIO:
                io_errors.append(error)
    if io_errors:
        return describe_unreadable(path, io_errors[0])
    if problems:
        return FoundDirectory(
            path=path, content=DirectoryContent.DAMAGED, detail="; ".join(problems)
        )
    foreign = sorted(entry.name for entry in path.iterdir() if entry.name not in _IGNORED)
    if foreign:
        return FoundDirectory(
            path=path, content=DirectoryContent.FOREIGN, detail=f"holds {foreign[0]!r}"
        )
    return FoundDirectory(path=path, content=DirectoryContent.EMPTY)


def _inspect_url(url: DriveUrl) -> FoundDirectory:
    """Like `inspect_directory`, for a drive on a server. Errors become part of the result."""
    result = partial(FoundDirectory, path=url)
    try:
        document = find_drive_kind(url).read_format(url)
        if document is None:
            return result(content=DirectoryContent.EMPTY)
        return result(content=DirectoryContent.FORMATTED, format=decode_format(document))
    except FormatError as error:
        return result(content=DirectoryContent.DAMAGED, detail=f"has a bad format: {error}")
    except ConfigError as error:
        return result(content=DirectoryContent.REFUSED, detail=f"cannot be used: {error}")
    except OSError as error:
        return result(content=DirectoryContent.UNREACHABLE, detail=f"does not answer: {error}")


def describe_unreadable(path: DriveLocation, error: OSError) -> FoundDirectory:
    """Returns the result for a directory that could not be inspected."""
    return FoundDirectory(
        path=path,
        content=DirectoryContent.DAMAGED,
        detail=f"cannot be read ({error.strerror})",
        has_io_error=error.errno == errno.EIO,
    )


def write_format(root: DriveLocation, form: Format, files: FileOps) -> None:
    """Replaces the three copies one at a time, so that a power failure leaves at least two intact.

    Raises OSError.
    """
    data = encode_format(form)
    if isinstance(root, DriveUrl):
        try:
            find_drive_kind(root).write_format(root, form.drive, data)
        except ConfigError as error:
            raise OSError(f"{root} cannot be used: {error}") from error
        return
    is_new = not any(exists(root / name) for name in COPIES)
    for name in COPIES:
        scratch = root / f"{name}.new"
        scratch.unlink(missing_ok=True)
        fd = files.create(scratch)
        try:
            if is_new:
                _try_later_operations(fd)
            files.append(fd, 0, [data])
            files.sync_file(fd)
        finally:
            files.close(fd)
        scratch.replace(root / name)
        files.sync_directory(root)


def _try_later_operations(fd: int) -> None:
    """Raises OSError now if the file system lacks what a drive would otherwise miss only when it holds data."""
    os.ftruncate(fd, 0)
    os.utime(fd)
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_NORMAL)
    os.fstatvfs(fd)


def repair_format_copies(root: DriveLocation, files: FileOps) -> None:
    """Rewrites all copies of format.json if one of them is missing or damaged. Only a directory has copies."""
    if isinstance(root, DriveUrl):
        return
    form = inspect_directory(root).format
    if form is None:
        return
    data = encode_format(form)
    with suppress(OSError):
        if all((root / name).read_bytes() == data for name in COPIES):
            return
    write_format(root, form, files)
