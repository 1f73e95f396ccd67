"""Implements `node remove-minio-files`: asks the operator, and follows the work of the node. Everything here blocks."""

import os
import sys
import time
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path

from cli.client import call_node, send_request
from cli.commands.options import confirm
from cli.migrate.output import print_findings
from cli.migrate.report import FindingGroup, MigrationReport
from cli.minio.volume_import.activity import may_have_files
from cli.minio.volume_import.removal import api
from cli.output.console import paragraph
from cli.output.text import format_size, plural, print_line
from cluster.admin.api.base import AdminError
from cluster.base.errors import ConfigError
from cluster.base.presence import exists
from cluster.objects.import_state import ImportPhase
from ext.minio.launch.volumes import MINIO_DIRECTORY

_POLL_SECONDS = 0.25
_POLLS_PER_LINE = 40


def remove_minio_files(
    volumes: Sequence[Path],
    state: Path,
    accepted_missing: int,
    *,
    accepts_loss: bool,
    is_dry_run: bool,
    yes: bool,
) -> None:
    """Has the node survey the volumes, asks for consent, and waits until MinIO's files are removed.

    A removal that was confirmed earlier is only followed. Raises ConfigError if the removal is refused, and OSError if
    it has stalled or has missed a volume.
    """
    if not _is_importing(volumes, state):
        paragraph("These directories hold no files of MinIO's.")
        return
    status = call_node(state, api.GetMinioImport())
    is_stalled = status.phase is ImportPhase.MOVING and status.problem
    if status.phase < ImportPhase.MOVING or is_stalled:
        call_node(state, api.SurveyMinioFiles())
        survey = _follow(state, lambda status: not status.is_surveying).survey
        if survey is None:
            raise OSError("the node has gone on without the survey: run the command again")
        _judge(survey, accepts_loss=accepts_loss)
        if is_dry_run:
            paragraph("Nothing was removed.")
            return
        if survey.missing > accepted_missing:
            _confirm_missing(survey.missing, can_ask=not yes)
        paragraph(
            "MinIO's files will be removed, and with them the way back to MinIO. A file copy that overlaps the move "
            "is incomplete: let a running backup end first, and start none until the move has ended."
        )
        confirm(yes=yes)
        call_node(state, api.RemoveMinioFiles(survey.begun_ms))
    elif is_dry_run and status.phase < ImportPhase.ENDED:
        paragraph(f"The removal was confirmed earlier: {status.progress}.")
        return
    _follow(state, lambda status: status.phase is ImportPhase.ENDED)
    if left := next((path for path in volumes if exists(path / MINIO_DIRECTORY)), None):
        raise OSError(
            f"the move has ended, but {left} still has MinIO's files, because it was absent or copied meanwhile. Once "
            f"all objects can be read, delete {MINIO_DIRECTORY} and the directories of the buckets there"
        )
    paragraph("MinIO's files are removed.")


def _is_importing(volumes: Sequence[Path], state: Path) -> bool:
    """Returns False if there is neither an import nor a file of MinIO's, and otherwise True.

    Raises ConfigError if the node imports other volumes, or none although these have files.
    """
    try:
        own = send_request(state, api.GetMinioImport()).volumes
    except (AdminError, OSError) as error:
        if not (isinstance(error, AdminError) and error.status == 404):
            return True  # the next request explains it
        if not may_have_files(volumes):
            return False
        own = []
    if {*map(os.path.realpath, volumes)} != {*map(os.path.realpath, own)}:
        raise ConfigError(
            f"the node at {state} imports {', '.join(own) or 'no volume of MinIO'}: name exactly the directories of "
            "its `storectl server`"
        )
    return True


def _follow(state: Path, is_done: Callable[[api.MinioImportStatus], bool]) -> api.MinioImportStatus:
    """Polls the import and prints its progress until `is_done`. Raises OSError if it has stalled."""
    polls = count(1)
    while True:
        status = call_node(state, api.GetMinioImport())
        if is_done(status):
            return status
        # A survey is taken even while the move is stalled.
        is_survey_running = status.is_surveying and status.phase >= ImportPhase.RESTING
        if status.problem and not is_survey_running:
            _print_groups(status.findings)
            raise OSError(f"the import has stalled, and the node keeps trying: {status.problem}")
        if next(polls) % _POLLS_PER_LINE == 0:
            print_line(status.progress, file=sys.stderr, flush=True)
        time.sleep(_POLL_SECONDS)  # noqa: TID251 - no event loop runs


def _judge(survey: api.RemovalSurvey, *, accepts_loss: bool) -> None:
    """Prints the result of a survey, and raises ConfigError if the removal must not begin."""
    if survey.failure:
        raise ConfigError(f"nothing was removed: {survey.failure}")
    paragraph(
        f"To be moved: {plural(survey.external, 'version')} ({format_size(survey.external_bytes)}). "
        f"Equal in both: {plural(survey.equal, 'version')} ({format_size(survey.equal_bytes)}). "
        f"Missing in the store: {plural(survey.missing, 'version')}."
    )
    _print_groups(survey.findings)
    if survey.refusal:
        raise ConfigError(survey.refusal)
    if survey.damaged:
        raise ConfigError(
            "some copies are damaged or differ, so nothing was removed. Download those that can be read, since the "
            "original may be the damaged one. Then delete them from the store, and upload the right data"
        )
    problems = {
        f"the import had {plural(survey.accepted_gaps, 'gap')} at its start": survey.accepted_gaps,
        f"{plural(survey.gaps, 'version')} could not be imported": survey.gaps,
        f"the data of {plural(survey.stranded, 'version')} is gone": survey.stranded,
        f"the copy of {plural(survey.unverified, 'version')} cannot be verified": survey.unverified,
        "MinIO's data has changed since the import": survey.is_changed,
    }
    reasons = [reason for reason, applies in problems.items() if applies]
    if reasons and not accepts_loss:
        raise ConfigError(
            f"{', and '.join(reasons)}, so MinIO's files may hold the only copy of something. "
            "Nothing was removed. Save what you need, and then use --accept-loss"
        )


def _confirm_missing(missing: int, *, can_ask: bool) -> None:
    """Asks for consent to lose the versions that the store lacks. Raises ConfigError if it cannot ask."""
    risk = f"MinIO's files may hold the only copy of {plural(missing, 'version')} that the store does not have"
    if not can_ask:
        raise ConfigError(
            f"{risk}, so nothing was removed. If that fits what was deleted, replaced or left out on purpose, use "
            f"--accept-missing={missing}"
        )
    paragraph(f"{risk}. That data will be lost.")
    confirm(yes=False)


def _print_groups(groups: Sequence[FindingGroup]) -> None:
    print_findings(
        MigrationReport(groups={(group.reason, group.is_loss): group for group in groups})
    )
