"""Finds out whether MinIO has changed its data since the import began. The two histories are never merged."""

from typing import NamedTuple

from msgspec.structs import replace

from cli.migrate.report import Finding, MigrationReport
from cli.minio.volume_import.activity import LOST_VOLUME
from cli.minio.volume_import.reading import STRANDED
from cli.minio.volume_import.run import ImportRun
from cli.minio.volume_reader.fingerprint import extend_fingerprint, fingerprint_volume
from cluster.objects.import_state import ImportPhase
from cluster.objects.listing import list_versions
from cluster.objects.model import VersionPosition, version_text
from cluster.register.eras import ANY_EPOCH

_SHOWN_DIGITS = 12
_PAGE_VERSIONS = 500


class VolumeChanges(NamedTuple):
    """The changes that MinIO has made since the import.

    Attributes:
        consent: The value of `import.ignored_changes` by which the operator accepts exactly these changes.
        fingerprint: The fingerprint to store once they are accepted.
    """

    consent: str
    fingerprint: str


async def find_changes(run: ImportRun) -> VolumeChanges | None:
    """Reads all metadata of the volumes, and returns None if it is what was imported. Raises ClusterError."""
    state = run.state
    originals = run.originals
    volume = await originals.run(lambda: originals.volume)
    if not volume.drives:
        return VolumeChanges(LOST_VOLUME, LOST_VOLUME)
    # `whole` covers all keys, and `swept` only those that the sweep has passed.
    whole = await originals.run(
        lambda: fingerprint_volume(volume, MigrationReport(), has_keys=run.record is not None)
    )
    swept = whole
    newest_ms = 0
    walk = originals.walk_all()
    while run.record is None and (batch := await originals.take(walk)):
        for volume_key in batch:
            whole = extend_fingerprint(whole, volume_key)
            if volume_key.history and state.has_swept(volume_key.bucket, volume_key.key):
                swept = whole
            else:
                newest_ms = max([newest_ms, *(version.mtime_ms for version in volume_key.history)])
    # Ahead of the sweep, requests have imported keys that the stored fingerprint does not cover.
    is_changed = swept != state.fingerprint or newest_ms > state.checked_ms
    if not is_changed and state.phase is ImportPhase.SWEEPING:
        is_changed = bool(await count_external(run, MigrationReport(), only_stranded=True))
    return VolumeChanges(whole[:_SHOWN_DIGITS], swept) if is_changed else None


async def count_external(
    run: ImportRun, report: MigrationReport, *, only_stranded: bool = False
) -> int:
    """Counts the versions that refer to MinIO's files, or only those that are *stranded* because these lack their data.

    It reports them as stranded. Raises ClusterError.
    """
    count = 0
    async for bucket in run.node.store.iterate_buckets():
        start: VersionPosition | None = VersionPosition(b"")
        while start is not None:
            # Unlike a listing of the store, this imports nothing.
            page = await list_versions(
                run.node.store.context,
                replace(bucket, epoch=ANY_EPOCH),
                prefix=b"",
                delimiter=b"",
                start=start,
                limit=_PAGE_VERSIONS,
            )
            for entry in page.entries:
                version = entry.version
                if version is None or version.external is None or version.is_gap:
                    continue
                if only_stranded and await run.data.find(bucket.name, entry.key, version):
                    continue
                count += 1
                finding = Finding(
                    is_loss=True,
                    reason=STRANDED,
                    bucket=bucket.name,
                    key=entry.key.decode(),
                    version_id=version_text(version.version_id),
                )
                report.add(finding)
            start = page.resume
    return count
