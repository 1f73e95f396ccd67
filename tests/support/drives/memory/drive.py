"""A drive in memory, for the simulator.

It shares the code for registers and shard rows with real drives, and can have every fault.

Writes are pending until their batch commits, and a crash loses them. The drive uses no thread, no clock but Trio's and
no randomness but the Random that is passed in: a run under virtual time depends on its seed alone.
"""

from collections.abc import Callable, Collection, Sequence
from functools import partial

import attrs
import trio

from cluster.base.ids import DataId, DriveId, RowKey
from cluster.base.runtime import Runtime
from cluster.drives.drive import (
    ANSWERING,
    STAGING,
    Blob,
    CommitWatermark,
    DriveError,
    DriveFullError,
    DriveState,
    DriveStatus,
    DriveUsage,
    ShardCorruptError,
    ShardMissingError,
    Stage,
)
from cluster.engine.index.group_commit import (
    COMMIT_SEQ,
    GroupCommit,
    OnCommitted,
    describe_rollback,
)
from cluster.engine.index.group_read import Deliver, GroupRead, Read, Result
from cluster.engine.index.incarnations import INCARNATIONS, Incarnations
from cluster.engine.index.reads.queries import SLICE_SECONDS
from cluster.engine.index.rows import Batch, ShardRow
from cluster.engine.os_errors import StorageFailure
from cluster.engine.rows.layout_copy import LayoutCopy, state_by_vote
from cluster.engine.rows.outdated_rows import OutdatedRows
from cluster.engine.rows.queues.outbox import Outbox
from cluster.engine.rows.queues.reference_checks import ReferenceChecks
from cluster.engine.rows.queues.repair_queue import measure_backlog
from cluster.engine.rows.registers import Registers
from cluster.engine.rows.scan_cursors import ScanCursors
from cluster.engine.rows.shards import BEING_WRITTEN, ShardKey, ShardRows
from cluster.engine.rows.sync_checkpoints import SyncCheckpoints
from cluster.erasure.shard_format import ShardHeader, block_crc
from cluster.register.acceptor import Acceptor
from cluster.register.age_rule import Limits
from cluster.register.messages import Failed, Reply, ReplyTo, Request, ScanRow, Skip, Withdraw
from cluster.register.remote_bodies import ReferenceCheck
from tests.support.drives.memory.disk_image import DiskImage, StoredShard
from tests.support.sim.clock import call_at

_COLLECT_BATCH = 256
_NOTICE_SECONDS = 0.0  # until the event loop sees a commit; the simulator lengthens it
_RECONCILE_SECONDS = 2.0
_ALL_BODIES = DataId(bytes(16)), DataId(b"\xff" * 16)


@attrs.define(kw_only=True)
class Faults:
    """The faults that the drive has now. The simulator sets and clears them."""

    commit_seconds: float = 0.002
    read_seconds: float = 0.001
    row_seconds: float = 0.0  # for each row that a listing reads, as from a cold disk
    asleep_until: float = 0.0  # the Trio time before which the disk does nothing
    hung: bool = False  # accepts all requests, answers none
    full: bool = False
    out_of_space: bool = False  # full, with hardly any space for records
    fsync_fails: bool = False
    fsync_lies: bool = False  # for shard files; for the index, the commit number would show it
    reads_fail: bool = False
    eio_rate: float = 0.0  # share of the writes of blocks and batches that fail


class MemoryDrive:
    """See cluster.drives.drive.Drive. `nursery` must outlive the drive."""

    inflow = None
    cost = 0.0

    def __init__(
        self,
        drive_id: DriveId,
        runtime: Runtime,
        nursery: trio.Nursery,
        *,
        position: int = 0,
        limits: Limits | None = None,
        grace_ms: int = 900_000,
        cache_bytes: int = 24 << 20,
        capacity: int = 1 << 40,
        on_write: Callable[[RowKey], None] = lambda _: None,
    ) -> None:
        self.drive_id = drive_id
        self.capacity = capacity  # bytes, of which half are reported as free
        self._runtime, self._nursery = runtime, nursery
        self._position = position
        self._forgiven: Collection[DataId] = ()
        self._limits, self._grace_ms, self._cache_bytes = limits, grace_ms, cache_bytes
        self._on_write = on_write
        self.on_activity: Callable[[], None] = lambda: None  # the process that hosts it sets this
        self.disk = DiskImage()
        self.faults = Faults()
        self.rows_scanned = 0  # for listings, while `row_seconds` is set
        self._state, self.reason = DriveState.ACTIVE, ""
        self._failed_batch: Batch | None = (
            None  # its fsync failed, and it may be on the disk or not
        )
        self._rollback = ""
        self._starts = 0  # callbacks of an earlier start do nothing
        self._start()

    def _start(self) -> None:
        self._starts += 1
        self._failed_batch = None
        index = self.disk.index
        self._commits = GroupCommit(
            partial(self._begin_commit, self._starts),
            self._soon,
            partial(self._commit_failed, self._starts),
            incarnation=self._starts,
            durable=int(index.ctl.get(COMMIT_SEQ, b"0")),
        )
        self.incarnations = Incarnations(
            self._commits, index.ctl.get(INCARNATIONS, b""), lambda: self.layout.data
        )
        self._reads = reads = GroupRead(partial(self._begin_reads, self._starts), self._soon)
        self._acceptor = Acceptor(index.control(), position=self._position, limits=self._limits)
        self._registers = Registers(
            self.drive_id,
            self._acceptor,
            self._commits,
            reads,
            cache_bytes=self._cache_bytes,
            last_body=index.last_body(),
            has_changes=index.has_changes(),
            steady_ms=self._runtime.steady_ms,
            grace_ms=self._grace_ms,
            on_layout=self._apply_layout,
            on_write=self._on_write,
            on_activity=lambda: self.on_activity(),  # noqa: PLW0108 - it is replaced later
            losses=lambda: self.disk.index.losses,
        )
        self._apply_layout()
        self.lost_rows = self._registers.lost_rows
        self._rows = ShardRows(self._registers, self._commits, reads)
        self.writing: set[ShardKey] = set()  # shards that have a writer, or are being removed again

    @property
    def state(self) -> DriveState:
        """The current state of the drive."""
        if self._state is not DriveState.ACTIVE:
            return self._state
        if self.faults.out_of_space:
            return DriveState.OUT_OF_SPACE
        return DriveState.READONLY if self.faults.full else DriveState.ACTIVE

    def _set_state(self, state: DriveState, reason: str) -> None:
        self._state, self.reason = state, reason
        self.on_activity()

    # -- the disk

    def _soon(self, call: Callable[[], None]) -> None:
        self._later(0.0, call)

    def _later(self, seconds: float, call: Callable[[], None]) -> None:
        call_at(trio.current_time() + seconds, call, self._nursery)

    def _begin_commit(self, start: int, batch: Batch, landed: OnCommitted) -> None:
        seconds = self._about(self.faults.commit_seconds)
        self._later(seconds, partial(self._commit, start, batch, landed))

    def _commit(self, start: int, batch: Batch, landed: OnCommitted) -> None:
        def notify() -> None:
            if start == self._starts:
                landed(batch, failure)

        if start != self._starts:
            return
        if self.faults.fsync_fails or self.hits_eio():
            failure, self._failed_batch = StorageFailure("fsync failed"), batch
        else:
            self.disk.index.apply(batch)
            failure, batch.is_written = None, True
        if _NOTICE_SECONDS:
            self._later(_NOTICE_SECONDS, notify)
        else:
            notify()

    def _commit_failed(self, start: int, failure: StorageFailure) -> None:
        if start == self._starts and self._state is not DriveState.MISSING:
            self._set_state(DriveState.FAULTY, failure.reason)
            self._reads.fail(failure.reason)

    def _begin_reads(self, start: int, reads: list[Read], deliver: Deliver) -> None:
        def answer() -> None:
            if start == self._starts:
                deliver(results if is_early else self._read_index(reads))

        # Half of the reads miss commits of the last moment, as a late thread of a real drive does.
        is_early = self._runtime.rng.random() < 0.5 or self.faults.row_seconds > 0
        before = self.rows_scanned
        results = self._read_index(reads) if is_early else []
        scanning = (self.rows_scanned - before) * self.faults.row_seconds
        self._later(self._about(self.faults.read_seconds + scanning), answer)

    def _read_index(self, reads: list[Read]) -> list[Result]:
        index = _IndexWithShards(self)
        return [(done, work(index), None, False) for work, done in reads]

    async def _wait(self, seconds: float) -> None:
        await trio.sleep(self._about(seconds))

    def _about(self, seconds: float) -> float:
        waking = max(0.0, self.faults.asleep_until - trio.current_time())
        return waking + seconds * (0.5 + self._runtime.rng.random())

    def hits_eio(self) -> bool:
        """Decides randomly whether this write fails."""
        rate = self.faults.eio_rate
        return rate > 0 and self._runtime.rng.random() < rate

    # -- faults

    def crash(self) -> None:
        """Simulates a crash, which loses pending writes and promises, and leaves open requests unanswered.

        The batch in flight may have become durable as a whole, although none of it was acknowledged.
        """
        in_flight = self._commits.in_flight
        if in_flight is not None and not in_flight.is_written and self._runtime.rng.random() < 0.5:
            self.disk.index.apply(in_flight)
        self.disk.tear(self._runtime.rng)
        self._restart()

    def _restart(self) -> None:
        commits, reads = self._commits, self._reads
        self._start()
        # This ends the waiting stages. Replies to requests from before the restart are dropped.
        commits.fail("the drive restarted")
        reads.fail("the drive restarted")
        if self.disk.shards.keys() - self.disk.index.shards.keys():
            self._nursery.start_soon(self._reconcile, self._starts)

    async def _reconcile(self, start: int) -> None:
        """Restores the rows that files have lost, late enough for records to arrive first. See Reconciler."""
        await self._wait(_RECONCILE_SECONDS)
        await self._rows.commit_deferred()
        if start == self._starts and not self._commits.failed:
            for key, shard in sorted(self.disk.shards.items(), key=lambda item: item[0]):
                if key not in self.disk.index.shards and key not in self.writing:
                    self._rows.restore(shard.row, "")

    def fail(self, reason: str) -> None:
        """Takes the drive out of service, until `reopen`."""
        self._commits.fail(reason)

    def unplug(self) -> None:
        """Like `fail`, but the drive does not even serve its shard files."""
        self.fail("unplugged")
        self._set_state(DriveState.MISSING, "unplugged")

    def reopen(self) -> None:
        """Reopens a failed drive as SlotKeeper does, unless it has lost acknowledged commits."""
        acknowledged, failed = self._commits.durable, self._failed_batch
        if failed is not None and self._runtime.rng.random() < 0.5:
            self.disk.index.apply(failed)
        self._set_state(DriveState.ACTIVE, "")
        self._restart()
        found = self._commits.durable
        self._rollback = self._rollback or describe_rollback(acknowledged=acknowledged, found=found)
        if self._rollback:
            self.fail(self._rollback)

    def vanish(self) -> None:
        """Removes the drive with all its data."""
        self.disk = DiskImage()
        self._set_state(DriveState.MISSING, "gone")
        self._restart()

    def _apply_layout(self) -> None:
        """Adopts the position and the vote that a new layout gives the drive."""
        voting = self._acceptor.holdings.votes
        self._set_state(*state_by_vote(self._state, self.reason, voting=voting))

    # -- registers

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

    def exclude_unreferenced(self, bodies: Collection[DataId]) -> None:
        """See HostedDrive."""
        self._forgiven = bodies

    def drop_caches(self) -> None:
        """See HostedDrive."""
        self._registers.drop_caches()

    async def check_location(self) -> None:
        """Does nothing, because memory cannot be unmounted."""

    def check_rollback(self, watermark: CommitWatermark) -> None:
        """See HostedDrive."""
        lost = self.incarnations.find_rollback(watermark)
        if lost and self._state in ANSWERING:
            self._rollback = lost
            self.fail(lost)

    def submit(self, request: Request, reply: ReplyTo) -> Withdraw | None:
        """See Drive."""
        if self.faults.hung or self._state is DriveState.MISSING:
            return None
        if self._state not in ANSWERING:
            reply(Failed(self.reason))
            return None
        start = self._starts

        def answer(message: Reply) -> None:
            if start == self._starts and not self.faults.hung:
                reply(message)

        return self._registers.handle(request, answer)

    # -- shards

    def open_stage(self, header: ShardHeader, size_hint: int, *, for_repair: bool = False) -> Stage:
        """See Drive."""
        self.check_writable()
        if (header.data_id, header.position) in self.writing:
            raise DriveError(BEING_WRITTEN)
        return _MemoryStage(self, header, for_repair=for_repair)

    def check_writable(self) -> None:
        """Raises DriveFullError or DriveError if the drive takes no shards now."""
        if self.faults.full or self.faults.out_of_space:
            raise DriveFullError("full")
        if self._state not in STAGING:
            raise DriveError(self.reason)

    async def hang_if_out(self) -> None:
        """Returns only if the drive can store a shard."""
        if self.faults.hung or self._state not in STAGING:
            await _hang()

    async def keep_shard(
        self, header: ShardHeader, shard: StoredShard, *, for_repair: bool
    ) -> None:
        """Stores a shard durably, as a file of a real drive. Raises DriveError."""
        key, writing = (header.data_id, header.position), self.writing
        awaits_record = not for_repair
        if awaits_record:
            await self._sync_file(key)
        self.disk.shards[key] = shard
        if self.faults.fsync_lies:
            self.disk.unsynced.add(key)
        if awaits_record:
            self._rows.add_deferred(shard.row)
        else:
            await self._rows.add(shard.row, None, partial(self._take_back, key, writing))
        writing.discard(key)

    async def _sync_file(self, key: ShardKey) -> None:
        start, writing = self._starts, self.writing
        try:
            await self._wait(self.faults.commit_seconds)
        except trio.Cancelled:
            writing.discard(key)
            raise
        if start != self._starts:
            raise DriveError("the drive restarted")
        if self.faults.fsync_fails or self.hits_eio():
            self.fail("fsync failed")
        if self._commits.failed:
            raise DriveError(self._commits.failed)

    def _take_back(self, key: ShardKey, writing: set[ShardKey]) -> None:
        self.disk.shards.pop(key, None)
        writing.discard(key)

    async def read_blocks(
        self,
        header: ShardHeader,
        first: int,
        lengths: Sequence[int],
        into: Sequence[memoryview] | None = None,
    ) -> Sequence[memoryview]:
        """See Drive."""
        shard = await self._find(header)
        blocks = []
        for number, length in enumerate(lengths, first):
            if number >= len(shard.blocks):
                raise self._report_corrupt(header, "shorter than its record says")
            payload, crc = shard.blocks[number]
            if block_crc(header.data_id, header.position, number, payload) != crc:
                raise self._report_corrupt(header, f"block {number} fails its checksum")
            blocks.append(memoryview(payload)[:length])
        return blocks

    async def read_digests(self, header: ShardHeader, stripes: int) -> bytes:
        """See Drive."""
        return (await self._find(header)).digests

    async def _find(self, header: ShardHeader) -> StoredShard:
        if self.faults.hung or self._state is DriveState.MISSING:
            await _hang()
        await self._wait(self.faults.read_seconds)
        key = (header.data_id, header.position)
        if self._state not in ANSWERING:
            file = self.disk.shards.get(key)
            if file is None or len(file.blocks) == 1:  # see _IndexWithShards
                raise DriveError(self.reason)
        if key not in self.disk.shards and key not in self.disk.index.shards:
            raise ShardMissingError("missing")
        if self.faults.reads_fail:
            raise self._report_corrupt(header, "input/output error")
        shard = self.disk.shards.get(key)
        if shard is None:
            self.report_bad_shard(header, "lost")
            raise ShardMissingError("lost")
        return shard

    def _report_corrupt(self, header: ShardHeader, reason: str) -> ShardCorruptError:
        self.report_bad_shard(header, reason)
        return ShardCorruptError(reason)

    def find_local(self, header: ShardHeader) -> None:
        """See Drive."""

    async def stat_shard(self, data_id: DataId, position: int) -> int | None:
        """See Drive."""
        await self._rows.commit_deferred()
        row = self.disk.index.shard(data_id, position)
        is_here = row is not None and self.disk.holds(data_id, position)
        return row.payload_bytes if row is not None and is_here else None

    async def check_references(self, checks: Sequence[ReferenceCheck]) -> None:
        """See Drive."""
        if self.faults.hung or self._state is DriveState.MISSING:
            await _hang()
        if self._state not in ANSWERING:
            raise DriveError(self.reason)
        await self.reference_checks.add_checks(checks)

    def report_bad_shard(self, header: ShardHeader, reason: str) -> None:
        """See Drive."""
        self._rows.queue_repair(header, reason)

    async def collect(self) -> None:
        """Removes superseded shards whose grace period is over, and searches for unreferenced bodies."""
        self._rows.cleanup.look_for_strays(list(self.disk.index.shards.values()))
        await self._rows.search_unreferenced()
        await self._registers.rows.unreferenced.search_old(*_ALL_BODIES)

        async def unlink(shards: Sequence[tuple[DataId, int]]) -> None:
            for key in shards:
                self.disk.shards.pop(key, None)

        await self._rows.collect(_COLLECT_BATCH, unlink)

    async def status(self) -> DriveStatus:
        """See Drive."""
        await self._rows.commit_deferred()
        free = self.capacity // 2
        backlog = measure_backlog(self.disk.index, self._acceptor.holdings, self._forgiven)
        return DriveStatus(
            drive=self.drive_id, path="memory", position=self._position, state=self.state,
            reason=self.reason, usage=DriveUsage(total=self.capacity, free=free, available=free),
            missing_shards=self.disk.index.count_missing_shards(self._forgiven),
            holds_hints=backlog.hints > 0, backlog=backlog, lost_ranges=self.lost_rows.first_ranges,
        )  # fmt: skip


class _IndexWithShards:
    """The index of a drive, as if it held the shards of one block. They stay with the files, and share their faults."""

    def __init__(self, drive: MemoryDrive) -> None:
        self._drive, self._index = drive, drive.disk.index
        self._slice_seconds = 0.0  # that are left

    def __getattr__(self, name: str) -> object:
        return getattr(self._index, name)

    def begin_slice(self) -> None:
        """See IndexReads."""
        self._slice_seconds = SLICE_SECONDS

    def has_time(self) -> bool:
        """See IndexReads."""
        return self._slice_seconds > 0

    def scan_past(
        self, start: RowKey, stop: RowKey | None, limit: int, skip: Skip
    ) -> tuple[list[ScanRow], RowKey | None]:
        """See IndexReads. On a cold disk, the rows that are skipped use up the slice, too."""
        row_seconds = self._drive.faults.row_seconds
        if not row_seconds or skip is Skip.NO_CHANGES:
            return self._index.scan_past(start, stop, limit, skip)
        count = max(1, min(limit, int(self._slice_seconds / row_seconds)))
        rows, cursor = self._index.scan_past(start, stop, count, Skip.NOTHING)
        self._drive.rows_scanned += len(rows)
        self._slice_seconds -= len(rows) * row_seconds
        return [row for row in rows if not skip.hides(row.flags)], cursor

    def small_shards(self, data: Sequence[DataId]) -> dict[DataId, dict[int, bytes]]:
        """See IndexReads."""
        found: dict[DataId, dict[int, bytes]] = {}
        for (data_id, position), shard in self._drive.disk.shards.items():
            if data_id in data and len(shard.blocks) == 1 and not self._drive.faults.reads_fail:
                ((payload, crc),) = shard.blocks
                if block_crc(data_id, position, 0, payload) == crc:
                    found.setdefault(data_id, {})[position] = payload
        return found


class _MemoryStage:
    """See cluster.drives.drive.Stage."""

    def __init__(self, drive: MemoryDrive, header: ShardHeader, *, for_repair: bool) -> None:
        self._drive, self._header, self._for_repair = drive, header, for_repair
        self._blocks: list[tuple[bytes, bytes]] = []
        self._writing = drive.writing  # of this start of the drive
        self._writing.add((header.data_id, header.position))
        self._is_kept = False  # or is being removed again

    async def write(self, blocks: Sequence[Blob]) -> None:
        """See Stage."""
        if blocks:
            await trio.lowlevel.checkpoint()
        self._drive.check_writable()
        for block in blocks:
            if self._drive.hits_eio():
                self._drive.fail("a write failed: input/output error")
                raise DriveError(self._drive.reason)
            payload = bytes(block)
            crc = block_crc(self._header.data_id, self._header.position, len(self._blocks), block)
            self._blocks.append((payload, crc))

    async def close(self, digests: bytes, last: Sequence[Blob] = ()) -> None:
        """See Stage."""
        if last:
            await self.write(last)
        await self._drive.hang_if_out()
        self._is_kept = True
        header = self._header
        row = ShardRow(
            data_id=header.data_id, position=header.position, owner=header.owner,
            payload_bytes=sum(len(payload) for payload, _ in self._blocks), )  # fmt: skip
        shard = StoredShard(self._blocks, digests, row)
        await self._drive.keep_shard(header, shard, for_repair=self._for_repair)

    def abort(self) -> None:
        """See Stage."""
        self._blocks = []
        if not self._is_kept:
            self._writing.discard((self._header.data_id, self._header.position))


async def _hang() -> None:
    """Fails as late as a real drive, which gives up a call 30 to 35 seconds after it began to hang."""
    await trio.sleep(35)
    raise DriveError("a call hung for more than 30 seconds")
