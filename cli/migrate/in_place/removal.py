"""Removes MinIO's files after a verification. Everything here blocks.

A plan in the first volume records that the verification has passed, because it cannot be repeated on a part of the
files. MinIO's own directory goes last, so that until then a start of MinIO is noticed, and voids the plan. Plain files
can be added without MinIO, so they are verified each time.
"""

import os
import re
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
import trio

from cli.client import call_node
from cli.commands.options import confirm
from cli.migrate.in_place.verification import verify_import
from cli.migrate.output import print_findings
from cli.migrate.report import MigrationReport
from cli.migrate.volume.base import Volume
from cli.migrate.volume.file_mode import FileVolume
from cli.migrate.volume.opening import open_volume
from cli.migrate.volume.survey import survey_volume
from cli.output.console import paragraph
from cli.output.text import format_size, plural
from cluster.admin.api.status import GetClusterStatus
from cluster.base.errors import ConfigError
from cluster.state.directory import HIDDEN_HOME
from cluster.state.durable_files import sync_directory, write_private
from ext.minio.launch.volumes import MINIO_DIRECTORY, has_minio_files
from ext.minio.volume_import.activity import read_activity, require_stopped
from ext.minio.volume_import.record import REPORT_FILE, ImportRecord, read_import_record
from s3.remote import RemoteError

_PLAN_FILE = f"{HIDDEN_HOME}/removal.json"
_DISCARDED = f"{MINIO_DIRECTORY}.removed"
_PART_FILE = re.compile(r"/[0-9a-f-]{36}/part\.[0-9]+(\.meta)?\Z")


class _RemovalPlan(msgspec.Struct, frozen=True):
    activity: frozenset[int]  # see read_activity
    buckets: list[str]
    has_plain_files: bool  # each file in a bucket is an object


def remove_minio_files(
    volumes: Sequence[Path],
    state: Path,
    accepted_missing: int,
    *,
    accepts_loss: bool,
    is_dry_run: bool,
    yes: bool,
) -> None:
    """Implements `node remove-minio-files`. Raises ConfigError and OSError."""
    record = _find_record(volumes, state)
    activity, remaining = read_activity(volumes), list(filter(has_minio_files, volumes))
    plan = _read_plan(volumes[0])
    if remaining and (plan is None or plan.has_plain_files or not activity <= plan.activity):
        volume = open_volume(volumes)
        plan = _RemovalPlan(activity, list(volume.bucket_names()), isinstance(volume, FileVolume))
        left_out = MigrationReport()
        fingerprint = survey_volume(volume, left_out).fingerprint
        print_findings(left_out)
        if not accepts_loss:
            _require_all_imported(fingerprint, record, volumes[0] / REPORT_FILE)
        missing = _verify(volume, state)
        if not is_dry_run:
            if missing > accepted_missing:
                _confirm_missing(missing, can_ask=not yes)
            paragraph("MinIO's files will be removed, and with them the way back to MinIO.")
            confirm(yes=yes)
            require_stopped(volumes, activity)
            if plan.has_plain_files:
                _require_unchanged(volume, fingerprint)
            write_private(volumes[0] / _PLAN_FILE, msgspec.json.encode(plan))
    if is_dry_run:
        paragraph("Nothing was removed.")
        return
    if plan is not None:
        _carry_out(plan, volumes, remaining)
    paragraph("MinIO's files are removed.")


def _find_record(volumes: Sequence[Path], state: Path) -> ImportRecord:
    status = call_node(state, GetClusterStatus())
    clusters = [status.cluster, status.fork.parent] if status.fork else [status.cluster]
    record = read_import_record(volumes, clusters)
    if record is None or not record.is_complete:
        raise ConfigError(
            f"the node at {state} has not finished an import of {volumes[0]}: name the directories of its "
            "`storectl server`, and wait until it is ready"
        )
    for volume in filter(has_minio_files, volumes):
        if read_import_record([volume], clusters) is None:
            raise ConfigError(f"{volume} has no record of this import: leave it out")
    return record


def _read_plan(volume: Path) -> _RemovalPlan | None:
    with suppress(FileNotFoundError, msgspec.DecodeError):
        return msgspec.json.decode((volume / _PLAN_FILE).read_bytes(), type=_RemovalPlan)
    return None


def _require_all_imported(fingerprint: str, record: ImportRecord, report: Path) -> None:
    problems = (
        [f"the import had {plural(record.gaps, 'gap')} (see {report})"] if record.gaps else []
    )
    if record.has_ignored_changes or fingerprint != record.fingerprint:
        problems.append("MinIO's data has changed since the import")
    if problems:
        raise ConfigError(
            f"{', and '.join(problems)}, so its files may hold the only copy of something. Nothing was removed. "
            "Save what you need, and then use --accept-loss"
        )


def _require_unchanged(volume: Volume, fingerprint: str) -> None:
    if survey_volume(volume, MigrationReport()).fingerprint != fingerprint:
        raise ConfigError(
            "files have changed since the verification began, so nothing was removed. Stop whatever writes them"
        )


def _confirm_missing(missing: int, *, can_ask: bool) -> None:
    risk = f"MinIO's files may hold the only copy of {plural(missing, 'version')} that the store does not have"
    if not can_ask:
        raise ConfigError(
            f"{risk}, so nothing was removed. If that fits what was deleted, replaced or left out on purpose, use "
            f"--accept-missing={missing}"
        )
    paragraph(f"{risk}. That data will be lost.")
    confirm(yes=False)


def _verify(volume: Volume, state: Path) -> int:
    """Returns the number of versions that the store does not have."""
    try:
        report = trio.run(verify_import, volume, state)
    except* RemoteError as group:
        raise OSError(
            f"the verification has stopped, and nothing was removed: {group.exceptions[0]}"
        ) from None
    versions = plural(report.counts.present_versions, "version")
    paragraph(f"Equal in both: {versions} ({format_size(report.counts.compared_bytes)}).")
    print_findings(report)
    if not report.is_complete:
        raise ConfigError(
            "some copies are damaged or differ, so nothing was removed. Download those that can be read, since the "
            "original may be the damaged one. Then delete them from the store, and run `storectl migrate`"
        )
    return report.counts.deleted_versions


def _carry_out(plan: _RemovalPlan, volumes: Sequence[Path], remaining: Sequence[Path]) -> None:
    for volume in remaining:
        for bucket in volume.iterdir():
            if bucket.name in plan.buckets and bucket.is_dir():
                _remove_bucket(bucket, has_plain_files=plan.has_plain_files)
        sync_directory(volume)
        (volume / MINIO_DIRECTORY).rename(volume / _DISCARDED)
        sync_directory(volume)
    for volume in volumes:
        with suppress(FileNotFoundError):
            shutil.rmtree(volume / _DISCARDED)
    (volumes[0] / _PLAN_FILE).unlink()


def _remove_bucket(bucket: Path, *, has_plain_files: bool) -> None:
    """Removes the objects and the empty directories. It follows no links, and leaves all that MinIO did not serve."""
    for path, directories, files, parent in os.fwalk(bucket, topdown=False):
        for name in files:
            # A part without metadata was not imported. The walk reaches xl.meta after the parts.
            is_part = _PART_FILE.search(f"{path}/{name}") and os.access(
                "../xl.meta", os.F_OK, dir_fd=parent
            )
            if has_plain_files or is_part or name in {"xl.meta", "xl.meta.bkp"}:
                os.unlink(name, dir_fd=parent)
        for name in directories:
            with suppress(OSError):
                os.rmdir(name, dir_fd=parent)
    try:
        bucket.rmdir()
    except OSError as error:
        paragraph(f"{bucket} stays, with whatever is not an object of MinIO's: {error.strerror}.")
