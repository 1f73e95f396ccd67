"""A drive in a local directory, which stores registers in its index and shards in files."""

from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import apsw
import trio

from cluster.base.clock import Ballot
from cluster.base.ids import ClusterId, DataId
from cluster.base.runtime import Runtime
from cluster.base.supervision import TaskFailed
from cluster.base.threads import loop_calls, start_thread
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
    Stage,
)
from cluster.drives.index.group_commit import ROLLBACK, GroupCommit, OnCommitted
from cluster.drives.index.group_read import GroupRead
from cluster.drives.index.rows import Batch
from cluster.drives.index.sqlite import CHECKSUM_VFS
from cluster.drives.index.threads import ReaderThread, WriterThread
from cluster.drives.local.background import DriveTasks
from cluster.drives.local.directory import NO_SPACE_FOR_DELETES, DriveDirectory
from cluster.drives.local.file_ops import FileOps
from cluster.drives.local.file_threads import FileThreads
from cluster.drives.local.format import NodeDrive
from cluster.drives.local.free_space import FreeSpace
from cluster.drives.local.garbage import GarbageCollector
from cluster.drives.local.health import DriveHealth
from cluster.drives.local.reconciler import Reconciler
from cluster.drives.local.scrubbing import ScrubTarget
from cluster.drives.local.settings import DriveSettings
from cluster.drives.local.shards.local_shard import LocalShardFile
from cluster.drives.local.shards.reads import ShardReads
from cluster.drives.local.shards.stage import LocalStage
from cluster.drives.rows.layout_copy import (
    LayoutCopy,
    adopt_position,
    restart_commits_at,
    state_by_vote,
)
from cluster.drives.rows.queues.outbox import Outbox
from cluster.drives.rows.queues.reference_checks import ReferenceChecks
from cluster.drives.rows.registers import Registers
from cluster.drives.rows.shards import BEING_WRITTEN, ShardKey, ShardRows
from cluster.drives.running import DiskFaultInjector, InjectedDiskFault, inject_disk_fault
from cluster.drives.throttle import DriveLoad
from cluster.erasure.shard_format import ShardHeader
from cluster.register.acceptor import Acceptor
from cluster.register.anti_entropy import FindLacking
from cluster.register.messages import Failed, NotVoting, ReplyTo, Request
from cluster.register.remote_bodies import ReferenceCheck


class LocalDrive:
    """The Drive implementation for a local directory. Use `open_local_drive` to create an instance."""

    cost = 0.0

    def __init__(
        self,
        directory: DriveDirectory,
        cluster: ClusterId,
        member: NodeDrive,
        runtime: Runtime,
        settings: DriveSettings,
        files: FileOps,
        threads: FileThreads,
    ) -> None:
        self.directory, self.root, self.drive_id = directory, directory.root, member.drive
        self._cluster, self._runtime, self._files, self._threads = cluster, runtime, files, threads
        threads.running.drive = member.drive.hex()[:8]
        self.health = DriveHealth(member.drive, directory.root, runtime.emit)
        self._unreferenced: Collection[DataId] = ()
        self.write_error = ""  # the first commit error, even if it came after leaving service
        self._closed: trio.Event | None = None  # created when closing begins
        soon = partial(loop_calls().soon, self._run_callback)
        self._writer = WriterThread(
            directory.apply, threads.running, self._report_bug, on_idle=directory.writer.drop_cache
        )
        self._reader = ReaderThread(directory.open_reader, threads.running, self._report_bug)
        self._commits = GroupCommit(
            lambda batch, on_committed: self._writer.begin(batch, partial(self._end_commit, on_committed)),
            soon, self._handle_commit_failure,
            incarnation=runtime.rng.getrandbits(63), durable=directory.durable,
        )  # fmt: skip
        self._reads = GroupRead(
            lambda some, deliver: self._reader.begin(some, partial(self._run_callback, deliver)),
            soon, self.health.fail,
        )  # fmt: skip
        self.health.when_out(self._commits.fail, self._reads.fail, threads.fail)
        self._acceptor = Acceptor(
            directory.control,
            set_id=member.set_id,
            position=member.position,
            limits=settings.limits,
        )
        self._registers = Registers(
            self._acceptor,
            self._commits,
            self._reads,
            cache_bytes=settings.cache_bytes,
            last_body=directory.last_body,
            has_changes=directory.has_changes,
            steady_ms=runtime.steady_ms,
            grace_ms=settings.read_grace_ms,
            on_layout=self._apply_layout,
            on_write=settings.on_write,
        )
        self._apply_layout(directory.control.layout)
        self._rows = ShardRows(self._registers, self._commits, self._reads)
        self._rows.on_damage = self.health.report_damage
        self._shards = ShardReads(
            self.root, cluster, files, threads, self._rows,
            bad_shards_allowed=settings.bad_shards_allowed, on_broken=self.health.fail,
        )  # fmt: skip
        self._space = FreeSpace(
            min_free_bytes=settings.min_free_bytes, min_free_ratio=settings.min_free_ratio
        )  # fmt: skip
        # The shards that are being written, reconciled, or cleaned up after an abort.
        self._writing: set[ShardKey] = set()
        throttle = settings.background.throttle(member.drive)
        throttle.load = self._measure_load
        self._reconciler = Reconciler(
            self.root, cluster, self._rows, self._commits, threads, files,
            begin_at=directory.reconciled, writing=self._writing, throttle=throttle,
        )  # fmt: skip
        self._garbage = GarbageCollector(
            self.root, self._rows, threads, files, self._space, settings, throttle
        )
        target = ScrubTarget(
            open_index=directory.open_check, saved=directory.scrub, acceptor=self._acceptor,
            registers=self._registers.rows, rows=self._rows, shards=self._shards,
            commits=self._commits, threads=threads, throttle=throttle, runtime=runtime,
        )  # fmt: skip
        self._scrubber = None if settings.scrubber is None else settings.scrubber(target)
        self.tasks = DriveTasks(
            directory, health=self.health, commits=self._commits, rows=self._rows, threads=threads, files=files,
            space=self._space, runtime=runtime, settings=settings, writing=self._writing,
            jobs=[
                (settings.flags_seconds, self._write_chosen_flags),
                (settings.free_seconds, self._reconcile),
                *([(settings.free_seconds, self._scrubber.run)] if self._scrubber else []),
                (settings.collect_seconds, self._garbage.run),
            ],
        )  # fmt: skip

    @property
    def state(self) -> DriveState:
        """What the drive can do now."""
        return self.health.state

    @property
    def reason(self) -> str:
        """Why the drive is not ACTIVE."""
        return self.health.reason

    def _measure_load(self) -> DriveLoad:
        return DriveLoad(self._commits.durable, self._shards.reads, self._commits.seconds)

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

    def _end_commit(self, on_committed: OnCommitted, batch: Batch, error: str) -> None:
        self.write_error = self.write_error or error
        self._run_callback(on_committed, batch, error)

    def _report_bug(self, error: Exception) -> None:
        """Logs an error with its traceback, unless it is an I/O, SQLite or out-of-memory error."""
        if not isinstance(error, OSError | apsw.Error | MemoryError):
            self._runtime.emit(TaskFailed(task=f"the index of {self.root}", error=error))

    def _handle_commit_failure(self, reason: str) -> None:
        """Takes the drive out of service. It becomes FAULTY unless it is out of space or the error is transient."""
        if self.directory.is_out_of_space:
            self.health.take_out(DriveState.EXHAUSTED, f"{NO_SPACE_FOR_DELETES}: {reason}")
        elif self.directory.may_retry:
            self.health.take_out(DriveState.MISSING, f"{reason}; reopening the drive")
        else:
            self.health.fail(reason)

    def _apply_layout(self, layout: bytes) -> None:
        """Adopts the position and the vote that a new layout gives the drive."""
        self._has_position = adopt_position(self._acceptor, layout, self.drive_id)
        health = self.health
        health.set_state(*state_by_vote(health.state, health.reason, voting=self._acceptor.voting))

    # -- registers

    async def _reconcile(self) -> None:
        if self._has_position:  # shard rows refer to the drive's position
            await self._reconciler.run()

    async def _write_chosen_flags(self) -> None:
        await self._registers.rows.chosen_flags.wait()
        self._registers.rows.chosen_flags.write()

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
    def is_in_sync(self) -> bool:
        """See HostedDrive."""
        return self._registers.is_in_sync

    @property
    def watermark(self) -> CommitWatermark:
        """See HostedDrive."""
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
        return restart > self.directory.durable or (restart > 0 and not self.directory.rollback)

    def check_rollback(self, watermark: CommitWatermark) -> None:
        """See HostedDrive."""
        lost = self._commits.find_rollback(watermark)
        if lost:
            # The loss is recorded on the drive itself, because its node may have no other drive.
            self.directory.rollback = lost
            self._commits.batch.ctl[ROLLBACK] = lost.encode()
            self._commits.when_durable(self._commits.seq, lambda _: self.health.fail(lost))

    def submit(self, request: Request, reply: ReplyTo) -> None:
        """See Drive."""
        if self.health.state in ANSWERING:
            if isinstance(request, FindLacking):
                self._reconciler.advance(request.data, self._acceptor.position)
            self._registers.handle(request, reply)
        elif self._commits.failed:
            reply(Failed(self.reason))
        else:
            reply(NotVoting(self.reason))

    # -- shards

    def open_stage(self, header: ShardHeader, size_hint: int, *, for_repair: bool = False) -> Stage:
        """See Drive."""
        states = STAGING | FULL if for_repair else STAGING
        if self.state in FULL and self.state not in states:
            raise DriveFullError(self.reason)
        if self.state not in states:
            raise DriveError(self.reason)
        if (header.data_id, header.position) in self._writing:
            raise DriveError(BEING_WRITTEN)
        if not self._space.reserve(size_hint, for_repair=for_repair):
            raise DriveFullError("the object does not fit")
        return LocalStage(
            self.root, self._cluster, header, health=self.health, rows=self._rows, threads=self._threads,
            files=self._files, discard_later=self.tasks.discard_later, writing=self._writing, states=states,
            awaits_record=header.home is None and not for_repair,
        )  # fmt: skip

    async def read_blocks(
        self,
        header: ShardHeader,
        first: int,
        lengths: Sequence[int],
        into: Sequence[memoryview] | None = None,
    ) -> Sequence[memoryview]:
        """See Drive."""
        self._check_answering()
        return await self._shards.read_blocks(header, first, lengths, into)

    async def read_digests(self, header: ShardHeader, stripes: int) -> bytes:
        """See Drive."""
        self._check_answering()
        return await self._shards.read_digests(header, stripes)

    def find_local(self, header: ShardHeader) -> LocalShardFile | None:
        """See Drive."""
        if self.state not in ANSWERING:
            return None
        self._shards.reads += 1
        return LocalShardFile(
            self.root,
            self._cluster,
            header,
            self._files,
            self._shards.cached,
            self._threads.running,
        )

    async def stat_shard(self, data_id: DataId, position: int) -> int | None:
        """See Drive."""
        self._check_answering()
        return await self._shards.stat(data_id, position)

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
        await self._garbage.collect()

    async def status(self) -> DriveStatus:
        """See Drive."""
        repair, backlog = None, Backlog()
        if self.state in ANSWERING:
            with suppress(DriveError):  # the state then says what is wrong
                await self.tasks.guard_directory()
                repair, backlog = await self._rows.count_missing_shards(self._unreferenced)
                await self.tasks.measure()
        return DriveStatus(
            drive=self.drive_id,
            path=str(self.root),
            set_id=self._acceptor.set_id,
            position=self._acceptor.position,
            state=self.state,
            reason=self.reason,
            usage=self._space.usage,
            missing_shards=repair,
            holds_hints=backlog.hints > 0,
            backlog=backlog,
            scrub=self._scrubber.status() if self._scrubber else None,
        )

    def start_scrub(self) -> None:
        """Starts a scrub of this drive now."""
        if self._scrubber:
            self._scrubber.start_now()

    def pretend(self, fault: InjectedDiskFault) -> None:
        """Injects a disk fault, which lasts until the next call."""
        inject_disk_fault(self._threads.running.brake, fault)
        self._space.counts_as_full = fault is InjectedDiskFault.FULL

    # -- shutdown

    async def aclose(self) -> None:
        """Commits pending changes, records a clean shutdown, and stops the threads.

        This returns within about eleven seconds, even if the disk hangs.
        """
        if self.state in ANSWERING:
            self._threads.running.brake.set(0.0)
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
        with trio.move_on_after(3) as scope:
            scope.shield = True
            await self.wait_closed()

    async def wait_closed(self) -> None:
        """Waits, after `aclose`, until all disk I/O has returned and the directory is unlocked."""
        if self._closed is None:
            loop, closed = loop_calls(), trio.Event()
            close = partial(self._join_threads, checkpoint=not self._commits.failed)
            await start_thread(close, lambda _: loop.soon(closed.set))
            self._closed = closed
        await self._closed.wait()

    async def _finish_file_work(self) -> bool:
        """Removes the files of aborted stages and waits briefly for file I/O to end. Returns whether it succeeded."""
        if self._commits.failed:
            return False
        with trio.move_on_after(2) as scope:
            try:
                await self.tasks.remove_discarded()
            except OSError:
                return False
            await self._threads.wait_idle()
        return not scope.cancelled_caught

    def _join_threads(self, *, checkpoint: bool) -> None:
        # A hung commit may still complete and overwrite later writes, so the lock is held until it has returned.
        self._writer.join()
        self._reader.join()
        self._threads.join()
        try:
            self.directory.close(checkpoint=checkpoint)
        finally:
            self.directory.release()


@asynccontextmanager
async def open_local_drive(
    root: Path,
    cluster: ClusterId,
    member: NodeDrive,
    runtime: Runtime,
    *,
    settings: DriveSettings | None = None,
    files: FileOps | None = None,
    vfs: str = CHECKSUM_VFS,
    brake: DiskFaultInjector | None = None,
    acknowledged: int = 0,
    check_index: bool = False,
    quarantine: bool = False,
) -> AsyncIterator[LocalDrive]:
    """Opens a drive and runs its threads and background tasks for the duration of the block.

    See DriveDirectory for `acknowledged`, `check_index` and the errors raised. A drive that was rolled back starts as
    FAULTY. With `quarantine`, it answers requests instead, but does no background work.
    """
    settings, files, threads = settings or DriveSettings(), files or FileOps(), FileThreads(brake)
    directory = await _open_directory(
        threads,
        partial(
            DriveDirectory, root, member.drive, files, vfs, ballast_bytes=settings.ballast_bytes,
            acknowledged=acknowledged, check_index=check_index,
        ),
    )  # fmt: skip
    try:
        drive = LocalDrive(directory, cluster, member, runtime, settings, files, threads)
    except BaseException:  # for example, a thread could not be started
        directory.close()
        directory.release()
        raise
    try:
        if quarantine:
            yield drive
            return
        if directory.rollback:
            drive.health.fail(directory.rollback)
        else:
            await drive.tasks.measure()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(drive.tasks.run)
            yield drive
            nursery.cancel_scope.cancel()
    finally:
        await drive.aclose()


async def _open_directory(
    threads: FileThreads, opening: Callable[[], DriveDirectory]
) -> DriveDirectory:
    """Opens the directory in a thread. If the caller is cancelled, the thread closes it again."""
    is_given_up = False

    def work() -> DriveDirectory:
        threads.running.brake.hold()
        threads.running.brake.check_write()
        directory = opening()
        if is_given_up:
            directory.close()
            directory.release()
        return directory

    try:
        return await threads.run(work, may_take_long=True)
    except trio.Cancelled:
        is_given_up = True
        raise
