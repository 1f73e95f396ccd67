"""Fingerprints of a volume, which show whether MinIO has written to it. They are stored, so they must not change.

A fingerprint changes with any version, tag, lock, setting, identity or gap, but not if MinIO merely runs, or with a
bucket that has neither keys nor settings.
"""

import hashlib

import msgspec

from cli.migrate.report import MigrationReport
from cli.minio.volume_reader.base import Volume, VolumeKey
from cli.minio.volume_reader.buckets import read_volume_bucket
from cli.minio.volume_reader.identities import read_identities
from cli.minio.volume_reader.versions import VolumeVersion

_encode = msgspec.json.Encoder(order="sorted").encode


def fingerprint_volume(volume: Volume, report: MigrationReport, *, has_keys: bool = True) -> str:
    """Reads the identities, the settings and the keys, and reports their gaps. It blocks. Raises ConfigError."""
    digest = hashlib.sha256(_encode([read_identities(volume, report)]))
    for name in volume.bucket_names():
        bucket = read_volume_bucket(volume, name)
        if bucket.settings or bucket.quota_bytes:
            digest.update(_encode((name, bucket.settings, bucket.quota_bytes)))
        for found in bucket.walk() if has_keys else ():
            digest.update(_encode_key(found))
            for finding in found.findings:
                report.add(finding)
    return digest.hexdigest()


def extend_fingerprint(fingerprint: str, found: VolumeKey) -> str:
    """Returns a fingerprint that also covers the next key. Unlike the state of a hash function, it can be stored."""
    if not found.history:
        return fingerprint
    return hashlib.sha256(fingerprint.encode() + _encode_key(found)).hexdigest()


def _encode_key(found: VolumeKey) -> bytes:
    items: list[tuple[object, ...]] = []
    for version in found.versions:
        # Without an ETag it is a plain file, whose content type is a guess that depends on the system.
        attributes = (
            version.content.attributes
            if isinstance(version, VolumeVersion) and version.etag
            else version.size or None
        )
        items.append((version.version_id, version.mtime_ms, version.etag, attributes))
    items += [(gap.version_id, found.unreadable_ns) for gap in found.findings if gap.is_loss]
    return b"".join(_encode((found.bucket, found.key, *item)) for item in items)
