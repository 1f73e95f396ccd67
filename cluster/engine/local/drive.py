"""A drive in a local directory, which stores registers in its index and shards in files."""

from collections.abc import AsyncIterator, Callable, Collection, Iterable, Sequence
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path

import trio
from msgspec.structs import replace

from cluster.base.ids import ClusterId, DataId, DriveId
from cluster.base.runtime import Runtime
from cluster.base.threads import loop_calls
from cluster.drives.disk_errors import DiskErrorKind
from cluster.drives.drive import (
    ANSWERING,
    STAGING,
    CommitWatermark,
    DriveError,
    DriveState,
    DriveStatus,
    IndexStatus,
    Stage,
)
from cluster.engine.index.losses import Losses
from cluster.engine.index.rows import ShardRow
from cluster.engine.index.sqlite import CHECKSUM_VFS
from cluster.engine.local.background import DriveTasks
from cluster.engine.local.directory import DriveDirectory
from cluster.engine.local.error_counter import ErrorCounter
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.local.format import NodeDrive
from cluster.engine.local.index_damage.former_indexes import (
    find_former_indexes,
    remove_former_indexes,
)
from cluster.engine.local.index_damage.journal.copied_shards import CopiedShards
from cluster.engine.local.index_damage.journal.opening import RESTORED
from cluster.engine.local.index_damage.journal.scrub import JournalScrub
from cluster.engine.local.index_damage.journal_tasks import JournalTasks
from cluster.engine.local.index_damage.pages.repair import is_being_filled
from cluster.engine.local.index_damage.pages.tables import FOUND_BY_SCRUB
from cluster.engine.local.index_damage.recovery import IndexRecovery
from cluster.engine.local.index_damage.tree_scrub import IndexTrees
from cluster.engine.local.kinds.indexed_drive import IndexedDrive
from cluster.engine.local.kinds.lifetime import run_drive
from cluster.engine.local.kinds.periodic import Follower, Job
from cluster.engine.local.kinds.storage import DriveOpening
from cluster.engine.local.medium import is_bad_sector
from cluster.engine.local.medium_scrub import LocalMedium
from cluster.engine.local.reconciler import Reconciler
from cluster.engine.local.scrubber_interface import ShardCheck
from cluster.engine.local.settings import DriveSettings
from cluster.engine.local.shards.files import set_aside, shard_path
from cluster.engine.local.shards.group_sync import GroupSync
from cluster.engine.local.shards.lease import ShardLease
from cluster.engine.local.shards.local_shard import LocalShardFile
from cluster.engine.local.shards.reads import ShardReads
from cluster.engine.local.shards.stage import LocalStage
from cluster.engine.local.shards.unindexed import UnindexedShards
from cluster.engine.os_errors import (
    INDEX_DAMAGED,
    ErrorClass,
    IndexFault,
    StorageFailure,
    classify_error,
)
from cluster.engine.rows.shards import ShardKey
from cluster.engine.rows.small_shards import row_shard_limit
from cluster.engine.running_calls import DiskFaultInjector
from cluster.erasure.shard_format import ShardHeader
from cluster.layout.quorum import Quorum
from cluster.register.anti_entropy import FindLacking
from cluster.register.messages import ReplyTo, Request, Withdraw

_WITHOUT_INDEX = frozenset({DriveState.FAULTY, DriveState.EXHAUSTED, DriveState.MOVING})
_NOTE_SECONDS = 30.0


class LocalDrive(IndexedDrive):
    """The Drive implementation for a local directory. Use `open_local_drive` to create an instance."""

    def __init__(
        self,
        directory: DriveDirectory,
        cluster: ClusterId,
        opening: DriveOpening,
        files: FileOps,
        threads: FileThreads,
    ) -> None:
        self.directory = directory
        self._cluster = cluster
        self._files = files
        super().__init__(directory, opening, threads)
        self.health.errors.index_place = None
        if directory.external_index:
            self._space.separate_index()
            self.health.errors.index_place = directory.index_root, directory.external_index.device
        for name, damage in directory.small_files.found_at_opening.items():
            self.health.report_error(DiskErrorKind.of_read(damage), name, damage)
        self._leased: set[ShardKey] = set()
        self._is_closing = False
        self._busy_gateways: set[object] = set()  # those with a long call in progress
        self._gateways_idle = trio.lowlevel.ParkingLot()
        self._open_shard_files()
        self._prepare_file_tasks()
        self._prepare_index_recovery()

    def _open_shard_files(self) -> None:
        """Creates what syncs the shard files, and what reads them with and without the index."""
        root = self.directory.root
        settings = self._settings
        self._syncs = GroupSync(
            self._threads,
            self._files,
            self._judge_write_error,
            self._writing,
            settings.slow_sync_seconds,
        )
        self._shards = ShardReads(
            root,
            self._cluster,
            self._files,
            self._threads,
            self._rows,
            bad_shards_allowed=settings.bad_shards_allowed,
            health=self.health,
        )
        # It has its own threads, because those of a drive that is out of service refuse all work.
        self._unindexed = UnindexedShards(
            root,
            self._cluster,
            self.drive_id,
            self._files,
            FileThreads(self._threads.running.injector),
            settings.hung_seconds,
        )

    def _prepare_file_tasks(self) -> None:
        """Creates the background work that looks after the directory, its files and its free space."""
        self._reconciler = Reconciler(
            self.directory.root,
            self._cluster,
            self._rows,
            self._commits,
            self._threads,
            self._files,
            begin_at=self.directory.reconciled,
            writing=self._writing,
            throttle=self._throttle,
            knows_its_shards=self._knows_its_shards,
        )
        self.tasks = DriveTasks(
            self.directory,
            health=self.health,
            commits=self._commits,
            rows=self._rows,
            threads=self._threads,
            files=self._files,
            space=self._space,
            settings=self._settings,
            writing=self._writing,
            throttle=self._throttle,
            runtime=self._runtime,
        )

    def _prepare_index_recovery(self) -> None:
        """Creates the background work of `index_damage`, and has all damage to the index reported to it."""
        self._recovery = IndexRecovery(
            self.directory,
            self._registers,
            self._rows,
            self._threads,
            self.health,
            self._throttle,
            self._runtime.emit,
            self._restore_table,
        )
        self._registers.rows.on_bad_body = self._recovery.report_bad_body
        self._registers.rows.on_corrupt = self._leave_for_rebuild
        self.journal = JournalTasks(
            self.directory,
            self._commits,
            self._threads,
            self.health,
            self._space,
            self.measure,
            self.garbage,
            self._throttle.switch,
            self._runtime.emit,
        )
        self.journal.report_opening()
        self.directory.repair.on_cut = partial(
            loop_calls().soon, self._run_callback, self._recovery.report
        )

    def _leave_for_rebuild(self) -> None:
        """Handles a corrupt row by taking the drive out of service, if its journal can rebuild the index.

        Otherwise the loss of the row could be committed, and would reach the journal, too.
        """
        if self.directory.journal.is_current:
            failure = StorageFailure(
                f"{INDEX_DAMAGED}: a row fails its checksum", IndexFault.CORRUPT
            )
            self.health.fail(failure, DiskErrorKind.CHECKSUM)

    def compare_with_siblings(self) -> None:
        """Takes the drives out of service that were copied earlier than others of the running node."""
        directory = self.directory

        def check(commit: int) -> None:
            if commit > directory.durable and self.state in ANSWERING and not directory.rollback:
                self.check_rollback(CommitWatermark(0, commit))

        prepared = directory.prepared
        is_unjournaled_copy = prepared.copy.includes_index and prepared.end is None
        self._settings.siblings.compare(
            self.drive_id, directory.sibling_commits, check if is_unjournaled_copy else None
        )

    async def examine_copy[T](self, work: Callable[[CopiedShards], T]) -> T:
        """Runs `work` on the committed rows in a thread. Raises DriveError, or what `work` raises."""
        root = self.directory.root

        def examine() -> T:
            with closing(self.directory.open_reader()) as index:
                return work(CopiedShards(root, self._cluster, self._files, index))

        return await self._threads.run(examine, may_take_long=True)

    def queue_missing(self, shards: Iterable[ShardRow]) -> None:
        """Queues the shards that a restored copy lacks for repair, so that no new object shares their data."""
        for shard in shards:
            self._rows.queue_repair(shard, "the restored copy lacks its file")

    async def end_restore(self) -> None:
        """Records that a restored copy has been examined. Raises DriveError."""
        self._commits.batch.ctl[RESTORED] = b""
        if not await self._commits.committed(self._commits.seq):
            raise DriveError(self._commits.failed)
        self.directory.restored_ms = 0

    def _has_journal(self) -> bool:
        return self.directory.journal.is_current

    def _find_losses(self) -> Losses:
        return self.directory.repair.losses

    def _apply_layout(self) -> None:
        """Also tells the index whether this drive alone is a read quorum, which calls for stricter checks."""
        super()._apply_layout()
        layout = self._acceptor.holdings.layout
        self.directory.repair.is_quorum = layout is not None and Quorum(layout.n).read == 1

    def _knows_its_shards(self) -> bool:
        """Returns whether each shard that a record needs from this drive has a row, or is in the repair queue."""
        layout = self._acceptor.holdings.layout
        is_filled = layout is None or not is_being_filled(layout, self.drive_id)
        return is_filled and not self.directory.repair.detachments

    async def _remove_former_indexes(self) -> None:
        """Deletes the indexes from before a renewal when the rebuild has ended, or cannot go on without their space."""
        root = self.directory.root
        formers = await self._threads.run(partial(find_former_indexes, root))
        if not formers:
            await trio.sleep_forever()
        if self._space.is_short or await self._has_replaced(formers):
            await self._threads.run(partial(remove_former_indexes, root), may_take_long=True)

    async def _has_replaced(self, formers: Collection[DriveId]) -> bool:
        """Returns whether the layout names none of these former drives any more, and this one has all its shards."""
        layout = self._acceptor.holdings.layout
        if layout is None or not self._knows_its_shards():
            return False
        for partition in layout.partitions:
            for position in partition.positions:
                if any(ref and ref.drive in formers for ref in (position.ref, position.previous)):
                    return False
        missing_shards, _ = await self._rows.count_missing_shards(self._unreferenced)
        return not missing_shards

    def _restore_table(self, table: str) -> None:
        """Starts the scans that bring back what a table of the index has lost."""
        if table == "shard":
            self._reconciler.restart()
        if table in FOUND_BY_SCRUB and self._scrubber:
            self._scrubber.check_rows_again()

    def _list_followers(self) -> list[Follower]:
        seconds = self._settings.free_seconds
        followers = [
            Follower(seconds, self._follow_commits, self.tasks.must_watch_space),
            Follower(seconds, self.journal.sync),
        ]
        if self.directory.external_index:
            followers.append(Follower(_NOTE_SECONDS, self._note_index))
        return followers

    def _list_jobs(self) -> list[tuple[float, Job]]:
        seconds = self._settings.free_seconds
        return [
            (0.0, self._syncs.run),
            (0.0, self.journal.rewrite),
            (seconds, self.tasks.follow_discards),
            (seconds, self._reconcile),
            (seconds, self._recovery.restore),
            (seconds, self._recovery.release),
            (seconds, self._recovery.explain_bad_body),
            (self._settings.collect_seconds, self._remove_former_indexes),
            (self._settings.collect_seconds, self.tasks.reclaim),
        ]

    async def _follow_commits(self) -> None:
        """Measures the space and checkpoints the log, and frees space if new rows need that of the journal."""
        await self.tasks.follow_commits()
        if self._space.displaces_journal(0, in_index=True):
            await self._free_space_for(0)

    async def _note_index(self) -> None:
        """Notes the last commit and the layout on the drive, in case its external index is lost or stale."""
        assert self.directory.external_index is not None
        await self._threads.run(
            partial(self.directory.external_index.note, self._commits.durable, self.layout.data)
        )

    async def status(self) -> DriveStatus:
        """See Drive."""
        status = await super().status()
        external = self.directory.external_index
        if external is None:
            return status
        usage = self._space.of_index.usage
        errors = self.health.errors.summarize_index()
        total, free = (usage.total, usage.free) if usage else (0, 0)
        directory = str(self.directory.index_root.parent)
        return replace(status, index=IndexStatus(directory, external.disk, total, free, errors))

    async def check_location(self) -> None:
        """See IndexedDrive."""
        await self.tasks.guard_directory()

    async def measure(self) -> None:
        """See IndexedDrive."""
        await self.tasks.measure()

    def _count_reads(self) -> int:
        return self._shards.reads

    # -- registers

    def submit(self, request: Request, reply: ReplyTo) -> Withdraw | None:
        """See Drive. Shards about which FindLacking asks are reconciled first, so that they do not seem to be lost."""
        if isinstance(request, FindLacking):
            for position in self._acceptor.holdings.positions:
                self._reconciler.advance(request.data, position)
        return IndexedDrive.submit(self, request, reply)

    async def _reconcile(self) -> None:
        # Shard rows refer to the drive's position. In a restored copy, files without rows are set aside first.
        if self._acceptor.holdings.positions and not self.directory.restored_ms:
            await self._reconciler.run()

    # -- shards

    def _must_free_space(self, size: int) -> bool:
        """Also returns True if the shard fits only in the space that the journal takes."""
        displaces_journal = self._space.displaces_journal(size, in_index=self._is_in_index(size))
        return (displaces_journal and self.state in STAGING) or super()._must_free_space(size)

    async def _free_space_for(self, size: int) -> None:
        """Removes garbage, and then the journal if the shard needs its space, too."""
        await super()._free_space_for(size)
        try:
            await self.journal.give_way(size, in_index=self._is_in_index(size))
        except OSError as error:
            raise self.health.handle_write_error(error) from error

    def _admit(
        self, header: ShardHeader, size_hint: int, *, for_repair: bool
    ) -> Collection[DriveState]:
        states = super()._admit(header, size_hint, for_repair=for_repair)
        self._space.note_shard((header.data_id, header.position), size_hint)
        return states

    def _make_stage(
        self, header: ShardHeader, states: Collection[DriveState], *, for_repair: bool
    ) -> Stage:
        return LocalStage(
            self.directory.root,
            self._cluster,
            header,
            health=self.health,
            rows=self._rows,
            threads=self._threads,
            files=self._files,
            syncs=self._syncs,
            discard_later=self.tasks.discard_later,
            writing=self._writing,
            row_bytes=row_shard_limit(self._acceptor.holdings.layout),
            states=states,
            awaits_record=not for_repair,
            # A repair has reserved the space for its commit already.
            reserve_log=None if for_repair else self._space.of_index.reserve_log,
        )

    def lease_shard(self, header: ShardHeader, size_hint: int) -> ShardLease | None:
        """Admits a shard whose file a gateway writes, or returns None if it must use `open_stage`.

        It raises the same errors as that method.
        """
        if self._is_closing or self._must_free_space(size_hint):
            return None
        self._admit(header, size_hint, for_repair=False)
        return ShardLease(
            root=self.directory.root,
            header=header,
            report=self._judge_write_error,
            rows=self._rows,
            files=self._files,
            syncs=self._syncs,
            discard_later=self.tasks.discard_later,
            reconcile=self._reconciler.add_abandoned,
            writing=self._writing,
            leased=self._leased,
        )

    def _judge_write_error(self, error: OSError) -> DriveError:
        """Updates the drive's state after a failed write or sync of a file, and returns the error for the writer."""
        if classify_error(error) is ErrorClass.BROKEN:
            self.write_failure = self.write_failure or StorageFailure(f"a write failed: {error}")
        return self.health.handle_write_error(error)

    def note_activity(
        self, gateway: object, reads: int, oldest_seconds: float, bodies: Collection[DataId] = ()
    ) -> None:
        """Records a gateway's report on its direct access to the drive's shard files.

        It has made `reads` reads, of these `bodies`, which are then protected from early removal. `oldest_seconds` is
        the age of its oldest call in progress, or 0. The drive leaves service if that call hangs.
        """
        self._shards.reads += reads
        for body in bodies:
            self.garbage.reads.note(body)
        if oldest_seconds:
            self._busy_gateways.add(gateway)
        else:
            self._busy_gateways.discard(gateway)
            self._gateways_idle.unpark_all()
        self.periodic.judge_call(oldest_seconds, "a read, write or sync of a file")

    async def read_blocks(
        self,
        header: ShardHeader,
        first: int,
        lengths: Sequence[int],
        into: Sequence[memoryview] | None = None,
    ) -> Sequence[memoryview]:
        """See Drive."""
        try:
            self._check_answering()
            self.garbage.reads.note(header.data_id)
            return await self._shards.read_blocks(header, first, lengths, into)
        except DriveError:
            if self.state not in _WITHOUT_INDEX:
                raise
        return await self._unindexed.read_blocks(header, first, lengths)

    async def read_digests(self, header: ShardHeader, stripes: int) -> bytes:
        """See Drive."""
        try:
            self._check_answering()
            return await self._shards.read_digests(header, stripes)
        except DriveError:
            if self.state not in _WITHOUT_INDEX:
                raise
        return await self._unindexed.read_digests(header, stripes)

    def find_local(self, header: ShardHeader) -> LocalShardFile | None:
        """See Drive."""
        if self.state not in ANSWERING:
            return None
        self._shards.reads += 1
        self.garbage.reads.note(header.data_id)
        return LocalShardFile(
            self.directory.root,
            self._cluster,
            header,
            self._files,
            self._shards.cached,
            self._threads.running,
        )

    async def stat_shard(self, data_id: DataId, position: int) -> int | None:
        """See Drive."""
        self.garbage.downloads.note(data_id)
        self._check_answering()
        is_unscanned = self._reconciler.is_ahead((data_id, position))
        size = await self._shards.stat(data_id, position)
        if size is None and is_unscanned and await self._shards.has_file(data_id, position):
            raise DriveError("the file of the shard has yet to be verified")
        return size

    def _make_medium(self) -> LocalMedium:
        return LocalMedium(
            self.directory,
            self._cluster,
            self._files,
            self._threads,
            self.health,
            IndexTrees(self.directory),
            JournalScrub(self.directory.root, self.directory.journal, self._files),
        )

    def begin_check(self, row: ShardRow) -> ShardCheck:
        """See IndexedDrive."""
        return self._shards.begin_check(row)

    async def _set_aside(self, shards: Sequence[ShardKey]) -> None:
        await self._threads.run(lambda: set_aside(self.directory.root, shards, self._files))

    async def _unlink(self, shards: Sequence[ShardKey]) -> None:
        def work() -> None:
            for data_id, position in shards:
                try:
                    self._files.unlink(shard_path(self.directory.root, data_id, position))
                except OSError as error:  # a file behind a bad directory block or inode stays
                    if not is_bad_sector(error, self.directory.root, self._files):
                        raise

        await self._threads.run(work)

    # -- shutdown

    async def wait_closed(self) -> None:
        """See IndexedDrive. It also waits for the calls that hang in gateways."""
        await super().wait_closed()
        while self._busy_gateways:
            await self._gateways_idle.park()

    async def _finish_file_work(self) -> bool:
        """Removes the files of aborted stages and waits briefly for file I/O to end. Returns whether it succeeded."""
        self._is_closing = True
        has_unknown_files = bool(self._leased or self._reconciler.abandoned)
        self._leased.clear()
        if self._commits.failed or has_unknown_files:
            return False
        with trio.move_on_after(2) as scope:
            try:
                await self.tasks.remove_discarded()
            except OSError:
                return False
            await self._threads.wait_idle()
        return not scope.cancelled_caught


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
    injector: DiskFaultInjector | None = None,
    acknowledged: int = 0,
    unjournaled: int = 0,
    knows_last_commit: bool = False,
    check_index: bool = False,
    is_alone: bool = True,
    quarantine: bool = False,
    errors: ErrorCounter | None = None,
) -> AsyncIterator[LocalDrive]:
    """Opens a drive and runs its threads and background tasks for the duration of the block.

    See DriveDirectory for the checks of the index and the errors raised. A drive that was rolled back starts as
    FAULTY. With `quarantine`, it answers requests instead, but does no background work.
    """
    opening = DriveOpening(
        drive=member.drive,
        position=member.position,
        runtime=runtime,
        settings=settings or DriveSettings(),
        injector=injector,
        acknowledged=acknowledged,
        quarantine=quarantine,
        errors=errors,
    )
    files = files or FileOps()

    def open_directory() -> DriveDirectory:
        directory = DriveDirectory(
            root,
            member.drive,
            files,
            vfs,
            ballast_bytes=opening.settings.ballast_bytes,
            acknowledged=acknowledged,
            unjournaled=unjournaled,
            knows_last_commit=knows_last_commit,
            check_index=check_index,
            is_alone=is_alone,
            index_directories=opening.settings.index_directories,
            siblings=opening.settings.siblings,
        )
        directory.fall_back(cluster, opening.settings.read_grace_ms)
        return directory

    def make_drive(directory: DriveDirectory, threads: FileThreads) -> LocalDrive:
        return LocalDrive(directory, cluster, opening, files, threads)

    async with run_drive(opening, open_directory, make_drive) as drive:
        drive.compare_with_siblings()
        yield drive
