"""Counts what the removal of MinIO's files would move, lose and need, and verifies the copies that exist."""

from collections.abc import Sequence
from functools import partial

from cli.migrate.report import MigrationReport
from cli.minio.volume_import.activity import require_stopped
from cli.minio.volume_import.changes import count_external, find_changes
from cli.minio.volume_import.removal.api import RemovalSurvey
from cli.minio.volume_import.removal.matching import VersionPair
from cli.minio.volume_import.removal.space import MoveSpace
from cli.minio.volume_import.removal.stored_key import StoredKey
from cli.minio.volume_import.removal.unlinking import stat_files
from cli.minio.volume_import.run import ImportRun
from cli.minio.volume_reader.base import VolumeKey
from cli.minio.volume_reader.versions import UnreadableVersion
from cluster.base.errors import CorruptError, UnavailableError
from cluster.base.supervision import run_for_each
from cluster.objects.import_state import ImportPhase

_KEYS_AT_ONCE = 16
_GONE = (
    "The store does not have this version. It has been deleted, replaced or expired since the import, or its files "
    "were absent then."
)
_UNVERIFIED = (
    "MinIO's file cannot be read here, and the data in the store does not yield the size and the ETag that MinIO has "
    "recorded. That is normal for an encrypted version. To compare them, start MinIO on a copy of the volume, and "
    "download the version from both."
)


async def survey_removal(
    run: ImportRun, survey: RemovalSurvey, activity: frozenset[int]
) -> MoveSpace:
    """Fills a new survey, and returns the space that the move needs. Raises ClusterError.

    `activity` is from before its start.
    """
    state = run.state
    report = MigrationReport()
    originals = run.originals
    if state.phase is not ImportPhase.MOVING:
        survey.accepted_gaps = state.accepted_gaps
        survey.is_changed = state.has_ignored_changes
        if not (survey.is_changed or activity <= state.activity):
            survey.is_changed = await find_changes(run) is not None
    statuses = await run.node.core.drive_statuses()
    layout = run.node.layout
    space = await originals.run(partial(MoveSpace, statuses, layout.k, layout.m, run.space_policy))
    pairs: dict[tuple[str, str], Sequence[VersionPair]] = {}

    async def survey_key(volume_key: VolumeKey) -> None:
        pairs[volume_key.bucket, volume_key.key] = await _survey_key(
            run, survey, report, volume_key
        )

    def count_space(batch: Sequence[VolumeKey]) -> None:
        for volume_key in batch:
            files = stat_files(originals.volume, volume_key)
            space.add_key(volume_key.key, pairs.get((volume_key.bucket, volume_key.key), ()), files)

    walk = originals.walk_all()
    while batch := await originals.take(walk):
        await run_for_each(batch, survey_key, _KEYS_AT_ONCE)
        await originals.run(
            partial(count_space, [volume_key for volume_key in batch if volume_key.history])
        )
        pairs.clear()
    if not state.is_copied and await count_external(run, MigrationReport()) > survey.external:
        survey.stranded = await count_external(run, report, only_stranded=True)
        survey.missing += survey.stranded
    await originals.run(partial(require_stopped, originals.paths, activity))
    survey.findings = list(report.groups.values())
    if state.phase is not ImportPhase.MOVING:
        survey.refusal = await explain_refused_removal(run, space)
    return space


async def explain_refused_removal(run: ImportRun, space: MoveSpace) -> str:
    """Returns why the move must not begin now, with the way out, or "". Raises ClusterError and OSError."""
    if absence := await run.describe_absent_disk():
        return f"{absence}. Nothing was removed"
    shortage = await run.originals.run(space.describe_shortage)
    if not shortage:
        return ""
    return (
        f"the move needs {shortage}. Nothing was removed, and MinIO can still be started. Free that much or enlarge "
        "the volume, or delete objects through S3, whose files the move removes first. A large version needs space for "
        "a second copy, so it may be enough to download and delete the largest, and to upload it after the move"
    )


async def _survey_key(
    run: ImportRun, survey: RemovalSurvey, report: MigrationReport, volume_key: VolumeKey
) -> Sequence[VersionPair]:
    """Counts each version of a key in the survey, reports its findings, and returns the pairs of its versions."""
    key = await StoredKey.read(run, volume_key)
    # The findings about unreadable versions are replaced by those about the ones that the store still lacks.
    reasons = {
        version.reason for version in volume_key.history if isinstance(version, UnreadableVersion)
    }
    volume_key.findings = [
        finding for finding in volume_key.findings if finding.reason not in reasons
    ]
    for original, stored in key.pairs:
        if stored is None and isinstance(original, UnreadableVersion):
            volume_key.report(original.reason, original.version_id)
    gaps = sum(finding.is_loss for finding in volume_key.findings)
    survey.gaps += gaps
    survey.missing += gaps
    for original, stored in key.pairs:
        if stored is None:
            if not isinstance(original, UnreadableVersion):
                survey.missing += 1
                volume_key.report(_GONE, original.version_id, is_loss=False)
        elif stored.external is not None:
            survey.external += 1
            survey.external_bytes += stored.size
        elif not stored.delete_marker:
            try:
                if await key.verify(original, stored):
                    survey.equal += 1
                    survey.equal_bytes += stored.size
                else:
                    survey.unverified += 1
                    survey.missing += 1
                    volume_key.report(_UNVERIFIED, original.version_id)
            except (CorruptError, UnavailableError) as error:
                survey.damaged += 1
                volume_key.report(f"The copy cannot be verified: {error}.", original.version_id)
    for finding in volume_key.findings:
        report.add(finding)
    return key.pairs
