"""The child process that reads MinIO's volumes, and migrates them into its parent.

It has a core of its own, and the memory that it needs is returned when it ends. It exits with status 0 only if the node
may serve clients.
"""

import os
import shlex
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import attrs
import msgspec
import trio
from msgspec.structs import replace

from cli import exits
from cli.migrate.context import Migration
from cli.migrate.in_place.socket_client import SocketS3
from cli.migrate.minio.identities import convert_export
from cli.migrate.minio.ldap import look_up_entries
from cli.migrate.output import describe_subject
from cli.migrate.report import MigrationReport
from cli.migrate.run import MinioImport, migrate_store
from cli.migrate.volume.base import Volume
from cli.migrate.volume.configuration import report_stored_restrictions
from cli.migrate.volume.identities import read_identities
from cli.migrate.volume.opening import open_volume
from cli.migrate.volume.source import VolumeSource
from cli.migrate.volume.survey import VolumeSurvey, survey_volume
from cli.output.text import format_size, plural
from cli.serve.runtime import system_ms
from cluster.admin.api.base import AdminError
from cluster.base.errors import ConfigError
from cluster.state.directory import HIDDEN_HOME
from ext.minio.volume_import.activity import read_activity, require_stopped, require_unused
from ext.minio.volume_import.messages import (
    ImportJob,
    ImportRefusal,
    MinioImported,
    MinioImportFinding,
    MinioImportProgress,
    WorkerMessage,
)
from ext.minio.volume_import.record import (
    REPORT_FILE,
    ImportRecord,
    spread_import_record,
    write_import_record,
)

_PROGRESS_SECONDS = 0.5
_OVERHEAD_BYTES = 2048  # an estimate for a version on each drive: its rows, and the rest of a block
_UNREADABLE = "unreadable"  # in the place of a fingerprint
_SHOWN_DIGITS = 12  # of a fingerprint


def run_import_worker() -> None:
    """Does the job on standard input, and reports on standard output."""
    job = msgspec.json.decode(sys.stdin.buffer.readline(), type=ImportJob)
    threading.Thread(target=_end_with_node, daemon=True).start()
    volumes = [Path(os.fsdecode(one)) for one in job.volumes]
    worker = _Worker(job, volumes, read_activity(volumes))
    try:
        if job.record is not None and job.record.is_complete:
            worker.check_for_changes(job.record)
        else:
            worker.import_all()
    except ConfigError as error:
        _send(ImportRefusal(str(error)))
        sys.exit(exits.CONFIG)
    except OSError as error:
        _send(ImportRefusal(f"the import has stopped: {error}. The next start continues it"))
        sys.exit(exits.FAILED)


@attrs.frozen
class _Worker:
    """The steps of a job. They raise ConfigError and OSError."""

    _job: ImportJob
    _volumes: Sequence[Path]
    _activity: frozenset[int]  # from before anything was read

    def import_all(self) -> None:
        """Begins or resumes the import, and records its end."""
        volume, path = open_volume(self._volumes), self._volumes[0] / REPORT_FILE
        with _begin_report(path, volume) as report:
            survey = survey_volume(volume, report)
            self._survey_identities(volume, report)
        require_unused(self._volumes, self._activity)
        self._require_accepted(report)
        record = self._job.record or self._begin(survey)
        if record.fingerprint != survey.fingerprint:
            raise ConfigError(
                "MinIO has changed its data since the import began. No client has been served yet, so nothing is "
                f"lost if you remove {self._own_files}, and start again"
            )
        with _begin_report(path, volume) as report:
            progress = self._copy(volume, survey, report)
        _send(replace(progress, step="checking that it has stopped"))
        require_stopped(self._volumes, self._activity)
        gaps = self._require_accepted(report)
        _send_findings(report)
        write_import_record(self._volumes, replace(self._successor(record), gaps=gaps))
        _send(MinioImported(survey.buckets, survey.versions, survey.data_bytes, gaps, str(path)))

    def check_for_changes(self, record: ImportRecord) -> None:
        """Compares the volumes with what was imported, after MinIO has run again or its files were copied."""
        try:
            found = survey_volume(open_volume(self._volumes), MigrationReport()).fingerprint
        except ConfigError:
            found = _UNREADABLE
        require_stopped(self._volumes, self._activity)
        if found != record.fingerprint:
            if self._job.ignored_changes != found[:_SHOWN_DIGITS]:
                raise ConfigError(self._describe_changes(record, found))
            record = replace(record, fingerprint=found, has_ignored_changes=True)
        spread_import_record(self._volumes, self._successor(record))

    def _survey_identities(self, volume: Volume, report: MigrationReport) -> None:
        """Reports what their translation loses, so that it does not stop the start only after hours of copying."""
        export, now_ms = read_identities(volume, MigrationReport()), system_ms()
        with suppress(AdminError, ConfigError):  # the migration tries again, and reports it
            entries = look_up_entries(Path(os.fsdecode(self._job.socket_directory)), export)
            converted = convert_export(
                export, source_key=self._job.root_user, now_ms=now_ms, entries=entries
            )
            for finding in converted.findings:
                report.add(finding)

    def _successor(self, record: ImportRecord) -> ImportRecord:
        return replace(
            record, sequence=record.sequence + 1, activity=self._activity, is_complete=True
        )

    def _begin(self, survey: VolumeSurvey) -> ImportRecord:
        job = self._job
        needed = survey.data_bytes + survey.versions * job.data_shards * _OVERHEAD_BYTES
        if needed > job.capacity_bytes:
            raise ConfigError(
                f"the import copies MinIO's data, which takes about {format_size(needed)}, but the free space holds "
                f"only {format_size(job.capacity_bytes)} after parity and the reserve (drive.min_free_mib). Nothing "
                "was copied. Enlarge the volumes, or start a node on others, and copy the data with `storectl migrate`"
            )
        record = ImportRecord(cluster=job.cluster, fingerprint=survey.fingerprint)
        write_import_record(self._volumes, record)
        return record

    def _copy(
        self, volume: Volume, survey: VolumeSurvey, report: MigrationReport
    ) -> MinioImportProgress:
        directory, counts = Path(os.fsdecode(self._job.socket_directory)), report.counts

        def measure() -> MinioImportProgress:
            return MinioImportProgress(
                "copying", counts.examined_keys, survey.keys, counts.copied_bytes, survey.data_bytes
            )

        async def send_progress(*_: object) -> None:
            while True:
                _send(measure())
                await trio.sleep(_PROGRESS_SECONDS)

        source = VolumeSource(volume, access_key=self._job.root_user)
        target = SocketS3(directory)
        run = Migration(
            source=source, target=target, report=report, is_quick=True, shares_targets=True
        )
        minio = MinioImport(read_identities(volume, report), directory)
        interruption = trio.run(lambda: migrate_store(run, (), minio, progress=send_progress))
        if interruption is not None:
            raise ConfigError(f"the import has stopped: {interruption[0]}")
        return measure()

    def _require_accepted(self, report: MigrationReport) -> int:
        """Returns the number of gaps."""
        gaps = sum(group.count for group in report.groups.values() if group.is_loss)
        if gaps > self._job.accepted_gaps:
            _send_findings(report)
            raise ConfigError(
                f"the import of MinIO's data has {plural(gaps, 'gap')}. The log gives the way out for each kind, and "
                f"{self._volumes[0] / REPORT_FILE} lists all. MinIO's files are unchanged, so it can be started "
                f"again. To start without what is missing, set STORECTL_IMPORT_ACCEPTED_GAPS={gaps}"
            )
        return gaps

    def _describe_changes(self, record: ImportRecord, fingerprint: str) -> str:
        what = (
            "has changed since it was imported"
            if record.fingerprint
            else "may not be in this store"
        )
        return (
            f"MinIO's data in {self._volumes[0]} {what}. To serve this store as it is, set "
            f"STORECTL_IMPORT_IGNORED_CHANGES={fingerprint[:_SHOWN_DIGITS]}; `storectl migrate` can then add what "
            "it lacks. To import MinIO's data anew, without anything that clients have written to storectl, rename "
            f"{self._own_files} to {HIDDEN_HOME}.old"
        )

    @property
    def _own_files(self) -> str:
        homes = shlex.join(str(volume / HIDDEN_HOME) for volume in self._volumes)
        return f"{homes} (and the state directory, if you have put it elsewhere)"


@contextmanager
def _begin_report(path: Path, volume: Volume) -> Iterator[MigrationReport]:
    path.unlink(missing_ok=True)  # the volume may have come with a link of this name
    with path.open("x", encoding="utf-8") as file:
        report = MigrationReport(file)
        report_stored_restrictions(volume, report)
        yield report


def _send_findings(report: MigrationReport) -> None:
    for group in sorted(report.groups.values(), key=lambda one: one.is_loss):
        examples = ", ".join(map(describe_subject, group.examples))
        _send(MinioImportFinding(group.is_loss, group.count, group.reason, examples))


def _send(message: WorkerMessage) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(message) + b"\n")
    sys.stdout.buffer.flush()


def _end_with_node() -> None:
    """Ends this process when the node's end of the pipe closes, so that it never works beside its successor."""
    os.read(sys.stdin.fileno(), 1)
    os._exit(exits.FAILED)
