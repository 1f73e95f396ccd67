"""Finds out whether MinIO has changed its data since the import began. The two histories are never merged."""

from typing import NamedTuple

from msgspec.structs import replace

from cli.migrate.report import Finding, MigrationReport
from cli.migrate.volume.fingerprint import extend_fingerprint, fingerprint_volume
from cli.minio.volume_import.activity import LOST_VOLUME
from cli.minio.volume_import.reading import STRANDED
from cli.minio.volume_import.run import ImportRun
from cli.minio.volume_import.state import ImportPhase
from cluster.objects.listing import list_versions
from cluster.objects.model import VersionPosition, version_text
from cluster.register.eras import ANY_EPOCH

_SHOWN_DIGITS = 12
_PAGE_VERSIONS = 500


class VolumeChanges(NamedTuple):
    """`consent` is the value of `import.ignored_changes` that accepts them, and `fingerprint` the one to store then."""

    consent: str
    fingerprint: str


async def find_changes(run: ImportRun) -> VolumeChanges | None:
    """Reads all metadata of the volumes, and returns None if it is what was imported. Raises ClusterError."""
    state, originals = run.state, run.originals
    volume = await originals.run(lambda: originals.volume)
    if not volume.drives:
        return VolumeChanges(LOST_VOLUME, LOST_VOLUME)
    whole = swept = await originals.run(
        lambda: fingerprint_volume(volume, MigrationReport(), has_keys=run.record is not None)
    )
    newest_ms, walk = 0, originals.walk_all()
    while run.record is None and (batch := await originals.take(walk)):
        for found in batch:
            whole = extend_fingerprint(whole, found)
            if found.history and state.has_swept(found.bucket, found.key):
                swept = whole
            else:
                newest_ms = max([newest_ms, *(version.mtime_ms for version in found.history)])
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
    for bucket in await run.node.store.list_buckets():
        start: VersionPosition | None = VersionPosition(b"")
        while start is not None:
            # Unlike a listing of the store, this imports nothing.
            page = await list_versions(
                run.node.store.context, replace(bucket, epoch=ANY_EPOCH), prefix=b"", delimiter=b"", start=start,
                limit=_PAGE_VERSIONS,
            )  # fmt: skip
            for entry in page.entries:
                version = entry.version
                if version is None or version.external is None or version.is_gap:
                    continue
                if not (only_stranded and await run.data.find(bucket.name, entry.key, version)):
                    count, key, version_id = (
                        count + 1,
                        entry.key.decode(),
                        version_text(version.version_id),
                    )
                    report.add(
                        Finding(
                            is_loss=True,
                            reason=STRANDED,
                            bucket=bucket.name,
                            key=key,
                            version_id=version_id,
                        )
                    )
            start = page.resume
    return count
