"""Turns the metadata that MinIO has stored for a version into what S3 would show of it. Pure."""

import base64
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from urllib.parse import parse_qsl

import attrs

from cli.minio.volume_reader import gaps
from cli.minio.volume_reader.data import PlainData, StripedData
from ext.remotes.attributes import VersionAttributes, lock_of_response
from ext.remotes.listing import ListedVersion
from s3.objects.lock import Lock, date_text

_INTERNAL = "x-minio-internal-"
_HEADER_NAME = re.compile(r"[a-z0-9!#$%&'*+.^_`|~-]+")
_CONTROL = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")
_MAX_HEADER_BYTES = 32 << 10
# The flags before a client's checksum: those of the algorithms, with the size of each, and those of its type.
_ALGORITHMS = {
    2: ("sha256", 32),
    4: ("sha1", 20),
    8: ("crc32", 4),
    16: ("crc32c", 4),
    256: ("crc64nvme", 8),
}
_OF_PARTS = 64
_OF_FULL_OBJECT = 256 | 512


@attrs.frozen(eq=False)
class VersionContent:
    """What a version has besides what a listing shows."""

    attributes: VersionAttributes
    data: PlainData | StripedData


class VolumeVersion(ListedVersion, frozen=True, kw_only=True):
    """A version that is not a delete marker. Its content can be read without parsing the key's metadata again."""

    content: VersionContent


class UnreadableVersion(ListedVersion, frozen=True, kw_only=True):
    """A version whose data cannot be read. Without an id, it stands for all versions of a key.

    Its ETag is the one that MinIO has stored, which for an encrypted version says nothing about the data.
    """

    reason: str
    attributes: VersionAttributes | None = None


def describe_gap_version(
    version_id: str, mtime_ns: int, reason: str, metadata: Mapping[str, bytes], size: int
) -> UnreadableVersion:
    """Returns what is known of a version for which `describe_stored` has failed. `size` is that of its stored data."""
    attributes = None
    actual = metadata.get(f"{_INTERNAL}actual-size", b"")
    shown = {name: value for name, value in metadata.items() if not name.startswith(_INTERNAL)}
    of_lock = {
        name: value for name, value in shown.items() if name.startswith("x-amz-object-lock-")
    }
    # The lock must be kept even if other metadata is malformed.
    for kept in of_lock, shown:
        with suppress(gaps.GapError):
            empty = describe_stored(version_id, mtime_ns, kept, PlainData(Path(), "", ()))
            attributes = empty.content.attributes
    return UnreadableVersion(
        version_id=version_id,
        mtime_ms=mtime_ns // 10**6,
        size=int(actual) if actual.isdigit() and len(actual) < 16 else size,
        etag=metadata.get("etag", b"").decode("latin-1"),
        reason=reason,
        attributes=attributes,
    )


def describe_stored(
    version_id: str, mtime_ns: int, metadata: Mapping[str, bytes], data: PlainData | StripedData
) -> VolumeVersion:
    """Returns a version, given its metadata with names in lower case. Raises GapError."""
    _require_plain(metadata)
    texts = {
        name: _CONTROL.sub(b" ", value).strip().decode("latin-1")
        for name, value in metadata.items()
        if _HEADER_NAME.fullmatch(name) and not name.startswith(_INTERNAL)
    }
    if sum(len(name) + len(text) for name, text in texts.items()) > _MAX_HEADER_BYTES:
        raise gaps.GapError(gaps.GAP_METADATA)
    etag = texts.get("etag", "")
    size = sum(data.part_sizes)
    headers = VersionAttributes(texts, {}, Lock()).metadata | {"content-length": str(size)}
    if storage_class := texts.get("x-amz-storage-class"):
        headers["x-amz-storage-class"] = storage_class
    headers |= {name: text for name, text in texts.items() if name.startswith("x-minio-meta-")}
    headers |= _checksum(metadata.get(f"{_INTERNAL}crc", b""), etag)
    with gaps.as_gap():
        tags = dict(parse_qsl(metadata.get("x-amz-tagging", b"").decode(), keep_blank_values=True))
        lock = lock_of_response({name: text.upper() for name, text in texts.items()})
        for time_ms in lock.until_ms, mtime_ns // 10**6:
            date_text(time_ms)  # fails if no request can express it
    if lock.mode not in {"", "GOVERNANCE", "COMPLIANCE"}:
        raise gaps.GapError(gaps.GAP_METADATA)
    content = VersionContent(VersionAttributes(headers, tags, lock), data)
    return VolumeVersion(
        version_id=version_id, mtime_ms=mtime_ns // 10**6, etag=etag, size=size, content=content
    )


def _require_plain(metadata: Mapping[str, bytes]) -> None:
    """Raises GapError if MinIO has encrypted, compressed or tiered the data."""
    if f"{_INTERNAL}server-side-encryption-sealed-key" in metadata:
        raise gaps.GapError(gaps.GAP_CUSTOMER_KEY)
    if any(name.startswith(_INTERNAL) and "encrypt" in name for name in metadata):
        raise gaps.GapError(gaps.GAP_ENCRYPTED)
    if f"{_INTERNAL}compression" in metadata:
        raise gaps.GapError(gaps.GAP_COMPRESSED)
    if metadata.get(f"{_INTERNAL}transition-status") == b"complete":
        raise gaps.GapError(gaps.GAP_TIERED)


def _checksum(stored: bytes, etag: str) -> dict[str, str]:
    """Returns the header for the checksum that a client has sent, which follows its flags in a varint."""
    if len(stored) < 2:
        return {}
    if stored[0] < 0x80:
        flags = stored[0]
        checksum = stored[1:]
    else:
        flags = (stored[0] & 0x7F) | (stored[1] << 7)
        checksum = stored[2:]
    _, dash, parts = etag.partition("-")
    is_composite = flags & _OF_PARTS and not flags & _OF_FULL_OBJECT
    if is_composite and not dash:  # MinIO leaves it on a copy that no longer has these parts
        return {}
    suffix = f"-{parts}" if is_composite else ""
    return {
        f"x-amz-checksum-{name}": base64.b64encode(checksum[:size]).decode() + suffix
        for flag, (name, size) in _ALGORITHMS.items()
        if flags & flag
    }
