"""Takes an import through its phases while the node serves, and says how far it has come."""

import math
from collections.abc import Sequence
from functools import partial

import trio

from cli.migrate.output import describe_subject
from cli.migrate.report import FindingGroup, MigrationReport
from cli.minio.volume_import import events
from cli.minio.volume_import.activity import read_activity, require_unused
from cli.minio.volume_import.changes import count_external
from cli.minio.volume_import.originals import VolumeLoss
from cli.minio.volume_import.removal import unlinking
from cli.minio.volume_import.removal.api import MinioImportStatus, RemovalSurvey
from cli.minio.volume_import.removal.move import copy_data, move_data
from cli.minio.volume_import.removal.space import MoveSpace
from cli.minio.volume_import.removal.survey import explain_refused_removal, survey_removal
from cli.minio.volume_import.run import ImportRun
from cli.minio.volume_import.sweep import sweep_keys
from cli.output.text import format_size, plural
from cluster.base.errors import ClusterError, ConfigError
from cluster.base.requesters import BACKGROUND, on_behalf_of
from cluster.objects.import_state import ImportPhase

_RETRY_SECONDS = 5.0
_RETRY_FACTOR = 10  # of the time that a move has taken before it stalled
_MAX_RETRY_SECONDS = 600.0
_WATCH_SECONDS = 10.0
_REMOVAL = "`storectl node remove-minio-files DIR...`"
_UNSWEPT_COPY = (
    "this store was copied before it knew all of MinIO's keys. If MinIO's files were being moved before that copy "
    "ended, objects are absent that nothing can name: restore another backup in that case"
)


class BackgroundImport:
    """The work of an opened import."""

    def __init__(self, run: ImportRun) -> None:
        self._run = run
        self._has_ended = False
        self._is_surveying = False
        self._survey: RemovalSurvey | None = None
        self._space: MoveSpace | None = None  # of that survey
        self._surveyed_activity = run.state.activity
        self._activity = run.state.activity
        self._loss = VolumeLoss()
        self._left: Sequence[FindingGroup] = ()
        self._is_due = trio.Event()
        self._must_check_copy = run.node.restored_copy is not None and not run.state.is_copied
        # These warnings stay until the next start, as that of the restore does.
        self._copy_warnings: list[str] = []
        if self._must_check_copy and run.state.phase is ImportPhase.SWEEPING:
            self._copy_warnings.append(_UNSWEPT_COPY)
            run.emit(
                events.MinioImportFinding(is_gap=False, count=1, reason=_UNSWEPT_COPY, examples="")
            )

    @property
    def is_unreadable(self) -> bool:
        """See RunningImport."""
        return self._loss.is_unreadable

    async def work(self) -> None:
        """Returns when the import has ended."""
        while not self._has_ended:
            self._is_due = trio.Event()
            try:
                with on_behalf_of(BACKGROUND):
                    pause = await self._take_step()
            except (ClusterError, OSError) as error:
                self._stall(str(error) or type(error).__name__)
                pause = _RETRY_SECONDS
            with trio.move_on_after(pause):
                await self._is_due.wait()

    async def watch(self) -> None:
        """Logs the progress, and notices if MinIO is started or its files vanish. Returns when the import has ended."""
        run = self._run
        logged = ""
        while not self._has_ended:
            self._activity = await trio.to_thread.run_sync(read_activity, run.originals.paths)
            if not run.state.is_copied:
                self._loss = await run.originals.run(run.originals.describe_loss)
            progress = self._describe_progress()
            if run.state.phase is not ImportPhase.RESTING and progress != logged:
                logged = progress
                run.emit(events.MinioImportProgress(progress))
            await trio.sleep(_WATCH_SECONDS)

    def request_survey(self) -> None:
        """See SurveyMinioFiles."""
        self._is_surveying = not self._has_ended
        self._is_due.set()

    async def begin_removal(self, begun_ms: int) -> None:
        """See RemoveMinioFiles. Raises ClusterError."""
        run = self._run
        survey = self._survey
        activity = self._surveyed_activity
        await trio.to_thread.run_sync(require_unused, run.originals.paths, activity)
        if self._is_surveying or survey is None or survey.begun_ms != begun_ms or survey.failure:
            raise ConfigError("that survey is out of date, so nothing was removed: try again")
        assert self._space is not None
        # Clients may have taken space while the operator was being asked.
        refusal = await explain_refused_removal(run, self._space)
        if refusal and run.state.phase < ImportPhase.MOVING:
            raise ConfigError(refusal)
        await run.save(
            phase=ImportPhase.MOVING,
            activity=activity,
            surveyed_ms=begun_ms,
            accepted_stranded=survey.stranded,
        )
        run.problem = ""
        self._is_due.set()

    def describe(self) -> MinioImportStatus:
        """See GetMinioImport."""
        run = self._run
        survey = self._survey
        progress = self._describe_progress()
        if self._is_surveying and survey is not None:
            progress = f"{survey.external + survey.equal + survey.missing:,} versions are surveyed"
        # ENDED is stored before the last files are removed, and is shown only after that.
        phase = ImportPhase.ENDED if self._has_ended else min(run.state.phase, ImportPhase.CLEARING)
        return MinioImportStatus(
            volumes=[str(path) for path in run.originals.paths],
            phase=phase,
            progress=progress,
            problem=run.problem,
            findings=self._left,
            is_surveying=self._is_surveying,
            survey=survey,
        )

    def list_warnings(self) -> list[str]:
        """Returns the lines for the status and the console."""
        run = self._run
        state = run.state
        if self._has_ended:
            return []
        is_spare = state.phase is ImportPhase.RESTING and state.is_copied
        warnings = [] if is_spare else [self._describe_progress()]
        warnings += self._copy_warnings
        if run.problem:
            warnings.append(f"the import from MinIO has stalled, and keeps trying: {run.problem}")
        if state.gaps:
            warnings.append(
                f"{plural(state.gaps, 'version')} of MinIO's could not be imported, and a GET of one fails: see "
                f"{run.originals.paths[0] / events.REPORT_FILE}. With --dry-run, {_REMOVAL} lists them, too"
            )
        if state.is_copied:
            return warnings
        if not self._activity:
            warnings.append(
                "MinIO's files are missing, so imported objects cannot be read: restore them, or give them up with "
                f"{_REMOVAL}"
            )
        elif self._loss.description:
            warnings.append(
                f"{self._loss.description}. Nothing rebuilds them, and imported objects cannot be read once more "
                "drives are gone than MinIO had parity for. Bring the disks back and restart this node, or replace "
                f"them and at once run {_REMOVAL}"
            )
        if not self._activity <= state.activity:
            # Once the move has begun, a start no longer checks the volumes.
            is_moving = state.phase >= ImportPhase.MOVING
            remedy = "stop it, and restart this node"
            if is_moving:
                remedy = "copy that with an S3 client, and stop it"
            warnings.append(
                "MinIO seems to have been started on these volumes. What it deletes or replaces is lost here, too, and "
                f"what it stores may not be served: {remedy}"
            )
        return warnings

    async def _take_step(self) -> float:
        """Does the work of the present phase, and returns the seconds until the next step."""
        run = self._run
        originals = run.originals
        await run.publish_stage()
        await run.publish_record()
        match run.state.phase:
            case ImportPhase.SWEEPING:
                await sweep_keys(run)
            case ImportPhase.COPYING:
                await copy_data(run)
            case ImportPhase.RESTING | ImportPhase.MOVING if self._is_surveying:
                await self._take_survey()
                # A stalled move gives the operator time to answer.
                return math.inf if run.state.phase is ImportPhase.RESTING else _MAX_RETRY_SECONDS
            case ImportPhase.RESTING if self._must_check_copy:
                await self._check_copy()
            case ImportPhase.RESTING:
                run.problem = ""
                run.emit(events.MinioFilesRemain(self._describe_progress()))
                return math.inf
            case ImportPhase.MOVING:
                return await self._move()
            case ImportPhase.CLEARING:
                await originals.run(partial(unlinking.discard_own_directories, originals.paths))
                await run.save(phase=ImportPhase.ENDED)
            case _:
                await originals.run(partial(unlinking.remove_discarded, originals.paths))
                run.emit(events.MinioFilesRemoved(run.state.moved_keys))
                self._has_ended = True
                self._is_surveying = False
        return 0.0

    async def _check_copy(self) -> None:
        """Reports the versions that a restored file copy lacks, because they were moved while it was made."""
        report = MigrationReport()
        if count := await count_external(self._run, report, only_stranded=True):
            self._copy_warnings.append(
                f"the restored copy lacks MinIO's files of {plural(count, 'version')}, and a GET of one fails: restore "
                f"them from another backup, or give them up with {_REMOVAL}"
            )
        for event in events.describe_findings(report):
            self._run.emit(event)
        self._must_check_copy = False

    async def _take_survey(self) -> None:
        run = self._run
        survey = RemovalSurvey(run.node.core.runtime.wall_ms())
        self._survey = survey
        self._surveyed_activity = await trio.to_thread.run_sync(read_activity, run.originals.paths)
        try:
            self._space = await survey_removal(run, survey, self._surveyed_activity)
        except (ClusterError, OSError) as error:
            survey.failure = str(error) or type(error).__name__
        self._is_surveying = False

    async def _move(self) -> float:
        begun = trio.current_time()
        report = await move_data(self._run)
        self._left = list(report.groups.values())
        if not self._left:
            return 0.0
        count = sum(group.count for group in self._left)
        first = self._left[0]
        example = describe_subject(first.examples[0])
        self._stall(f"{plural(count, 'object')} cannot be moved, such as {example}: {first.reason}")
        return min(
            _RETRY_SECONDS + _RETRY_FACTOR * (trio.current_time() - begun), _MAX_RETRY_SECONDS
        )

    def _stall(self, problem: str) -> None:
        if problem != self._run.problem:
            self._run.problem = problem
            self._run.emit(events.MinioImportStalled(problem))

    def _describe_progress(self) -> str:
        state = self._run.state
        number = max(1, sum(name <= state.position.bucket for name in state.buckets))
        place = f"bucket {number} of {max(number, len(state.buckets))}"
        paused = " (paused)" if self._run.node.core.background.switch.is_paused else ""
        match state.phase:
            case ImportPhase.SWEEPING:
                return (
                    f"MinIO's objects are being imported{paused}, and all are served meanwhile: {state.keys:,} keys "
                    f"({format_size(state.data_bytes)}) are done, and the sweep is in {place}"
                )
            case ImportPhase.COPYING:
                return f"MinIO's data is being copied to the drives{paused}, and the copy is in {place}"
            case ImportPhase.RESTING if state.is_copied:
                return (
                    "MinIO can still be started on these volumes, without the changes since the import; "
                    f"{_REMOVAL} frees their space"
                )
            case ImportPhase.RESTING:
                return (
                    "the data of the imported objects is only in MinIO's files, where it is neither scrubbed nor "
                    "repaired, so the store counts on no redundancy: do not delete them. "
                    f"{_REMOVAL} moves it, and gives up the way back"
                )
            case _:
                total = f" of {state.keys:,}" if state.keys >= state.moved_keys else ""
                return f"MinIO's files are being moved to the drives{paused}: {state.moved_keys:,}{total} keys are done"
