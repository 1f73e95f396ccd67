"""Translates the versions of a key on a volume into those of a record. Pure."""

from collections.abc import Callable, Sequence
from uuid import UUID

from msgspec.structs import replace

from cli.minio.volume_reader.base import VolumeKey
from cli.minio.volume_reader.gaps import GAP_TOO_LARGE
from cli.minio.volume_reader.versions import UnreadableVersion, VolumeVersion
from cluster.base.clock import Ballot
from cluster.base.ids import UploadId
from cluster.objects.model import NULL, version_text
from cluster.register.mutations import MAX_RECORD_BYTES
from cluster.register.records import External, Version
from ext.remotes.attributes import VersionAttributes
from ext.remotes.listing import ListedVersion
from s3.bodies.decoding import MAX_PUT_BYTES
from s3.objects.metadata import DEFAULT_CONTENT_TYPE, STANDARD, STORAGE_CLASSES, ObjectMeta, encode
from s3.protocol.checksums import ALGORITHMS, COMPOSITE, FULL_OBJECT
from s3.protocol.messages import decode_header

_GAP_ETAG = "unreadable"
_PLAIN_FILE_ETAG = "0" * 32 + "-1"  # for a file that was put into a bucket by hand
_USER_PREFIX = "x-amz-meta-"
# What a version and a part take in a register, once the data has been moved.
_VERSION_BYTES = 150
_PART_BYTES = 120


def limit_history(volume_key: VolumeKey) -> VolumeKey:
    """Reports and leaves out the oldest versions of a key, as far as they do not fit into one register."""
    if len(volume_key.history) <= 1:
        return volume_key
    size = 0
    for count, original in enumerate(reversed(volume_key.history)):
        size += _VERSION_BYTES
        if isinstance(original, VolumeVersion):
            size += len(_encode_attributes(original.content.attributes))
            size += _PART_BYTES * len(original.content.data.part_sizes)
        elif isinstance(original, UnreadableVersion):
            size += len(original.reason) + len(_encode_attributes(original.attributes))
        if size > MAX_RECORD_BYTES:
            for lost in volume_key.history[:-count]:
                volume_key.report(GAP_TOO_LARGE, lost.version_id)
            del volume_key.history[:-count]
            break
    return volume_key


def make_versions(
    history: Sequence[ListedVersion], tick: Callable[[], Ballot]
) -> tuple[Version, ...]:
    """Returns the versions for a key's `history`, newest first. `tick` provides their ballots."""
    versions = []
    latest_ms = 0
    for position, original in enumerate(history, 1):
        latest_ms = max(latest_ms, original.mtime_ms)
        versions.append(_make_version(original, Ballot(latest_ms, 0, position).pack(), tick()))
    versions.reverse()
    return tuple(versions)


def is_original_of(original: ListedVersion, version: Version) -> bool:
    """Returns whether a version has the id and the content of one on the volume. A copy of a file has another time."""
    return (
        isinstance(original, VolumeVersion)
        and (original.size, _etag_of(original)) == (version.size, version.etag)
        and original.version_id == version_text(version.version_id)
    )


def _make_version(original: ListedVersion, order: bytes, ballot: Ballot) -> Version:
    """Returns the version of a record for one on the volume. `order` is its sort key among the key's versions."""
    is_null = original.version_id == NULL
    foreign_id = UUID(original.version_id).bytes if original.version_id and not is_null else b""
    version = Version(
        version_id=None if is_null else order + foreign_id,
        null_order=order if is_null else b"",
        delete_marker=original.is_marker,
        version_ballot=ballot,
        op_hlc=0,
        size=original.size,
        etag="",
        attributes=b"",
        mtime_ms=max(original.mtime_ms, 0),
        is_imported=True,
    )
    if isinstance(original, UnreadableVersion):
        return replace(
            version,
            size=original.size or 1,  # a client might not even ask for the data of an empty object
            etag=_GAP_ETAG,
            attributes=_encode_attributes(original.attributes),
            external=External(gap=original.reason),
        )
    if isinstance(original, VolumeVersion):
        sizes = _choose_parts(original)
        return replace(
            version,
            etag=_etag_of(original),
            attributes=_encode_attributes(original.content.attributes),
            upload_id=UploadId(ballot.pack()) if sizes else None,
            external=External(sizes) if original.size or sizes else None,
        )
    return version


def _etag_of(original: ListedVersion) -> str:
    return original.etag if original.keeps_etag else _PLAIN_FILE_ETAG


def _choose_parts(original: VolumeVersion) -> tuple[int, ...]:
    """Returns the sizes of the parts, or none for a plain PUT. MinIO allows larger bodies than this store does."""
    sizes = original.content.data.part_sizes
    total = original.size
    if original.etag.endswith(f"-{len(sizes)}") and max(sizes, default=0) <= MAX_PUT_BYTES:
        return tuple(sizes)
    if total <= MAX_PUT_BYTES:
        return ()
    return tuple(min(MAX_PUT_BYTES, total - start) for start in range(0, total, MAX_PUT_BYTES))


def _encode_attributes(attributes: VersionAttributes | None) -> bytes:
    """Keeps all that MinIO has accepted, also beyond the limits that a PUT has here."""
    if attributes is None:
        return b""
    user = {}
    headers = {}
    for name, text in attributes.metadata.items():
        if name.startswith(_USER_PREFIX):
            user[name.removeprefix(_USER_PREFIX)] = text.encode("latin-1")
        else:
            headers[name] = decode_header(text.encode("latin-1"))
    storage_class = attributes.headers.get("x-amz-storage-class", STANDARD)
    meta = ObjectMeta(
        content_type=headers.pop("content-type", DEFAULT_CONTENT_TYPE),
        headers=headers,
        user=user,
        storage_class=storage_class if storage_class in STORAGE_CLASSES - {STANDARD} else "",
        tags=dict(attributes.tags),
        lock=attributes.lock,
    )
    for name, algorithm in ALGORITHMS.items():
        if value := attributes.headers.get(algorithm.header.decode()):
            kind = COMPOSITE if "-" in value else FULL_OBJECT
            meta = replace(meta, checksum=name, checksum_type=kind, checksum_value=value)
    return encode(meta)
