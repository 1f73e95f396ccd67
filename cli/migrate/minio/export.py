"""Reads the ZIP file that `mc admin cluster iam export` writes."""

import zipfile
import zlib
from datetime import datetime
from pathlib import Path
from typing import Any

import msgspec

from cluster.base.errors import ConfigError

_DIRECTORY = "iam-assets/"
_MAX_MIB = 256  # of all files together
_ENTRY_SIGNATURE = b"PK\x01\x02"
_ENCRYPTED = 1  # a flag of an entry
_METHODS = {zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED}
_OPTIONAL_FILE = "stsgroup_mappings"  # only older versions of MinIO write it


class _Exported(msgspec.Struct, frozen=True, rename="camel"):
    pass


class ExportedUser(_Exported, frozen=True):
    """A user, whose name is its access key."""

    secret_key: str
    status: str


class ExportedGroup(_Exported, frozen=True):
    """A group."""

    status: str
    members: list[str] | None = None


class ExportedKey(_Exported, frozen=True):
    """A service account."""

    parent: str
    secret_key: str
    status: str
    claims: dict[str, Any] | None = None
    session_policy: dict[str, Any] | None = None
    expiration: datetime | None = None
    name: str = ""
    description: str = ""


class ExportedMapping(_Exported, frozen=True):
    """The policies of a user or a group."""

    policy: str

    @property
    def names(self) -> list[str]:
        """The names of the policies."""
        return [name.strip() for name in self.policy.split(",") if name.strip()]


class IamExport(msgspec.Struct, frozen=True):
    """The files of an export, each of which maps names to entries."""

    policies: dict[str, Any]
    users: dict[str, ExportedUser] = {}
    groups: dict[str, ExportedGroup] = {}
    svcaccts: dict[str, ExportedKey] = {}
    user_mappings: dict[str, ExportedMapping] = {}
    group_mappings: dict[str, ExportedMapping] = {}
    stsuser_mappings: dict[str, ExportedMapping] = {}
    stsgroup_mappings: dict[str, ExportedMapping] = {}


_FIELDS = {f"{_DIRECTORY}{field.name}.json": field for field in msgspec.structs.fields(IamExport)}


def read_iam_export(path: Path) -> IamExport:
    """Reads a file. Raises ConfigError."""
    try:
        with zipfile.ZipFile(path) as archive:
            if sum(member.file_size for member in archive.infolist()) > _MAX_MIB << 20:
                raise ConfigError(
                    f"{path} unpacks to more than {_MAX_MIB} MiB. Check that it is the file of "
                    "`mc admin cluster iam export`, and remove unused service accounts before the export"
                )
            files = _read_members(archive, path.stat().st_size)
        _require_all(files)
        return IamExport(**files)
    except (
        OSError,
        RuntimeError,
        ValueError,
        zipfile.BadZipFile,
        zlib.error,
        msgspec.MsgspecError,
    ) as error:
        raise ConfigError(
            f"{path} is not a whole file of `mc admin cluster iam export`: {error}. "
            "Export it again, and do not repair or repack it"
        ) from error


def _read_members(archive: zipfile.ZipFile, size: int) -> dict[str, Any]:
    """Returns the fields of IamExport that the archive has. Raises BadZipFile if it has one twice."""
    files: dict[str, Any] = {}
    for member in archive.infolist():
        _check_entry(archive, member, size)
        if field := _FIELDS.get(member.filename):
            if field.name in files:
                raise zipfile.BadZipFile(f"it has {member.filename} twice")
            files[field.name] = _read_member(archive, member, field.type) or {}
        elif _DIRECTORY + member.filename in _FIELDS:
            raise zipfile.BadZipFile(f"{member.filename} is not in {_DIRECTORY}")
    return files


def _require_all(files: dict[str, Any]) -> None:
    """Raises BadZipFile if a file is missing, which may have held a Deny. MinIO writes empty files too."""
    for name in IamExport.__struct_fields__:
        if name not in files and name != _OPTIONAL_FILE:
            raise zipfile.BadZipFile(f"its top level lacks {_DIRECTORY}{name}.json")


def _check_entry(archive: zipfile.ZipFile, member: zipfile.ZipInfo, size: int) -> None:
    """Raises BadZipFile for a damaged entry of the central directory, which has no checksum."""
    if member.compress_size > size:  # zipfile would allocate that much
        raise zipfile.BadZipFile(f"{member.filename} is cut off")
    if member.compress_type not in _METHODS:
        raise zipfile.BadZipFile(f"{member.filename} has a compression other than Deflate")
    if member.comment or _ENTRY_SIGNATURE in member.extra:  # a wrong length swallows later entries
        raise zipfile.BadZipFile(f"the entry of {member.filename} has a comment, or is damaged")
    if member.flag_bits & _ENCRYPTED:
        raise zipfile.BadZipFile(f"{member.filename} is encrypted")
    archive.open(member).close()  # compares the name with that in the member's own header


def _read_member(archive: zipfile.ZipFile, member: zipfile.ZipInfo, kind: Any) -> object:
    try:
        with archive.open(member) as file:
            content = file.read(member.file_size)  # without a size, it inflates up to 2 GiB
        return msgspec.json.decode(content, type=kind | None)
    except (msgspec.ValidationError, RecursionError) as error:
        raise zipfile.BadZipFile(f"{member.filename} has another structure: {error}") from error
    except msgspec.DecodeError as error:
        raise zipfile.BadZipFile(f"{member.filename} is not JSON: {error}") from error
    except EOFError as error:  # it has no message
        raise zipfile.BadZipFile(f"{member.filename} is cut off") from error
