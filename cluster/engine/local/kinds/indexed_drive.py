"""The part of a node's drives that does not depend on where their index and their shards are stored (ADR 51)."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial

import apsw
import trio
from msgspec.structs import replace

from cluster.base.clock import Ballot
from cluster.base.ids import DataId
from cluster.base.supervision import TaskFailed
from cluster.base.threads import loop_calls, start_thread
from cluster.drives.disk_errors import DiskErrorKind
from cluster.drives.drive import (
    ANSWERING,
    FULL,
    STAGING,
    Backlog,
    CommitWatermark,
    DriveError,
    DriveFullError,
    DriveState,
    DriveStatus,
    LocalShard,
    Stage,
)
from cluster.drives.statuses import STATUS_DISK_SECONDS, explain_late_status
from cluster.drives.throttle import DriveLoad
from cluster.engine.index.group_commit import ROLLBACK, GroupCommit, OnCommitted
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.incarnations import Incarnations
from cluster.engine.index.losses import NO_LOSSES, Losses
from cluster.engine.index.prefetch import PrefetchThreads
from cluster.engine.index.rows import Batch, ShardRow
from cluster.engine.index.threads import ReaderThread, WriterThread
from cluster.engine.local.error_counter import ErrorCounter
from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.local.health import DriveHealth
from cluster.engine.local.kinds.deferred_stage import DeferredStage
from cluster.engine.local.kinds.periodic import Follower, Job, PeriodicJobs
from cluster.engine.local.kinds.storage import (
    NO_SPACE_FOR_DELETES,
    DriveOpening,
    DriveStorage,
)
from cluster.engine.local.scrubber_interface import ScrubMedium, ScrubTarget, ShardCheck
from cluster.engine.local.space.free_space import FreeSpace
from cluster.engine.local.space.garbage import GarbageCollector
from cluster.engine.os_errors import StorageFailure
from cluster.engine.rows.layout_copy import (
    LayoutCopy,
    restart_commits_at,
    state_by_vote,
)
from cluster.engine.rows.outdated_rows import OutdatedRows
from cluster.engine.rows.queues.outbox import Outbox
from cluster.engine.rows.queues.reference_checks import ReferenceChecks
from cluster.engine.rows.registers import Registers
from cluster.engine.rows.scan_cursors import ScanCursors
from cluster.engine.rows.shards import BEING_WRITTEN, ShardKey, ShardRows
from cluster.engine.rows.small_shards import row_shard_limit
from cluster.engine.rows.sync_checkpoints import SyncCheckpoints
from cluster.engine.running_calls import InjectedDiskFault, inject_disk_fault
from cluster.erasure.shard_format import ShardHeader
from cluster.register.acceptor import Acceptor
from cluster.register.keys import bucket_of
from cluster.register.messages import Failed, NotVoting, ReplyTo, Request, Withdraw
from cluster.register.remote_bodies import ReferenceCheck

_FLAG_PERIODS = 4  # for which chosen flags wait for a commit that they can share
_RECEIVED_BYTES = 4 << 20  # the shards of a larger body are opened before most of it has arrived


class IndexedDrive(ABC):
    """A HostedDrive whose registers and queues are in an index. A subclass stores the data of the shards.

    A subclass records each durable shard with `_rows`, holds a shard's key in `_writing` while it changes the shard's
    data, does its blocking work in `_threads`, and reports faults to `health`. Use `run_drive` to open the drive.
    """

    inflow = None
    cost = 0.0
    instance = ""  # see Whereabouts

    def __init__(self, storage: DriveStorage, opening: DriveOpening, threads: FileThreads) -> None:
        runtime = opening.runtime
        settings = opening.settings
        self.storage = storage
        self.root = storage.root
        self.drive_id = opening.drive
        self._runtime = runtime
        self._settings = settings
        self._threads = threads
        threads.running.drive = opening.drive.hex()[:8]
        errors = opening.errors or ErrorCounter(opening.drive, runtime)
        self.health = DriveHealth(opening.drive, storage.root, runtime.emit, errors)
        self.health.on_change = settings.background.activity.note
        self._unreferenced: Collection[DataId] = ()
        # The first failure of a write, even if it came after leaving service.
        self.write_failure: StorageFailure | None = None
        self.lacked: CommitWatermark | None = None  # what has shown a rollback of the open drive
        self.state_directory = ""  # see DriveStatus
        self._closed: trio.Event | None = None  # created when closing begins
        self._start_index_threads()
        self._open_rows(opening)
        self._space = FreeSpace(
            min_free_bytes=settings.min_free_bytes, min_free_ratio=settings.min_free_ratio
        )
        # The shards that are being written, reconciled, or cleaned up after an abort.
        self._writing: set[ShardKey] = set()
        self._prepare_background_work()

    def _start_index_threads(self) -> None:
        """Starts the writer and the readers, and the queues `_commits` and `_reads` through which they get work."""
        storage = self.storage
        threads = self._threads
        soon = partial(loop_calls().soon, self._run_callback)
        self._writer = WriterThread(
            storage.apply, threads.running, self._report_bug, on_idle=storage.drop_cache
        )
        start_reader = partial(ReaderThread, storage.open_reader, threads.running, self._report_bug)
        self._reader = start_reader()
        self._scanner = start_reader()
        self._prefetcher = PrefetchThreads(start_reader)
        self._commits = GroupCommit(
            lambda batch, on_committed: self._writer.begin(
                batch, partial(self._end_commit, on_committed)
            ),
            soon,
            self._handle_commit_failure,
            incarnation=self._runtime.rng.getrandbits(63),
            durable=storage.durable,
        )
        self.incarnations = Incarnations(
            self._commits, storage.incarnations or b"", lambda: self.layout.data
        )
        self._reads = GroupRead(
            lambda reads, deliver: self._reader.begin(reads, partial(self._run_callback, deliver)),
            soon,
            partial(self.health.fail, kind=DiskErrorKind.READ),
            prefetcher=self._prefetcher,
            begin_scan=lambda reads, deliver: self._scanner.begin(
                reads, partial(self._run_callback, deliver)
            ),
        )
        self.health.when_out(self._commits.fail, self._reads.fail, threads.fail)

    def _open_rows(self, opening: DriveOpening) -> None:
        """Creates the acceptor, and the registers and shard rows that are stored in the index."""
        storage = self.storage
        settings = self._settings
        self._acceptor = Acceptor(
            storage.control,
            position=opening.position,
            limits=settings.limits,
        )
        self._registers = Registers(
            opening.drive,
            self._acceptor,
            self._commits,
            self._reads,
            cache_bytes=settings.cache_bytes,
            last_body=storage.last_body,
            has_changes=storage.has_changes,
            steady_ms=self._runtime.steady_ms,
            grace_ms=settings.read_grace_ms,
            on_layout=self._apply_layout,
            on_write=settings.on_write,
            on_activity=settings.background.activity.note,
            losses=self._find_losses,
        )
        self._apply_layout()
        self.lost_rows = self._registers.lost_rows
        self._rows = ShardRows(self._registers, self._commits, self._reads)
        self._rows.on_damage = self.health.report_damage

    def _prepare_background_work(self) -> None:
        """Creates the garbage collector, the scrubber and their throttle. Nothing runs before `run_jobs`."""
        storage = self.storage
        settings = self._settings
        runtime = self._runtime
        threads = self._threads
        throttle = settings.background.throttle(self.drive_id)
        throttle.load = self._measure_load
        self._throttle = throttle
        self.garbage = GarbageCollector(
            self._rows,
            self._unlink,
            self._set_aside,
            self._space,
            settings,
            throttle,
            self.measure,
            self._has_journal,
            runtime.wall_ms,
        )
        self._medium = self._make_medium()
        target = ScrubTarget(
            open_index=storage.open_check,
            saved=storage.scrub,
            acceptor=self._acceptor,
            registers=self._registers.rows,
            rows=self._rows,
            begin_check=self.begin_check,
            commits=self._commits,
            threads=threads,
            throttle=throttle,
            runtime=runtime,
            medium=self._medium,
        )
        self._scrubber = None if settings.scrubber is None else settings.scrubber(target)
        self.periodic = PeriodicJobs(
            self.root, self.health, self._commits, threads.running, runtime, settings
        )

    # -- what each kind of drive implements

    def _has_journal(self) -> bool:
        """Returns whether the drive keeps a current journal, which only the single drive of a store does."""
        return False

    @abstractmethod
    def _make_stage(
        self, header: ShardHeader, states: Collection[DriveState], *, for_repair: bool
    ) -> Stage:
        """Returns the stage of a shard that has been admitted. It may continue while the drive is in `states`."""

    def _make_medium(self) -> ScrubMedium | None:
        """Returns the scrubber's access to the disk, if this kind of drive has one. The constructor calls it."""
        return None

    @abstractmethod
    def begin_check(self, row: ShardRow) -> ShardCheck:
        """Starts verifying the data of a shard for the scrubber."""

    @abstractmethod
    async def _unlink(self, shards: Sequence[ShardKey]) -> None:
        """Removes the data of garbage shards, whose rows are deleted afterwards."""

    async def _set_aside(self, shards: Sequence[ShardKey]) -> None:
        """Keeps the corrupt shards of partitions that have left for the operator, if this kind of drive can."""
        await self._unlink(shards)

    def _find_losses(self) -> Losses:
        """Returns what the index has lost, if this kind of drive can lose a part of it."""
        return NO_LOSSES

    @abstractmethod
    async def check_location(self) -> None:
        """Takes the drive out of service if it is no longer where it was opened, or no longer this node's alone."""

    @abstractmethod
    async def measure(self) -> None:
        """Updates `_space`, and the drive's state according to it."""

    @abstractmethod
    def _list_followers(self) -> list[Follower]:
        """Returns the jobs of this kind of drive that follow its commits."""

    @abstractmethod
    def _list_jobs(self) -> list[tuple[float, Job]]:
        """Returns the other jobs of this kind of drive, each with the seconds between two runs."""

    @abstractmethod
    def _count_reads(self) -> int:
        """Returns the number of shard reads so far, from which the throttle learns that clients use the drive."""

    @abstractmethod
    async def _finish_file_work(self) -> bool:
        """Waits briefly for the work on shards to end before the drive closes, and returns whether it has."""

    @abstractmethod
    async def read_blocks(
        self,
        header: ShardHeader,
        first: int,
        lengths: Sequence[int],
        into: Sequence[memoryview] | None = None,
    ) -> Sequence[memoryview]:
        """See Drive."""

    @abstractmethod
    async def read_digests(self, header: ShardHeader, stripes: int) -> bytes:
        """See Drive."""

    @abstractmethod
    def find_local(self, header: ShardHeader) -> LocalShard | None:
        """See Drive."""

    @abstractmethod
    async def stat_shard(self, data_id: DataId, position: int) -> int | None:
        """See Drive."""

    # -- running

    async def run_jobs(self) -> None:
        """Runs the periodic jobs until the drive leaves service or the call is cancelled."""
        settings = self._settings
        jobs = [*self._list_jobs(), (settings.flags_seconds, self._write_chosen_flags)]
        if self._scrubber:
            jobs.append((settings.free_seconds, self._scrubber.run))
        followers = [
            *self._list_followers(),
            Follower(settings.collect_seconds, self.garbage.run, self.garbage.has_work),
            Follower(settings.free_seconds, self.garbage.free_space, self.garbage.can_free_space),
        ]
        await self.periodic.run(self.check_location, followers, jobs)

    @property
    def state(self) -> DriveState:
        """What the drive can do now."""
        return self.health.state

    @property
    def reason(self) -> str:
        """Why the drive is not ACTIVE."""
        return self.health.reason

    def _measure_load(self) -> DriveLoad:
        """Returns the counters from which the throttle learns how busy the drive is."""
        reads = self._count_reads() + self._registers.small_shards.count
        return DriveLoad(self._commits.durable, reads, self._commits.seconds)

    def _run_callback(self, call: Callable[..., None], *arguments: object) -> None:
        """Runs a callback on the Trio thread, and reopens the drive if the callback raises.

        An uncaught exception here would stop Trio and with it the node.
        """
        try:
            call(*arguments)
        except Exception as error:  # noqa: BLE001 - a bug, whatever it is
            self._report_bug(error)
            self.health.take_out(
                DriveState.MISSING, "an internal error occurred; reopening the drive"
            )

    def _end_commit(
        self, on_committed: OnCommitted, batch: Batch, failure: StorageFailure | None
    ) -> None:
        """Passes on the outcome of a commit, and keeps the first error even if the drive has left service."""
        self.write_failure = self.write_failure or failure
        self._run_callback(on_committed, batch, failure)

    def _report_bug(self, error: Exception) -> None:
        """Logs an error with its traceback, unless it is an I/O, SQLite or out-of-memory error."""
        if not isinstance(error, OSError | apsw.Error | MemoryError):
            self._runtime.emit(TaskFailed(task=f"the index of {self.root}", error=error))

    def _handle_commit_failure(self, failure: StorageFailure) -> None:
        """Takes the drive out of service. It becomes FAULTY unless it is out of space or the error is transient."""
        if self.storage.is_out_of_space:
            self.health.take_out(DriveState.EXHAUSTED, f"{NO_SPACE_FOR_DELETES}: {failure.reason}")
        elif self.storage.may_retry:
            reason = f"{failure.reason}; reopening the drive"
            self.health.take_out(DriveState.MISSING, reason, failure.index_fault)
        else:
            self.health.fail(failure, DiskErrorKind.WRITE)

    def _apply_layout(self) -> None:
        """Makes the drive's state follow the votes that a new layout gives it."""
        votes = self._acceptor.holdings.votes
        state, reason = state_by_vote(self.health.state, self.health.reason, voting=votes)
        self.health.set_state(state, reason)

    # -- registers

    async def _write_chosen_flags(self) -> None:
        await self._registers.rows.chosen_flags.write_soon(
            _FLAG_PERIODS * self._settings.flags_seconds
        )

    @property
    def layout(self) -> LayoutCopy:
        """The drive's copy of the layout."""
        return self._registers.layout

    @property
    def reference_checks(self) -> ReferenceChecks:
        """The drive's reference checks."""
        return self._registers.reference_checks

    @property
    def outbox(self) -> Outbox:
        """See HostedDrive."""
        return self._registers.rows.outbox

    @property
    def sync_checkpoints(self) -> SyncCheckpoints:
        """See HostedDrive."""
        return self._registers.sync_checkpoints

    @property
    def scan_cursors(self) -> ScanCursors:
        """See HostedDrive."""
        return self._registers.scan_cursors

    @property
    def outdated_rows(self) -> OutdatedRows:
        """See HostedDrive."""
        return self._registers.rows.outdated

    @property
    def is_in_sync(self) -> bool:
        """See HostedDrive."""
        return self._registers.is_in_sync

    @property
    def lacks_rows(self) -> bool:
        """See HostedDrive."""
        return self._registers.lacks_rows

    @property
    def watermark(self) -> CommitWatermark:
        """The last durable commit."""
        return self._commits.watermark

    @property
    def fenced(self) -> Ballot:
        """The ballot up to which the drive may refuse proposals. A proposer's clock must be past it."""
        return self._acceptor.fenced

    def exclude_unreferenced(self, bodies: Collection[DataId]) -> None:
        """See HostedDrive."""
        self._unreferenced = bodies

    def drop_caches(self) -> None:
        """See HostedDrive."""
        self._registers.drop_caches()

    @property
    def is_readmitted(self) -> bool:
        """Whether a forced recovery has accepted the drive's rollback, so that it serves again once reopened."""
        restart = restart_commits_at(self.layout.data, self.drive_id)
        is_pending = restart > self.storage.durable  # the next opening jumps to this commit number
        has_restarted = restart > 0 and not self.storage.rollback
        return is_pending or has_restarted

    def check_rollback(self, watermark: CommitWatermark) -> None:
        """See HostedDrive."""
        lost = self.incarnations.find_rollback(watermark)
        if lost:
            # The loss is recorded on the drive itself, because its node may have no other drive.
            self.storage.rollback = lost
            self.lacked = watermark
            self._commits.batch.ctl[ROLLBACK] = lost.encode()
            self._commits.when_durable(
                self._commits.seq, lambda _: self.health.fail(StorageFailure(lost))
            )

    def submit(self, request: Request, reply: ReplyTo) -> Withdraw | None:
        """See Drive."""
        if self.health.state in ANSWERING:
            return self._registers.handle(request, reply)
        if self._commits.failed:
            reply(Failed(self.reason))
        else:
            reply(NotVoting(self.reason))
        return None

    # -- shards

    def open_stage(self, header: ShardHeader, size_hint: int, *, for_repair: bool = False) -> Stage:
        """See Drive."""

        def open_now() -> Stage:
            states = self._admit(header, size_hint, for_repair=for_repair)
            return self._make_stage(header, states, for_repair=for_repair)

        if not for_repair and self._must_free_space(size_hint):
            return DeferredStage(partial(self._free_space_for, size_hint), open_now)
        return open_now()

    def _must_free_space(self, size: int) -> bool:
        """Returns whether garbage should be removed early before a shard of `size` bytes is admitted."""
        is_tight = self._space.is_tight(size, in_index=self._is_in_index(size))
        return is_tight and self.state in STAGING and self._rows.may_have_garbage

    async def _free_space_for(self, size: int) -> None:
        """Removes garbage early to make space for a shard of `size` bytes. Raises DriveError if the disk fails."""
        try:
            with suppress(DriveError):  # the shard may fit anyway, which its admission decides
                await self.garbage.free_space_for(size, in_index=self._is_in_index(size))
        except OSError as error:
            raise self.health.handle_write_error(error) from error

    def _is_in_index(self, size: int) -> bool:
        """Returns whether a shard of `size` bytes is stored in the index, rather than in a file."""
        return size <= row_shard_limit(self._acceptor.holdings.layout)

    def _admit(
        self, header: ShardHeader, size_hint: int, *, for_repair: bool
    ) -> Collection[DriveState]:
        """Reserves space for a shard, and returns the states in which it may be written. Raises as `open_stage`."""
        states = STAGING | FULL if for_repair else STAGING
        if self.state in FULL and self.state not in states:
            raise DriveFullError(self.reason)
        if self.state not in states:
            raise DriveError(self.reason)
        if (header.data_id, header.position) in self._writing:
            raise DriveError(BEING_WRITTEN)
        in_index = self._is_in_index(size_hint)
        if for_repair or in_index or size_hint * header.k <= _RECEIVED_BYTES:
            fits = self._space.reserve(size_hint, in_index=in_index, for_repair=for_repair)
        else:  # the client has only announced most of these bytes, and may never send them
            fits = self._space.reserve_announced(size_hint, bucket_of(header.owner))
        if not fits:
            raise DriveFullError("the object does not fit")
        return states

    def _check_answering(self) -> None:
        if self.state not in ANSWERING:
            raise DriveError(self.reason)

    async def check_references(self, checks: Sequence[ReferenceCheck]) -> None:
        """See Drive."""
        self._check_answering()
        await self.reference_checks.add_checks(checks)

    def report_bad_shard(self, header: ShardHeader, reason: str) -> None:
        """See Drive."""
        self._rows.queue_repair(header, reason)

    async def collect(self) -> None:
        """Removes one batch of garbage."""
        await self.garbage.collect()

    async def status(self) -> DriveStatus:
        """See Drive."""
        missing_shards = None
        backlog = Backlog()
        if self.state in ANSWERING:
            # After a DriveError, the state says what is wrong.
            with suppress(DriveError), trio.move_on_after(STATUS_DISK_SECONDS):
                await self.check_location()
                missing_shards, backlog = await self._rows.count_missing_shards(self._unreferenced)
                await self.measure()
                backlog = replace(backlog, garbage_bytes=await self._rows.estimate_garbage())
        reason = self.reason
        if missing_shards is None and self.state in ANSWERING:
            reason = reason or explain_late_status(str(self.root))
        return DriveStatus(
            drive=self.drive_id,
            path=str(self.root),
            position=min(self._acceptor.holdings.positions, default=0),
            state=self.state,
            reason=reason,
            usage=self._space.usage,
            missing_shards=missing_shards,
            holds_hints=backlog.hints > 0,
            backlog=backlog,
            lost_ranges=self.lost_rows.first_ranges,
            scrub=self._scrubber.status() if self._scrubber else None,
            state_directory=self.state_directory,
            errors=self.health.errors.summarize(),
        )

    @property
    def disk(self) -> int:
        """See DriveUsage."""
        return self._space.usage.disk if self._space.usage is not None else 0

    def start_scrub(self) -> None:
        """Starts a scrub of this drive now."""
        if self._scrubber:
            self._scrubber.start_now()

    def pretend(self, fault: InjectedDiskFault) -> None:
        """Injects a disk fault, which lasts until the next call."""
        inject_disk_fault(self._threads.running.injector, fault)
        self._space.counts_as_full = fault is InjectedDiskFault.FULL

    # -- shutdown

    async def aclose(self) -> None:
        """Commits pending changes, records a clean shutdown, and stops the threads.

        This returns within about eleven seconds, even if the disk hangs.
        """
        if self.state in ANSWERING:
            self._threads.running.injector.set(0.0)
        with trio.move_on_after(8) as scope:
            scope.shield = True
            self._registers.rows.chosen_flags.write()
            if await self._finish_file_work():
                if self._scrubber:
                    self._scrubber.save()
                self._commits.batch.ctl["clean"] = b"1"
                self._commits.schedule()
            await self._commits.drain()
        self._writer.stop()
        self._reader.stop()
        self._scanner.stop()
        self._prefetcher.stop()
        self.drop_caches()  # the cycle collector frees a drive late, and never one that was opened at the start
        with trio.move_on_after(3) as scope:
            scope.shield = True
            await self.wait_closed()

    async def wait_closed(self) -> None:
        """Waits, after `aclose`, until all disk I/O has returned and the drive is unlocked."""
        if self._closed is None:
            loop = loop_calls()
            closed = trio.Event()
            close = partial(self._join_threads, checkpoint=not self._commits.failed)
            await start_thread(close, lambda _: loop.soon(closed.set))
            self._closed = closed
        await self._closed.wait()

    def _join_threads(self, *, checkpoint: bool) -> None:
        """Waits for all threads of the drive, and then closes and unlocks its storage. It blocks, and may hang."""
        # A hung commit may still complete and overwrite later writes, so the lock is held until it has returned.
        self._writer.join()
        self._reader.join()
        self._scanner.join()
        self._prefetcher.join()
        self._threads.join()
        try:
            self.storage.close(checkpoint=checkpoint)
        finally:
            self.storage.release()
