"""Finds out whether MinIO has changed its data since the import began. The two histories are never merged."""

from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from cli.migrate.catch_up import note_held
from cli.migrate.report import Finding, MigrationReport
from cli.minio.volume_import.activity import LOST_VOLUME
from cli.minio.volume_import.description import describe_import
from cli.minio.volume_import.reading import STRANDED
from cli.minio.volume_import.run import ImportRun
from cli.minio.volume_import.state import ImportPhase
from cli.minio.volume_reader.base import VolumeKey
from cli.minio.volume_reader.fingerprint import extend_fingerprint, fingerprint_volume
from cluster.base.errors import CorruptError
from cluster.objects.listing import list_versions
from cluster.objects.model import NULL, VersionPosition, version_text
from cluster.register.eras import ANY_EPOCH
from cluster.register.keys import MAX_OBJECT_KEY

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


async def note_replaced_keys(run: ImportRun) -> None:
    """Notes the store's keys that MinIO has overwritten since the import. Raises ClusterError and OSError.

    Without versioning, a deletion leaves no trace. A catch-up would take such a key for a new one, and bring it back.
    This reads all metadata of the volumes, and must end before clients are served.
    """
    core = run.node.core
    originals = run.originals
    imported = await describe_import(core, originals, core.runtime.wall_ms())
    if imported is None:
        return
    walk = originals.walk_all()
    while batch := await originals.take(walk):
        held = [
            (volume_key.bucket, volume_key.key, version)
            for volume_key in batch
            for version in volume_key.history
            if version.mtime_ms > imported.imported_ms
            and (version.version_id or NULL) == NULL
            and await _has_key(run, volume_key)
        ]
        if held:
            await core.runtime.offload(partial(note_held, imported.homes, held))


async def _has_key(run: ImportRun, volume_key: VolumeKey) -> bool:
    """Imports the key if the sweep has yet to reach it, as the request of a client would."""
    bucket = await run.find_bucket(volume_key.bucket)
    key = volume_key.key.encode()
    if bucket is None or len(key) > MAX_OBJECT_KEY:
        return False
    try:
        return bool(await run.node.store.versions_of(bucket, key, None, 1))
    except CorruptError:  # it has a record, which a client can delete
        return True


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
