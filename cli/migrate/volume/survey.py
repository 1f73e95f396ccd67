"""Measures a volume by its metadata, before anything is copied."""

import hashlib

import msgspec

from cli.migrate.report import MigrationReport
from cli.migrate.volume.base import Volume
from cli.migrate.volume.buckets import read_volume_bucket
from cli.migrate.volume.identities import read_identities
from cli.migrate.volume.versions import VolumeVersion

_ENCODER = msgspec.json.Encoder(order="sorted")


class VolumeSurvey(msgspec.Struct):
    """The size of what can be read.

    Attributes:
        versions: Includes the delete markers.
        fingerprint: Changes with any version, tag, lock, setting, identity or gap, but not if MinIO merely runs,
            or with a bucket that has neither keys nor settings. It is stored, so its computation must not change.
    """

    buckets: int = 0
    keys: int = 0
    versions: int = 0
    data_bytes: int = 0
    fingerprint: str = ""


def survey_volume(volume: Volume, report: MigrationReport) -> VolumeSurvey:
    """Reads the metadata of all keys, and reports the gaps that it shows. It blocks. Raises ConfigError."""
    survey, digest = VolumeSurvey(), hashlib.sha256()

    def include(*values: object) -> None:
        digest.update(_ENCODER.encode(values))

    include(read_identities(volume, report))
    for name in volume.bucket_names():
        bucket = read_volume_bucket(volume, name)
        if bucket.settings or bucket.quota_bytes:
            include(name, bucket.settings, bucket.quota_bytes)
        survey.buckets += 1
        for found in bucket.walk():
            survey.keys += bool(found.versions)
            for one in found.versions:
                # Without an ETag it is a plain file, whose content type is a guess that depends on the system.
                attributes = (
                    one.content.attributes
                    if isinstance(one, VolumeVersion) and one.etag
                    else one.size or None
                )
                include(name, found.key, one.version_id, one.mtime_ms, one.etag, attributes)
                survey.versions += 1
                survey.data_bytes += one.size
            for finding in found.findings:
                report.add(finding)
                if finding.is_loss:
                    include(name, found.key, finding.version_id, found.unreadable_ns)
    survey.fingerprint = digest.hexdigest()
    return survey
