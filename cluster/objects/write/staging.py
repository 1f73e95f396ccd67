"""Writes the shards of one body to the n drives of a partition, at the pace of the slowest healthy drive (ADR 102).

A drive is dropped only if it fails, makes no progress, or is far slower than the others. The write fails if too few
shards remain (I4), or if more drives turn out to be full than the body's code allows for (see `data_shards`).
"""

from collections import deque
from collections.abc import Callable, Collection, Sequence

import trio
from msgspec.structs import replace

from cluster.base.errors import OverloadedError, QuorumError, StorageFullError
from cluster.base.ids import DriveId
from cluster.drives.drive import ANSWERING, Blob, DriveBusyError, DriveError, DriveFullError
from cluster.erasure.shard_format import ShardHeader
from cluster.layout.quorum import Quorum, durable_shards
from cluster.objects.admission import Ticket
from cluster.objects.buffers import Lease
from cluster.objects.context import StoreContext
from cluster.objects.slow_drives import BusyTime, find_laggards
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
    """The shard writes of one body, for one task. It must call `write` before `close`, within `with` blocks.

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
        self._active = self._written = self._durable = self._on_trial = 0  # bitmaps of positions
        self._spared = 0  # positions that were dropped only for being slow
        self._full = target.full  # positions that are out of space
        self._refusal = ""  # of a node that is overloaded
        # The busy times of the drives when the last two windows began. They are compared from the older one on.
        self._readings = deque[dict[int, float]](maxlen=2)
        self._window_left = 0  # bytes
        self._stalled_seconds, self._steps = 0.0, 1.0  # of _STEP_BYTES in the largest chunk
        self._changed = Waiter()
        self._is_over: Callable[[], bool] | None = None  # what the caller waits for

    def open(self, size_hint: int) -> None:
        """Opens a shard of about `size_hint` bytes on every usable drive."""
        self._size_hint = size_hint
        target = self._target
        monitor = self._monitor
        for position, drive in enumerate(target.drives):
            bit = 1 << position
            if drive.state not in ANSWERING or target.avoid & bit:
                continue
            try:
                stage = drive.open_stage(replace(self._header, position=position), size_hint)
            except DriveFullError:
                self._note_full(position)
            except DriveError:
                pass
            else:
                clock = monitor.clocks[drive.drive_id]
                self._shards.append(ShardQueue(position, drive, stage, clock))
                self._active |= bit
        if target.slow:
            self._leave_out_or_try(target.slow)
        self._require_enough()

    async def write(self, blocks: Sequence[Sequence[Blob]], lease: Lease) -> None:
        """Queues the next blocks of every position. It waits while any queue is full, which slows the client down."""
        if self._readings:
            most = self._context.settings.queue_chunks
            await self._wait(lambda: all(len(one.chunks) < most for one in self._shards))
        else:
            self._require_enough()
            for shard in self._shards:  # started any earlier, they would only wait for their blocks
                self._context.nursery.start_soon(self._write_shard, shard)
        if self._window_left <= 0:
            now = trio.current_time()
            self._window_left = _WINDOW_BYTES
            self._readings.append({one.position: one.drive_clock.read(now) for one in self._shards})
        size = len(blocks[0]) * self._header.block
        self._window_left -= size
        self._steps = max(self._steps, size / _STEP_BYTES)
        for shard in self._shards:
            shard.put(blocks[shard.position], lease)
            # Blocks that fit into the buffers of a full link would make its drives seem idle beside the laggard.
            if self._monitor.laggards:
                shard.measure_exactly()
        self._monitor.watch(self)

    async def confirm(self, *, can_recode: bool) -> None:
        """Waits until all drives have written their first blocks. Until then, the caller can make another attempt.

        If the caller `can_recode` the body from its shards, the write goes on later with as few as k of them.
        """
        await self._wait(lambda: not self._active & ~self._written)
        self._can_restart = False
        if can_recode:
            self._needed = min(self._needed, max(self._header.k, self._majority))

    async def close(self, digests: bytes) -> int:
        """Waits until each shard is durable or dropped, and returns a bitmap of the positions that are durable."""
        for shard in self._shards:
            shard.complete(digests)
        self._monitor.watch(self)
        await self._wait(lambda: not self._active & ~self._durable)
        return self._durable

    @property
    def failed(self) -> Target:
        """The target, updated with the positions that the next attempt must avoid."""
        lost = ~(self._active | self._spared) & (1 << self._target.code.n) - 1
        return replace(self._target, avoid=lost | self._full, full=self._full, slow=self._spared)

    def __enter__(self) -> None:
        """Begins a block in which any error aborts all shards."""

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
        """See WatchedWrite."""
        return any(one.is_busy for one in self._shards)

    def find_laggards(self, now: float) -> list[DriveId]:
        """See WatchedWrite. A drive that serves P processes in turn seems up to P times slower to each of them."""
        before = self._readings[0]
        factor = _FACTOR * (1 + self._context.waits.count_sharers())

        def measure(shard: ShardQueue) -> BusyTime:
            clock = shard.drive_clock
            seconds = clock.read(now) - before[shard.position]
            silence = now - clock.ended_at if clock.running else 0.0
            is_silent = silence > max(_SILENT_SECONDS, _SILENT_SHARE * seconds)
            allowed = 2 * _FACTOR if is_silent else factor
            return BusyTime(seconds, shard.position, shard.drive.cost, allowed)

        laggards = self._compare([measure(one) for one in self._shards])
        for shard in self._shards if laggards else ():
            shard.measure_exactly()  # the others may only seem fast
        return [one.drive.drive_id for one in self._select(laggards) if one.is_busy]

    def review(self, slow: Collection[DriveId], seconds: float, now: float) -> None:
        """See WatchedWrite."""
        self._stalled_seconds += seconds
        if self._stalled_seconds >= self._context.settings.stage_seconds * self._steps:
            self._drop(sum(1 << one.position for one in self._shards if one.is_busy))
        elif slow:
            waited_for = (one for one in self._shards if not one.is_durable)
            late = sum(1 << one.position for one in waited_for if one.drive.drive_id in slow)
            if self._on_trial:
                times = [
                    BusyTime(one.own_clock.read(now), one.position, one.drive.cost, _FACTOR)
                    for one in self._shards
                ]
                late &= ~self._on_trial | self._compare(times)
            if late and self._can_spare(late):
                self._spare(late)

    # -- slow drives

    @property
    def _majority(self) -> int:
        return Quorum(self._target.code.n).accept

    def _compare(self, times: Sequence[BusyTime]) -> int:
        code = self._target.code
        return find_laggards(times, fewest=self._majority, needed=durable_shards(code.k, code.n))

    def _can_spare(self, positions: int) -> bool:
        left = self._active & ~positions
        can_go_on = self._can_restart or left.bit_count() >= self._needed
        return can_go_on and self._choice.can_spare(positions, self._active, self._full)

    def _spare(self, positions: int) -> None:
        self._spared |= positions & self._active
        self._drop(positions)

    def _leave_out_or_try(self, slow: int) -> None:
        if self._can_spare(slow):
            for shard in self._select(slow):
                if self._monitor.slow_drives.begin_trial(shard.drive.drive_id, trio.current_time()):
                    self._on_trial |= 1 << shard.position
            self._spare(slow & ~self._on_trial)
        for shard in self._shards if self._on_trial else ():
            shard.measure_exactly()

    def _end_trial(self, shard: ShardQueue, *, has_kept_up: bool) -> None:
        if self._on_trial >> shard.position & 1:
            self._on_trial &= ~(1 << shard.position)
            drive = shard.drive.drive_id
            now = trio.current_time()
            seconds = shard.own_clock.read(now)
            self._monitor.slow_drives.end_trial(drive, seconds, now, has_kept_up=has_kept_up)

    # -- the state of the shards

    async def _write_shard(self, shard: ShardQueue) -> None:
        bit = 1 << shard.position
        header = self._header
        try:
            with shard.scope:
                while not self._durable & bit:
                    busy_before = shard.own_clock.read(trio.current_time())
                    size = await shard.write_next()
                    self._stalled_seconds = 0.0
                    self._written |= bit
                    if shard.is_durable:
                        self._durable |= bit
                    if self._on_trial and (shard.is_durable or shard.written >= _TRIAL_CHUNKS):
                        self._end_trial(shard, has_kept_up=True)
                    if size and not self._active & ~self._written and self._is_hindmost(shard):
                        seconds = shard.own_clock.read(trio.current_time()) - busy_before
                        self._ticket.note_stored(size * header.k, seconds)
                    self._note_change()
        except DriveFullError:
            self._note_full(shard.position)
        except DriveBusyError as error:
            self._refusal = str(error)
        except DriveError:
            pass
        finally:
            if not shard.is_durable:
                self._drop(bit)

    def _is_hindmost(self, shard: ShardQueue) -> bool:
        return all(one.written >= shard.written for one in self._shards)

    def _select(self, positions: int) -> list[ShardQueue]:
        return [one for one in self._shards if positions >> one.position & 1]

    def _drop(self, positions: int) -> None:
        for shard in self._select(positions):
            self._shards.remove(shard)
            self._active &= ~(1 << shard.position)
            self._stalled_seconds = 0.0
            shard.drop()
            self._end_trial(shard, has_kept_up=False)
        self._note_change()

    def _note_full(self, position: int) -> None:
        self._full |= 1 << position
        self._context.full_drives.note_refusal(self._target.drives[position], self._size_hint)

    @property
    def _is_too_full(self) -> bool:
        """Whether so many drives are full that the body would get fewer parity shards than the store's code has."""
        return self._header.k + self._full.bit_count() > self._target.code.k

    @property
    def _can_succeed(self) -> bool:
        return self._needed <= len(self._shards) and not self._is_too_full and not self._refusal

    async def _wait(self, is_over: Callable[[], bool]) -> None:
        """Waits for a condition on the shards. It needs no timeout, because `review` drops those that hang."""
        self._is_over = is_over
        try:
            while not is_over() and self._can_succeed:
                await self._changed.sleep()
        finally:
            self._is_over = None
        self._require_enough()

    def _note_change(self) -> None:
        if self._is_over is not None and (self._is_over() or not self._can_succeed):
            self._changed.wake()

    def _require_enough(self) -> None:
        have = len(self._shards)
        if self._refusal:
            raise OverloadedError(self._refusal)
        if self._is_too_full:
            count = self._full.bit_count()
            n = self._target.code.n
            raise StorageFullError(f"{count} of {n} drives are out of space for this object")
        if have < self._needed:
            if self._full:
                raise StorageFullError(f"{have} of {self._needed} needed drives have free space")
            raise QuorumError(self._needed, have, "can take shards")
