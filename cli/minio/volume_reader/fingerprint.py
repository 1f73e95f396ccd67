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
        if not has_keys:
            continue
        for volume_key in bucket.walk():
            digest.update(_encode_key(volume_key))
            for finding in volume_key.findings:
                report.add(finding)
    return digest.hexdigest()


def extend_fingerprint(fingerprint: str, volume_key: VolumeKey) -> str:
    """Returns a fingerprint that also covers the next key. Unlike the state of a hash function, it can be stored."""
    if not volume_key.history:
        return fingerprint
    return hashlib.sha256(fingerprint.encode() + _encode_key(volume_key)).hexdigest()


def _encode_key(volume_key: VolumeKey) -> bytes:
    rows: list[tuple[object, ...]] = []
    for version in volume_key.versions:
        # Without an ETag it is a plain file, whose content type is a guess that depends on the system.
        attributes = (
            version.content.attributes
            if isinstance(version, VolumeVersion) and version.etag
            else version.size or None
        )
        rows.append((version.version_id, version.mtime_ms, version.etag, attributes))
    rows += [
        (gap.version_id, volume_key.unreadable_ns) for gap in volume_key.findings if gap.is_loss
    ]
    return b"".join(_encode((volume_key.bucket, volume_key.key, *row)) for row in rows)
