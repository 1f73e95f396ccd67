"""Reads the ZIP file that `mc admin cluster iam export` writes."""

import zipfile
import zlib
from datetime import datetime
from pathlib import Path
from typing import Any

import msgspec

from cluster.base.errors import ConfigError

_DIRECTORY = "iam-assets/"
_MAX_FILE_BYTES = 256 << 20
_ENTRY_SIGNATURE = b"PK\x01\x02"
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


def read_iam_export(path: Path) -> IamExport:
    """Reads a file. Raises ConfigError."""
    files = {}
    try:
        size = path.stat().st_size
        with zipfile.ZipFile(path) as archive:
            for member in archive.infolist():
                name = member.filename.removeprefix(_DIRECTORY).removesuffix(".json")
                if member.file_size > _MAX_FILE_BYTES:
                    raise ConfigError(f"{path}: {member.filename} is too large")
                _check_entry(archive, member, size)
                if name in IamExport.__struct_fields__:
                    files[name] = _read_member(archive, member) or {}
        _require_all(files)
        return msgspec.convert(files, IamExport)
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
    archive.open(member).close()  # compares the name with that in the member's own header


def _read_member(archive: zipfile.ZipFile, member: zipfile.ZipInfo) -> object:
    try:
        with archive.open(member) as file:
            content = file.read(member.file_size)  # without a size, it inflates up to 2 GiB
        return msgspec.json.decode(content)
    except msgspec.DecodeError as error:
        raise zipfile.BadZipFile(f"{member.filename} is not JSON: {error}") from error
    except EOFError as error:  # it has no message
        raise zipfile.BadZipFile(f"{member.filename} is cut off") from error
