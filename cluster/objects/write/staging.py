"""Writes the shards of one body to the n drives of a partition, at the pace of the slowest healthy drive (ADR 102).

A drive is dropped only if it fails, makes no progress, or is far slower than the others. The write fails if too few
shards remain (I4), or if more drives turn out to be full than the body's code allows for (see `data_shards`).

Each shard has a queue, and a task that writes it to its drive. The caller fills the queues, while the WriteMonitor of
the process calls `find_laggards` and `review` on a timer. A drive that is known to be slow is "spared", which means
left out, unless it is "on trial": then it gets its shard, so that it can show that it has recovered.
"""

from collections import deque
from collections.abc import Callable, Collection, Container, Sequence
from contextlib import AbstractContextManager

import trio
from msgspec.structs import replace

from cluster.base.errors import OverloadedError, QuorumError, StorageFullError
from cluster.base.ids import DriveId
from cluster.base.request_waits import note_wait
from cluster.drives.drive import ANSWERING, Blob, DriveBusyError, DriveError, DriveFullError
from cluster.erasure.shard_format import ShardHeader
from cluster.layout.position_set import PositionSet
from cluster.layout.quorum import Quorum, durable_shards
from cluster.objects.admission import Ticket
from cluster.objects.buffers import Lease
from cluster.objects.context import StoreContext
from cluster.objects.laggards import BusyTime, find_laggards
from cluster.objects.write.shard_queue import ShardQueue
from cluster.objects.write.target_choice import Target, TargetChoice
from cluster.transport.mux.stream import Waiter

_FACTOR = 2  # by which a healthy drive may be slower than all others
# A drive is not just serving other processes if it has completed nothing for so long, and for most of its busy time.
_SILENT_SECONDS = 5.0
_SILENT_SHARE = 0.75
# Drives are compared over at least this much of a long shard, because the buffers of a connection hide a smaller lag.
_WINDOW_BYTES = 8 << 20
# Only a whole chunk shows progress, so `stage_seconds` applies to this much of it. That is about 4 KiB a second.
_STEP_BYTES = 256 << 10
_TRIAL_CHUNKS = 16  # a long shard passes its trial after so many


class Staging:
    """The shard writes of one body, for one task. It must call `write` before `close`, within `abort_on_error`.

    Its methods raise QuorumError or StorageFullError if too few drives remain, and OverloadedError if a node refuses
    more work.
    """

    def __init__(
        self,
        context: StoreContext,
        ticket: Ticket,
        choice: TargetChoice,
        target: Target,
        header: ShardHeader,
    ) -> None:
        self._context = context
        self._choice = choice
        self._target = target
        self._header = header
        self._ticket = ticket
        self._monitor = context.write_monitor
        self._needed = target.needed
        self._can_restart = True  # the caller still has all of the data
        self._size_hint = 0  # of a shard
        self._shards: list[ShardQueue] = []  # those that have not been dropped
        # These sets of positions are built-in ones, because they are consulted for every chunk of every shard.
        self._active: set[int] = set()  # opened, and not dropped
        self._written: set[int] = set()  # have written their first blocks
        self._durable: set[int] = set()
        self._on_trial: set[int] = set()
        self._spared: set[int] = set()  # dropped only for being slow
        self._full = set(target.full)  # out of space
        self._refusal = ""  # of a node that is overloaded
        # The busy times of the drives when the last two windows began. They are compared from the older one on.
        self._window_starts = deque[dict[int, float]](maxlen=2)
        self._window_left = 0  # bytes
        self._stalled_seconds = 0.0  # since a shard last made progress or was dropped
        self._steps = 1.0  # the size of the largest chunk, as a multiple of _STEP_BYTES
        self._changed = Waiter()
        self._is_over: Callable[[], bool] | None = None  # what the caller waits for
        self._slowest: ShardQueue | None = None  # the shard that has ended that wait

    def open(self, size_hint: int) -> None:
        """Opens a shard of about `size_hint` bytes on every usable drive."""
        self._size_hint = size_hint
        target = self._target
        avoid = set(target.avoid)
        for position, drive in enumerate(target.drives):
            if drive.state not in ANSWERING or position in avoid:
                continue
            try:
                stage = drive.open_stage(replace(self._header, position=position), size_hint)
            except DriveFullError:
                self._note_full(position)
            except DriveError:
                pass
            else:
                clock = self._monitor.clocks[drive.drive_id]
                self._shards.append(ShardQueue(position, drive, stage, clock))
                self._active.add(position)
        if target.slow:
            self._leave_out_or_try(target.slow)
        self._require_enough()

    async def write(self, blocks: Sequence[Sequence[Blob]], lease: Lease) -> None:
        """Queues the next blocks of the body, which are listed by position, and whose memory belongs to `lease`.

        The first call starts the tasks that write the shards. Later calls wait while any queue is full, which slows the
        client down.
        """
        has_begun = bool(self._window_starts)
        if has_begun:
            limit = self._context.settings.queue_chunks
            await self._wait(lambda: all(len(shard.chunks) < limit for shard in self._shards))
        else:
            self._require_enough()
            # If the tasks were started any earlier, they would only wait for their blocks.
            for shard in self._shards:
                self._context.nursery.start_soon(self._write_shard, shard)
        # The drives are compared over a recent window of the body. A new one begins after every _WINDOW_BYTES.
        if self._window_left <= 0:
            now = trio.current_time()
            self._window_left = _WINDOW_BYTES
            self._window_starts.append(
                {shard.position: shard.drive_clock.read(now) for shard in self._shards}
            )
        shard_bytes = len(blocks[0]) * self._header.block
        self._window_left -= shard_bytes
        self._steps = max(self._steps, shard_bytes / _STEP_BYTES)
        for shard in self._shards:
            shard.put(blocks[shard.position], lease)
            # Blocks that fit into the buffers of a full link would make its drives seem idle beside the laggard.
            if self._monitor.laggards:
                shard.measure_exactly()
        self._monitor.watch(self)

    async def confirm(self, *, can_recode: bool) -> None:
        """Waits until all drives have written their first blocks. Until then, the caller can make another attempt.

        If the caller `can_recode` the body from its shards, the write survives later failures for as long as k
        shards and a majority of the positions remain, even if that is too few for a commit.
        """
        await self._wait(lambda: self._active <= self._written)
        self._can_restart = False
        if can_recode:
            self._needed = min(self._needed, max(self._header.k, self._majority))

    async def close(self, digests: bytes) -> PositionSet:
        """Waits until each shard is durable or dropped, and returns the positions that are durable."""
        for shard in self._shards:
            shard.complete(digests)
        self._monitor.watch(self)
        await self._wait(lambda: self._active <= self._durable)
        return PositionSet.of(self._durable)

    @property
    def target_after_failure(self) -> Target:
        """The target, updated with the positions that the next attempt must avoid."""
        full = PositionSet.of(self._full)
        spared = PositionSet.of(self._spared)
        broken = PositionSet.first(self._target.code.n) - PositionSet.of(self._active) - spared
        return replace(self._target, avoid=broken | full, full=full, slow=spared)

    def abort_on_error(self) -> AbstractContextManager[None]:
        """Returns a context in which any error aborts all shards. They stay open if the block ends normally."""
        return self

    def __enter__(self) -> None:
        """See `abort_on_error`."""

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is not None:
            shards = self._shards
            self._shards = []
            for shard in shards:
                shard.drop()
                self._end_trial(shard, has_kept_up=False)

    # -- see WatchedWrite

    @property
    def is_busy(self) -> bool:
        """Whether any drive has work to do for this body. See WatchedWrite."""
        return any(shard.is_busy for shard in self._shards)

    def find_laggards(self, now: float) -> list[DriveId]:
        """Returns the drives that hold this write up, because they were far busier than the others in its last window.

        A drive that serves P processes in turn seems up to P times slower to each of them, so the tolerance grows with
        the number of busy processes. It does not for a drive that has long completed nothing at all.
        """
        before = self._window_starts[0]
        factor = _FACTOR * (1 + self._context.wait_meter.count_sharers())

        def measure(shard: ShardQueue) -> BusyTime:
            clock = shard.drive_clock
            seconds = clock.read(now) - before[shard.position]
            silence = now - clock.ended_at if clock.running else 0.0
            is_silent = silence > max(_SILENT_SECONDS, _SILENT_SHARE * seconds)
            allowed = 2 * _FACTOR if is_silent else factor
            return BusyTime(seconds, shard.position, shard.drive.cost, allowed)

        laggards = self._find_slower([measure(shard) for shard in self._shards])
        if not laggards:
            return []
        # The other drives may only seem fast, because their blocks wait in the buffers of a connection.
        for shard in self._shards:
            shard.measure_exactly()
        return [shard.drive.drive_id for shard in self._select(laggards) if shard.is_busy]

    def review(self, slow: Collection[DriveId], seconds: float, now: float) -> None:
        """Drops the shards that are not worth waiting for. `seconds` have passed since the last call.

        If no shard has made progress for too long, all drives that have work are dropped. Otherwise the `slow` drives
        are, provided that the body can do without them.
        """
        self._stalled_seconds += seconds
        if self._stalled_seconds >= self._context.settings.stage_seconds * self._steps:
            self._drop({shard.position for shard in self._shards if shard.is_busy})
        elif slow:
            late = self._find_late(slow, now)
            if late and self._can_spare(late):
                self._spare(late)

    # -- slow drives

    @property
    def _majority(self) -> int:
        return Quorum(self._target.code.n).accept

    def _find_late(self, slow: Collection[DriveId], now: float) -> PositionSet:
        """Returns the unfinished positions of the `slow` drives, except those that are keeping up in their trial."""
        late = PositionSet.of(
            shard.position
            for shard in self._shards
            if not shard.is_durable and shard.drive.drive_id in slow
        )
        if not self._on_trial:
            return late
        times = [
            BusyTime(shard.own_clock.read(now), shard.position, shard.drive.cost, _FACTOR)
            for shard in self._shards
        ]
        keeping_up = PositionSet.of(self._on_trial) - self._find_slower(times)
        return late - keeping_up

    def _find_slower(self, times: Sequence[BusyTime]) -> PositionSet:
        """Returns the positions that were far busier than the others, of which a majority always remains."""
        code = self._target.code
        return find_laggards(times, fewest=self._majority, needed=durable_shards(code.k, code.n))

    def _can_spare(self, positions: PositionSet) -> bool:
        """Returns whether the body can do without these positions, either in this attempt or in another."""
        active = PositionSet.of(self._active)
        can_go_on = self._can_restart or len(active - positions) >= self._needed
        return can_go_on and self._choice.can_spare(positions, active, PositionSet.of(self._full))

    def _spare(self, positions: PositionSet) -> None:
        """Drops shards for being slow. Unlike a drive that has failed, a later attempt may use theirs again."""
        self._spared |= self._active.intersection(positions)
        self._drop(positions)

    def _leave_out_or_try(self, slow: PositionSet) -> None:
        """Spares the slow positions if the body can do without them, except those whose trial is due."""
        if self._can_spare(slow):
            for shard in self._select(slow):
                if self._monitor.slow_drives.begin_trial(shard.drive.drive_id, trio.current_time()):
                    self._on_trial.add(shard.position)
            self._spare(slow - PositionSet.of(self._on_trial))
        if self._on_trial:
            for shard in self._shards:
                shard.measure_exactly()

    def _end_trial(self, shard: ShardQueue, *, has_kept_up: bool) -> None:
        """Reports the result of a slow drive's trial to the table of slow drives, if this shard was one."""
        if shard.position in self._on_trial:
            self._on_trial.remove(shard.position)
            drive = shard.drive.drive_id
            now = trio.current_time()
            seconds = shard.own_clock.read(now)
            self._monitor.slow_drives.end_trial(drive, seconds, now, has_kept_up=has_kept_up)

    # -- the state of the shards

    async def _write_shard(self, shard: ShardQueue) -> None:
        """Writes the queue of one shard until it is durable. If the task ends in any other way, it drops the shard."""
        position = shard.position
        try:
            with shard.scope:
                while position not in self._durable:
                    busy_before = shard.own_clock.read(trio.current_time())
                    size = await shard.write_next()
                    self._stalled_seconds = 0.0
                    self._written.add(position)
                    if shard.is_durable:
                        self._durable.add(position)
                    if self._on_trial and (shard.is_durable or shard.written >= _TRIAL_CHUNKS):
                        self._end_trial(shard, has_kept_up=True)
                    # Admission follows the rate at which bodies are stored, which is that of their slowest shard.
                    if size and self._active <= self._written and self._is_furthest_behind(shard):
                        seconds = shard.own_clock.read(trio.current_time()) - busy_before
                        self._ticket.note_stored(size * self._header.k, seconds)
                    self._note_change(shard)
        except DriveFullError:
            self._note_full(position)
        except DriveBusyError as error:
            self._refusal = str(error)
        except DriveError:
            pass
        finally:
            if not shard.is_durable:
                self._drop({position})

    def _is_furthest_behind(self, shard: ShardQueue) -> bool:
        """Returns whether no other shard has written fewer chunks."""
        return all(other.written >= shard.written for other in self._shards)

    def _select(self, positions: Container[int]) -> list[ShardQueue]:
        return [shard for shard in self._shards if shard.position in positions]

    def _drop(self, positions: Container[int]) -> None:
        """Aborts the shards at these positions, which the body then lacks until they are repaired."""
        dropped = self._select(positions)
        for shard in dropped:
            self._shards.remove(shard)
            self._active.remove(shard.position)
            self._stalled_seconds = 0.0
            shard.drop()
            self._end_trial(shard, has_kept_up=False)
        self._note_change(dropped[0] if dropped else None)

    def _note_full(self, position: int) -> None:
        """Records that a drive is out of space, for this body and for later ones of a similar size."""
        self._full.add(position)
        self._context.full_drives.note_refusal(self._target.drives[position], self._size_hint)

    @property
    def _is_too_full(self) -> bool:
        """Whether so many drives are full that the body would get fewer parity shards than the store's code has."""
        # Each data shard that the body does without makes up for one full drive.
        body_k = self._header.k
        store_k = self._target.code.k
        return len(self._full) > store_k - body_k

    @property
    def _can_succeed(self) -> bool:
        return self._needed <= len(self._shards) and not self._is_too_full and not self._refusal

    async def _wait(self, is_over: Callable[[], bool]) -> None:
        """Waits for a condition on the shards. It needs no timeout, because `review` drops those that hang."""
        self._is_over = is_over
        self._slowest = None
        begun = trio.current_time()
        try:
            while not is_over() and self._can_succeed:
                await self._changed.sleep()
        finally:
            self._is_over = None
            self._note_wait(trio.current_time() - begun)
        self._require_enough()

    def _note_wait(self, seconds: float) -> None:
        if self._slowest is not None:
            note_wait(self._slowest.drive.drive_id, seconds)

    def _note_change(self, shard: ShardQueue | None) -> None:
        """Wakes the caller if a change of this shard has ended its wait, or has failed the write."""
        if self._is_over is not None and (self._is_over() or not self._can_succeed):
            self._slowest = self._slowest or shard
            self._changed.wake()

    def _require_enough(self) -> None:
        """Raises the error that explains why the write cannot succeed any more, if that is so."""
        remaining = len(self._shards)
        if self._refusal:
            raise OverloadedError(self._refusal)
        if self._is_too_full:
            full = len(self._full)
            n = self._target.code.n
            raise StorageFullError(f"{full} of {n} drives are out of space for this object")
        if remaining < self._needed:
            if self._full:
                raise StorageFullError(
                    f"{remaining} of {self._needed} needed drives have free space"
                )
            raise QuorumError(self._needed, remaining, "can take shards")
