"""Counts what the removal of MinIO's files would move and what it would lose, and verifies the copies that exist."""

from functools import partial

from cli.migrate.report import MigrationReport
from cli.migrate.volume.base import VolumeKey
from cli.migrate.volume.versions import UnreadableVersion
from cli.minio.volume_import.activity import require_stopped
from cli.minio.volume_import.changes import count_external, find_changes
from cli.minio.volume_import.removal.api import RemovalSurvey
from cli.minio.volume_import.removal.stored_key import StoredKey
from cli.minio.volume_import.run import ImportRun
from cli.minio.volume_import.state import ImportPhase
from cluster.base.errors import CorruptError, UnavailableError
from cluster.base.supervision import run_for_each

_KEYS_AT_ONCE = 16
_GONE = "The store does not have this version. It has been deleted, replaced or expired since the import."


async def survey_removal(run: ImportRun, survey: RemovalSurvey, activity: frozenset[int]) -> None:
    """Fills a new survey. `activity` is from before its start. Raises ClusterError."""
    state, report, originals = run.state, MigrationReport(), run.originals
    if state.phase is not ImportPhase.MOVING:
        survey.accepted_gaps, survey.is_changed = state.accepted_gaps, state.has_ignored_changes
        if not (survey.is_changed or activity <= state.activity):
            survey.is_changed = await find_changes(run) is not None
    walk = originals.walk_all()
    while batch := await originals.take(walk):
        await run_for_each(batch, partial(_survey_key, run, survey, report), _KEYS_AT_ONCE)
    if not state.is_copied and await count_external(run, MigrationReport()) > survey.external:
        survey.stranded = await count_external(run, report, only_stranded=True)
        survey.missing += survey.stranded
    await originals.run(partial(require_stopped, originals.paths, activity))
    survey.findings = list(report.groups.values())


async def _survey_key(
    run: ImportRun, survey: RemovalSurvey, report: MigrationReport, found: VolumeKey
) -> None:
    key = await StoredKey.read(run, found)
    # The findings about unreadable versions are replaced by those about the ones that the store still lacks.
    reasons = {
        version.reason for version in found.history if isinstance(version, UnreadableVersion)
    }
    found.findings = [finding for finding in found.findings if finding.reason not in reasons]
    for original, stored in key.pairs:
        if stored is None and isinstance(original, UnreadableVersion):
            found.report(original.reason, original.version_id)
    gaps = sum(finding.is_loss for finding in found.findings)
    survey.gaps, survey.missing = survey.gaps + gaps, survey.missing + gaps
    for original, stored in key.pairs:
        if stored is None:
            if not isinstance(original, UnreadableVersion):
                survey.missing += 1
                found.report(_GONE, original.version_id, is_loss=False)
        elif stored.external is not None:
            survey.external += 1
            survey.external_bytes += stored.size
        elif not stored.delete_marker:
            try:
                if decay := await key.compare(original, stored):
                    note = f"The copy can be read, but its original cannot. {decay}"
                    found.report(note, original.version_id, is_loss=False)
                survey.equal += 1
                survey.equal_bytes += stored.size
            except (CorruptError, UnavailableError) as error:
                survey.damaged += 1
                found.report(f"The copy cannot be verified: {error}.", original.version_id)
    for finding in found.findings:
        report.add(finding)
