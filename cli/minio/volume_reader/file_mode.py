"""Finds the objects of the file-system mode, which MinIO used for a single drive until 2022."""

import os
from contextlib import suppress

import msgspec

from cli.minio.volume_reader.base import Volume, VolumeKey
from cli.minio.volume_reader.data import PlainData
from cli.minio.volume_reader.files import (
    FileKind,
    TreeEntry,
    empty_directory_time_ns,
    open_regular,
    read_regular,
)
from cli.minio.volume_reader.gaps import GapError, as_gap
from cli.minio.volume_reader.versions import UnreadableVersion, VolumeVersion, describe_stored
from ext.minio.content_types import content_type_of
from ext.minio.launch.volumes import MINIO_DIRECTORY


class _Part(msgspec.Struct, frozen=True):
    size: int = 0


class _Sidecar(msgspec.Struct, frozen=True):
    """The file fs.json. A file that was put into a bucket by hand has none."""

    meta: dict[str, str] | None = None
    parts: list[_Part] | None = None


_SIDECAR = msgspec.json.Decoder(_Sidecar)


class FileVolume(Volume):
    """A volume on which each object is a plain file. An empty directory is a key that ends with a slash."""

    def find(self, bucket: str, key: str) -> VolumeKey:
        """Returns at most one version."""
        volume_key = VolumeKey(bucket, key)
        try:
            with as_gap(), suppress(FileNotFoundError, NotADirectoryError):
                if version := self._version(f"{bucket}/{key}"):
                    volume_key.add(version)
        except GapError as error:
            volume_key.add(UnreadableVersion(version_id="", mtime_ms=0, reason=str(error)))
        return volume_key

    def read_own(self, path: str) -> bytes | None:
        """Returns a file as it is."""
        return read_regular(self.drives[0], f"{MINIO_DIRECTORY}/{path}")

    def _interpret(self, bucket: str, entry: TreeEntry) -> VolumeKey:
        if entry.kind is FileKind.DIRECTORY:
            return VolumeKey(bucket, entry.path)
        return self.find(bucket, entry.path)

    def _version(self, path: str) -> VolumeVersion | None:
        """Returns the only version of the file or empty directory at `path`, or None if there is none."""
        [drive] = self.drives
        if path.endswith("/"):
            time_ns = empty_directory_time_ns(drive, path[:-1])
            data = PlainData(drive, path, ())
            return None if time_ns is None else describe_stored("null", time_ns, {}, data)
        if (file := open_regular(drive, path)) is None:
            return None
        with file:
            status = os.fstat(file.fileno())
        sidecar = _SIDECAR.decode(self.read_own(f"buckets/{path}/fs.json") or b"{}")
        guessed = {"content-type": content_type_of(path)}
        metadata = {name.lower(): text.encode() for name, text in (sidecar.meta or guessed).items()}
        sizes = [part.size for part in sidecar.parts or ()]
        if sum(sizes) != status.st_size or min(sizes, default=-1) < 0:
            sizes = [status.st_size]
        return describe_stored("null", status.st_mtime_ns, metadata, PlainData(drive, path, sizes))
