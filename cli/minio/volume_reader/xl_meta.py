"""Parses the file xl.meta, in which one drive records all versions of one key."""

import io
import re
import uuid
from collections.abc import Mapping
from contextlib import suppress
from typing import Annotated, BinaryIO

import attrs
import msgspec
import xxhash

from cli.minio.volume_reader.files import MAX_METADATA_FILE_BYTES
from cli.minio.volume_reader.gaps import GAP_FORMAT, GAP_TOO_LARGE, GapError, as_gap

_MAGIC = b"XL2 "
_VERSION = b"\1\0\3\0"
_NEWEST_ENCODING = 3
_PURGE_STATUS = re.compile(b"PENDING|FAILED|COMPLETE")
_MAX_NAME_BYTES = 36  # of inline data, which is named by its version id
_MAX_ENTRY_BYTES = 2 << 20  # about twice what a version with 10,000 parts takes
# Estimates of the memory for the Python objects of a version, of an item of its metadata, and of one of its parts.
_VERSION_BYTES = 600
_ITEM_BYTES = 150
_PART_BYTES = 80
# How many bytes of a number or of a length follow these type bytes of MessagePack.
_WIDTHS = {
    0xC4: 1,
    0xC5: 2,
    0xC6: 4,
    0xCC: 1,
    0xCD: 2,
    0xCE: 4,
    0xD0: 1,
    0xD1: 2,
    0xD2: 4,
    0xD9: 1,
    0xDA: 2,
    0xDB: 4,
    0xDE: 2,
    0xDF: 4,
}
_Id = Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
_Natural = Annotated[int, msgspec.Meta(ge=0)]
_OfParts = Annotated[tuple[_Natural, ...], msgspec.Meta(max_length=10_000)]
_Shard = Annotated[int, msgspec.Meta(ge=1, le=32)]


class _Marker(msgspec.Struct, frozen=True, kw_only=True):
    id: _Id = msgspec.field(name="ID")
    mtime_ns: _Natural = msgspec.field(name="MTime")
    system: dict[str, bytes | None] | None = msgspec.field(name="MetaSys", default=None)


class _Object(_Marker, frozen=True, kw_only=True):
    directory: _Id = msgspec.field(name="DDir")
    coding: int = msgspec.field(name="EcAlgo")
    hashing: int = msgspec.field(name="CSumAlgo")
    data_shards: _Shard = msgspec.field(name="EcM")
    # The field EcIndex also names this drive's shard, but is wrong after an object was copied onto itself.
    distribution: Annotated[tuple[_Shard, ...], msgspec.Meta(max_length=32)] = msgspec.field(
        name="EcDist"
    )
    block_bytes: Annotated[int, msgspec.Meta(ge=1 << 16, le=10 << 20)] = msgspec.field(
        name="EcBSize"
    )
    part_numbers: _OfParts = msgspec.field(name="PartNums")
    part_sizes: _OfParts = msgspec.field(name="PartSizes")
    size: int = msgspec.field(name="Size")
    # These strings are the bytes of HTTP headers, which need not be UTF-8.
    user: dict[str, msgspec.Raw] | None = msgspec.field(name="MetaUsr", default=None)


class _Entry(msgspec.Struct, frozen=True):
    stored: _Object | None = msgspec.field(name="V2Obj", default=None)
    marker: _Marker | None = msgspec.field(name="DelObj", default=None)


_ENTRY = msgspec.msgpack.Decoder(_Entry)


class XlLayout(msgspec.Struct, frozen=True):
    """How the data of a version is divided, which is the same on all drives."""

    directory: str
    shard_numbers: tuple[int, ...]  # from 0, for each position in the set
    data_shards: int
    block_bytes: int
    part_numbers: tuple[int, ...]
    part_sizes: tuple[int, ...]


@attrs.frozen
class XlVersion:
    """A version as one drive records it.

    Attributes:
        metadata: That of the client and that of MinIO, with names in lower case.
        layout: None for a delete marker.
        inline_at: The offset of the drive's shard in xl.meta, if it is there.
    """

    version_id: str
    mtime_ns: int
    metadata: Mapping[str, bytes]
    layout: XlLayout | None = None
    inline_at: int | None = None


def parse_xl_meta(file: BinaryIO, memory_bytes: int) -> list[XlVersion]:
    """Verifies the checksum, and returns the versions, oldest first. Inline data is skipped.

    Raises GapError, also if the result would take more than about `memory_bytes`.
    """
    with as_gap():
        limit = min(file.seek(0, io.SEEK_END), MAX_METADATA_FILE_BYTES)
        file.seek(0)
        _require(file.read(4) == _MAGIC)
        if file.read(4) != _VERSION:
            raise GapError(GAP_FORMAT)
        table = _string(file, limit)
        _require(_number(file) == xxhash.xxh64_intdigest(table) & 0xFFFFFFFF)
        entries = io.BytesIO(table)
        header_encoding = _number(entries)
        entry_encoding = _number(entries)
        if max(header_encoding, entry_encoding) > _NEWEST_ENCODING:
            raise GapError(GAP_FORMAT)
        inline = _inline_offsets(file, memory_bytes // _VERSION_BYTES)
        versions = []
        for _ in range(_number(entries)):
            _string(entries)  # a summary of the entry
            entry = _string(entries)
            if len(entry) > _MAX_ENTRY_BYTES:
                raise GapError(GAP_TOO_LARGE)
            versions.append(_version_of(_ENTRY.decode(entry), inline))
            memory_bytes -= len(entry) + _estimate_overhead(versions[-1])
            if memory_bytes < 0:
                raise GapError(GAP_TOO_LARGE)
    return [version for version in versions[::-1] if not _is_deleted(version.metadata)]


def _estimate_overhead(version: XlVersion) -> int:
    parts = len(version.layout.part_sizes) if version.layout else 0
    return _VERSION_BYTES + len(version.metadata) * _ITEM_BYTES + parts * _PART_BYTES


def _is_deleted(metadata: Mapping[str, bytes]) -> bool:
    """Returns whether an entry is only a reminder to delete a version from a tier or from a replica."""
    purge = _PURGE_STATUS.search(metadata.get("x-minio-internal-purgestatus", b""))
    return purge is not None or "x-minio-internal-free-version" in metadata


def _version_of(entry: _Entry, inline: Mapping[bytes, int]) -> XlVersion:
    stored = entry.stored or entry.marker
    if stored is None:
        raise GapError(GAP_FORMAT)
    version_id = str(uuid.UUID(bytes=stored.id)) if any(stored.id) else "null"
    system = {name.lower(): value or b"" for name, value in (stored.system or {}).items()}
    if not isinstance(stored, _Object):
        return XlVersion(version_id, stored.mtime_ns, system)
    if (stored.coding, stored.hashing) != (1, 1):
        raise GapError(GAP_FORMAT)
    numbers = stored.part_numbers
    sizes = stored.part_sizes
    _require(len(numbers) == len(sizes) and sum(sizes) == stored.size)
    # If a name has two spellings, the one in lower case was set later.
    user = {
        name.lower(): _string(io.BytesIO(raw)) for name, raw in sorted((stored.user or {}).items())
    }
    directory = str(uuid.UUID(bytes=stored.directory))
    shards = tuple(number - 1 for number in stored.distribution)
    _require(sorted(shards) == [*range(len(shards))])
    layout = XlLayout(directory, shards, stored.data_shards, stored.block_bytes, numbers, sizes)
    inline_at = inline.get(version_id.encode()) if len(sizes) == 1 else None
    return XlVersion(version_id, stored.mtime_ns, user | system, layout, inline_at)


def _inline_offsets(file: BinaryIO, limit: int) -> dict[bytes, int]:
    """Returns the offsets of at most `limit` inline shards, by version id.

    It stops at any damage, which then affects only the data of the remaining versions.
    """
    offsets: dict[bytes, int] = {}
    with suppress(ValueError):
        _require(file.read(1) == b"\1")
        for _ in range(min(_number(file), limit)):
            name = _string(file, _MAX_NAME_BYTES)
            size = _number(file)
            offsets[name] = file.tell()
            file.seek(size, io.SEEK_CUR)
    return offsets


def _number(file: BinaryIO) -> int:
    """Reads a natural number of MessagePack, or the length of a string or map. msgspec reads only whole values."""
    [kind] = file.read(1)
    if kind < 0x80:  # a small number is its own type byte
        return kind
    if kind < 0xC0:  # the type byte includes a short length
        return kind & 0x1F
    _require(kind in _WIDTHS)
    return int.from_bytes(file.read(_WIDTHS[kind]))


def _string(file: BinaryIO, limit: int = MAX_METADATA_FILE_BYTES) -> bytes:
    size = _number(file)
    _require(size <= limit)
    data = file.read(size)
    _require(len(data) == size)
    return data


def _require(condition: bool, /) -> None:
    if not condition:
        raise ValueError("the file is malformed")
