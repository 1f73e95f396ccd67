"""Imports all keys that no request has touched, in their order, so that one position says where to resume."""

from collections.abc import Sequence
from functools import partial, reduce
from itertools import groupby

import msgspec

from cli.migrate.attributes import describe_dropped
from cli.migrate.report import Finding, MigrationReport
from cli.minio.volume_import.events import (
    REPORT_FILE,
    MinioImported,
    append_to_report,
    describe_findings,
)
from cli.minio.volume_import.keys import BucketImport
from cli.minio.volume_import.originals import position_behind
from cli.minio.volume_import.run import ImportRun
from cli.minio.volume_reader.base import VolumeKey
from cli.minio.volume_reader.fingerprint import extend_fingerprint
from cli.minio.volume_reader.versions import VolumeVersion
from cluster.objects.import_state import ImportPhase, WalkPosition
from cluster.objects.spill.registers import finish_move


async def sweep_keys(run: ImportRun) -> None:
    """Continues the sweep to its end, and enters the next phase. Raises ClusterError."""
    report = MigrationReport()
    first_volume = run.originals.paths[0]
    async for batch in run.walk(run.state.position):
        for name, keys in groupby(batch, lambda volume_key: volume_key.bucket):
            await _import_keys(run, name, list(keys))
        findings = [finding for volume_key in batch for finding in _list_findings(volume_key)]
        if findings:
            lines = msgspec.json.Encoder().encode_lines(findings)
            await run.originals.run(partial(append_to_report, first_volume, lines))
        for finding in findings:
            report.add(finding)
        state = run.state
        versions = [version for volume_key in batch for version in volume_key.versions]
        await run.advance(
            position=position_behind(batch, state.position),
            fingerprint=reduce(extend_fingerprint, batch, state.fingerprint),
            keys=state.keys + sum(bool(volume_key.history) for volume_key in batch),
            versions=state.versions + len(versions),
            data_bytes=state.data_bytes + sum(version.size for version in versions),
            gaps=state.gaps + sum(finding.is_loss for finding in findings),
        )
    state = run.state
    _, free_bytes = await run.measure_space()
    # Nothing rebuilds MinIO's shards after the loss of a drive. The copy must leave the clients some space, though.
    has_several_drives = len(run.originals.paths) > 1 or run.node.layout.m > 0
    will_copy = has_several_drives and state.data_bytes < free_bytes * 3 // 4
    await run.save(
        phase=ImportPhase.COPYING if will_copy else ImportPhase.RESTING, position=WalkPosition()
    )
    await run.publish_stage()
    for event in describe_findings(report):
        run.emit(event)
    gaps = state.gaps + state.accepted_gaps
    run.emit(
        MinioImported(
            len(state.buckets),
            state.versions,
            state.data_bytes,
            gaps,
            str(first_volume / REPORT_FILE),
        )
    )


def _list_findings(volume_key: VolumeKey) -> list[Finding]:
    for version in volume_key.versions:
        if isinstance(version, VolumeVersion):
            for note in describe_dropped(version.content.attributes.headers):
                volume_key.report(note, version.version_id, is_loss=False)
    return volume_key.findings


async def _import_keys(run: ImportRun, name: str, batch: Sequence[VolumeKey]) -> None:
    bucket = await run.find_bucket(name)
    if bucket is not None and bucket.bucket_id == run.state.buckets.get(name):
        keys = BucketImport(run.node.store.context, run.originals, bucket)
        for key, record in (await keys.import_batch(batch)).items():
            if record.spilled is not None:
                await finish_move(run.node.registers, keys.locate(key))
