"""Reads a salvaged object as a client would get it, and describes it for the manifest. Blocking."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

from cluster.base.errors import CorruptError, SealedError
from cluster.base.ids import data_id_hlc
from cluster.objects.model import version_text
from cluster.offline.store import OfflineObject, UnlistedData
from s3.encryption.digests import DigestCipher
from s3.encryption.segments import CUSTOMER, DamagedError, decrypt, list_segments, unwrap
from s3.objects.encrypted import find_regions
from s3.objects.etags import ETagCodec
from s3.objects.metadata import STANDARD, decode, decrypt_checksum, size_of

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def read_plaintext(
    offline: OfflineObject, secrets: Mapping[bytes, bytes]
) -> Iterator[bytes | memoryview]:
    """Yields the decrypted bytes of an object. `secrets` maps the ids of the key-encryption keys to their secrets.

    Raises SealedError if the object's key is missing, and CorruptError, possibly only after the last byte.
    """
    encryption = decode(offline.version.attributes).encryption
    if not encryption.algorithm:
        yield from offline.read()
        return
    if encryption.algorithm == CUSTOMER:
        raise SealedError(
            "it is encrypted with a customer-provided key (SSE-C), which is not stored"
        )
    if encryption.key_encryption_key not in secrets:
        raise SealedError(
            "it is encrypted, and its key was not found: pass the cluster's backup to --backup, or a state directory "
            "to --state, and include the drives that hold the cluster's configuration"
        )
    stored = offline.read()
    pending = bytearray()
    try:
        key = unwrap(secrets[encryption.key_encryption_key], encryption.wrapped, encryption.bound)
        parts = offline.parts() if offline.version.upload_id is not None else None
        for region in find_regions(key, encryption.size, parts):
            for segment in list_segments(region, 0, region.size):
                while len(pending) < segment.stored and (more := next(stored, None)) is not None:
                    pending += more
                yield decrypt(segment, bytes(pending[: segment.stored]))
                del pending[: segment.stored]
    except DamagedError as error:
        raise CorruptError(str(error)) from error


def describe_object(stored: OfflineObject, secrets: Mapping[bytes, bytes]) -> dict[str, Any]:
    """Returns the manifest entry of a version (docs/formats/salvage.md). See `read_plaintext` for `secrets`."""
    version = stored.version
    entry: dict[str, Any] = {
        "bucket": stored.bucket,
        "key": stored.key.decode(errors="surrogateescape"),
        "version_id": version_text(version.version_id),
        "is_latest": stored.is_latest,
        "last_modified": _format_time(version.mtime_ms),
    }
    if version.delete_marker:
        return entry | {"delete_marker": True}
    meta = decode(version.attributes)
    lock = meta.lock
    encryption = meta.encryption
    secret = secrets.get(encryption.key_encryption_key, b"")
    key = b""
    if secret:
        with suppress(DamagedError):  # read_plaintext reports it
            key = unwrap(secret, encryption.wrapped, encryption.bound)
    meta = decrypt_checksum(meta, DigestCipher([key]))
    codec = ETagCodec(stored.bucket, DigestCipher([secret]))
    optional = {
        "headers": meta.headers,
        "metadata": {
            name: value.decode(errors="surrogateescape") for name, value in meta.user.items()
        },
        "tags": meta.tags,
        "owner": meta.owner_id,
        "acl": meta.acl,
        "checksum": meta.checksum_value
        and {"algorithm": meta.checksum, "type": meta.checksum_type, "value": meta.checksum_value},
        "retention": lock.mode and {"mode": lock.mode, "until": _format_time(lock.until_ms)},
        "legal_hold": lock.hold,
        "encryption": "SSE-C" if encryption.algorithm == CUSTOMER else encryption.algorithm,
        "encryption_key": encryption.master,
        "tier_copy": stored.copy_name,
    }
    return {
        **entry,
        "size": size_of(version),
        "etag": codec.for_client(stored.key, version.etag),
        "content_type": meta.content_type,
        "storage_class": meta.storage_class or STANDARD,
        **{name: value for name, value in optional.items() if value},
    }


def describe_unlisted(unlisted: UnlistedData) -> dict[str, Any]:
    """Returns the manifest entry of data whose record is lost."""
    return {
        "bucket": unlisted.bucket,
        "key": unlisted.key.decode(errors="surrogateescape"),
        "version_id": unlisted.data_id.hex(),
        "is_latest": False,
        "last_modified": _format_time(data_id_hlc(unlisted.data_id)),
        "unlisted": True,
    }


def _format_time(ms: int) -> str:
    last = datetime.max.replace(tzinfo=UTC) - _EPOCH
    return (_EPOCH + min(timedelta(milliseconds=ms), last)).isoformat(timespec="milliseconds")
