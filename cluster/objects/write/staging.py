"""Writes the shards of one body to the n drives of a set.

Drives that fall behind are dropped. The write fails if fewer than D shards become durable (I4), or if more drives turn
out to be full than the body's code allows for (see `data_shards`).
"""

from collections import deque
from collections.abc import Callable, Sequence

import trio
from msgspec.structs import replace

from cluster.base.errors import QuorumError, StorageFullError
from cluster.drives.drive import ANSWERING, Blob, DriveError, DriveFullError, Stage
from cluster.erasure.shard_format import ShardHeader
from cluster.layout.document import Layout
from cluster.layout.quorum import data_shards
from cluster.objects.buffers import Lease
from cluster.objects.context import StoreContext
from cluster.objects.write.target_choice import Target
from cluster.transport.mux.stream import Waiter


class _Shard:
    """The bounded queue of blocks for one drive, which a dedicated task drains."""

    def __init__(self, position: int, stage: Stage) -> None:
        self.position = position
        self.stage = stage
        self.queue: deque[tuple[Sequence[Blob], Lease]] = deque()
        self.scope = trio.CancelScope()
        self.is_complete = False  # all blocks are in the queue
        self._has_written = False
        self._writing = False
        self._wake = Waiter()

    def put(self, blocks: Sequence[Blob], lease: Lease) -> None:
        """Queues blocks, and holds the lease that backs them until they are written."""
        lease.hold()
        self.queue.append((blocks, lease))
        self._wake.wake()

    def complete(self) -> None:
        """Marks the end of the shard. No more blocks will be queued."""
        self.is_complete = True
        self._wake.wake()

    async def wait_for_blocks(self) -> bool:
        """Waits until blocks are queued. Returns False at the end of the shard."""
        while not self.queue and not self.is_complete:
            await self._wake.sleep()
        return bool(self.queue)

    async def write_first(self) -> None:
        """Writes the first blocks of the queue, and removes them from it."""
        self._writing = self._has_written = True
        await self.stage.write(self.queue[0][0])
        self._remove_first()

    @property
    def is_whole(self) -> bool:
        """Whether the whole shard is a single queue entry, which `close` can write in one step."""
        return self.is_complete and len(self.queue) == 1 and not self._has_written

    async def close(self, digests: bytes) -> None:
        """Writes the remaining queue entry, if any, and makes the shard durable."""
        self._writing = bool(self.queue)
        await self.stage.close(digests, self.queue[0][0] if self.queue else ())
        self._remove_first()

    def _remove_first(self) -> None:
        self._writing = False
        if self.queue:  # empty if the drive was dropped during the write
            self.queue.popleft()[1].release()

    def free_memory(self) -> None:
        """Drops the drive from this PUT if its queue still holds memory."""
        if self.queue:
            self.drop()

    def drop(self) -> None:
        """Drops the drive from this PUT, and releases its queue."""
        if self.queue and self._writing:
            self.queue.popleft()[1].abandon()
        while self.queue:
            self.queue.popleft()[1].release()
        self.scope.cancel()
        self.stage.abort()


class Staging:
    """The shard writes of one body, for one task. It must call `write` before `close`, within `with` blocks."""

    def __init__(
        self, context: StoreContext, layout: Layout, target: Target, header: ShardHeader
    ) -> None:
        self._context, self._layout, self._target, self._header = context, layout, target, header
        self._needed = target.needed
        self._size_hint = 0  # of a shard
        self._shards: list[_Shard] = []  # those that have not been dropped
        self._digests = b""
        self._active = self._written = self._durable = 0  # bitmaps of positions
        self._usable = 0  # positions that another attempt may use
        self._full = target.full  # positions that are out of space
        self._first_at = 0.0  # when the first shard was durable
        self._changed = Waiter()
        self._is_over: Callable[[], bool] | None = None  # what the caller waits for
        self._has_tasks = False

    def open(self, size_hint: int) -> None:
        """Opens a shard of about `size_hint` bytes on every usable drive. Raises StorageFullError or QuorumError."""
        self._size_hint = size_hint
        for position, drive in enumerate(self._target.drives):
            if drive.state not in ANSWERING or self._target.avoid >> position & 1:
                continue
            try:
                stage = drive.open_stage(replace(self._header, position=position), size_hint)
            except DriveFullError:
                self._note_full(position)
            except DriveError:
                pass
            else:
                self._shards.append(_Shard(position, stage))
                self._active |= 1 << position
        self._require_done(self._active)

    @property
    def failed(self) -> Target:
        """The target, updated with the positions that the next attempt must avoid."""
        lost = ~self._usable & (1 << self._target.code.n) - 1
        return replace(self._target, avoid=lost | self._full, full=self._full)

    @property
    def _is_too_full(self) -> bool:
        """Whether so many drives are full that the body would get fewer parity shards than the set's code has."""
        return self._header.k + self._full.bit_count() > self._target.code.k

    @property
    def _can_succeed(self) -> bool:
        return self._needed <= len(self._shards) and not self._is_too_full

    def _note_full(self, position: int) -> None:
        self._full |= 1 << position
        self._context.full_drives.note_refusal(self._target.drives[position], self._size_hint)

    def _is_spread(self) -> bool:
        if self._context.settings.ack == "shards":
            return True
        of_node = self._layout.machines
        positions = self._target.partition.positions
        machines = [of_node[position.node] for position in positions]
        return is_spread(self._durable, self._active, machines, self._header.k)

    async def write(self, blocks: Sequence[Sequence[Blob]], lease: Lease) -> None:
        """Queues the next blocks of every position. Raises QuorumError or StorageFullError if too few drives remain."""
        settings = self._context.settings

        def count_ready() -> int:
            return len([one for one in self._shards if len(one.queue) < settings.queue_chunks])

        if count_ready() < len(self._shards):
            await self._wait(lambda: count_ready() == len(self._shards), settings.overflow_seconds)
            await self._wait(
                lambda: not count_ready() < self._needed <= len(self._shards),
                settings.stage_seconds,
            )
        for shard in self._shards:
            if len(shard.queue) < settings.queue_chunks:
                shard.put(blocks[shard.position], lease)
            else:
                self._drop(shard)
        self._require_done(self._active)
        if not self._has_tasks:  # started any earlier, they would only wait for their blocks
            self._has_tasks = True
            for shard in self._shards:
                self._context.nursery.start_soon(self._write_shard, shard)

    async def _wait(self, is_over: Callable[[], bool], seconds: float) -> bool:
        """Waits at most `seconds` for a condition on the shards, and returns whether it holds."""
        if is_over():
            return True
        self._is_over = is_over
        try:
            with trio.move_on_after(seconds):
                while True:
                    await self._changed.sleep()
                    if is_over():
                        return True
        finally:
            self._is_over = None
        return is_over()

    def _note_change(self) -> None:
        if self._is_over is not None and self._is_over():
            self._changed.wake()

    async def wait_written(self) -> None:
        """Waits until D drives have written their first blocks. Until then, the caller can still make another attempt.

        The remaining drives get a little longer, so that the body can be re-encoded if one of them is full.
        """
        settings = self._context.settings
        await self._wait_for_enough(lambda: self._written, settings.retry_seconds)
        await self._wait(
            lambda: not self._active & ~self._written or not self._can_succeed,
            settings.admission_seconds,
        )
        self._require_done(self._written & self._active)

    async def close(self, digests: bytes, limit_seconds: float) -> int:
        """Makes the shards durable, and returns a bitmap of the positions that are.

        Waits up to `limit_seconds` for D shards, and briefly for the others. Shards that are still late continue to
        be written in the background.
        """
        settings = self._context.settings
        self._digests = digests
        for shard in self._shards:
            shard.complete()
        await self._wait_for_enough(lambda: self._durable, limit_seconds)
        self._require_done(self._durable)
        if not self._active & ~self._durable:
            return self._durable
        began, most = trio.current_time(), settings.straggler_max_seconds
        grace = max(2 * (began - self._first_at), settings.straggler_min_seconds)
        await self._wait(lambda: not self._active & ~self._durable, min(grace, most))
        await self._wait(self._is_spread, max(0.0, began + most - trio.current_time()))
        self._require_done(self._durable)  # a late drive may have proved to be full
        now = trio.current_time()
        for shard in self._shards:
            if self._durable >> shard.position & 1:
                continue
            shard.scope.deadline = now + settings.straggler_feed_seconds
            if shard.queue:
                # If another request needs the memory, the shard is dropped and left to repair. A shard that is already
                # being synced is nearly durable, so it gets more time.
                since = now + most if shard.is_whole else now
                self._context.buffers.offer(shard, shard.free_memory, since=since, is_costly=True)
        return self._durable

    async def _wait_for_enough(self, done: Callable[[], int], seconds: float) -> None:
        """Waits `seconds` until the bitmap `done` has D positions, or until that has become impossible.

        If no other attempt could do without the late drives, they get up to `stage_seconds`. Under a heavy load all
        drives are late, and giving up would only make the client send the body again.
        """
        code, lost = self._target.code, self._target.lost
        give_up = trio.current_time() + self._context.settings.stage_seconds
        while not await self._wait(
            lambda: done().bit_count() >= self._needed or not self._can_succeed, seconds
        ):
            k = data_shards(code.k, code.m, live=done().bit_count(), full=0, lost=lost)
            if k is not None or trio.current_time() >= give_up:
                return

    def __enter__(self) -> None:
        """Begins a block in which any error drops all shards."""

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is not None:
            for shard in self._shards:
                self._drop(shard)

    def _drop(self, shard: _Shard) -> None:
        self._shards = [other for other in self._shards if other is not shard]
        self._active &= ~(1 << shard.position)
        shard.drop()

    def _require_done(self, done: int) -> None:
        """Raises an error if fewer than D positions are done, and records which positions the next attempt may use.

        Normally these are all that have not failed. If those would have been enough, some were too slow, and only the
        positions that are done may be used.
        """
        self._usable = done if self._can_succeed else self._active
        have = done.bit_count()
        if self._is_too_full:
            count, n = self._full.bit_count(), self._target.code.n
            raise StorageFullError(f"{count} of {n} drives are out of space for this object")
        if have < self._needed:
            if self._full:
                raise StorageFullError(f"{have} of {self._needed} needed drives have free space")
            raise QuorumError(self._needed, have, "can take shards")

    async def _write_shard(self, shard: _Shard) -> None:
        bit = 1 << shard.position
        try:
            with shard.scope:
                while await shard.wait_for_blocks() and not shard.is_whole:
                    await shard.write_first()
                    self._written |= bit
                    self._note_change()
                await shard.close(self._digests)
                if not self._durable:
                    self._first_at = trio.current_time()
                self._durable |= bit
        except DriveError as error:
            if isinstance(error, DriveFullError):
                self._note_full(shard.position)
        finally:
            if not self._durable & bit:
                self._drop(shard)
            self._context.buffers.withdraw(shard)
            self._note_change()


def is_spread(durable: int, expected: int, machines: Sequence[str], k: int) -> bool:
    """Returns whether the `durable` shards survive the loss of any one machine, or waiting for more would not help.

    `durable` and `expected` are bitmaps of positions, and `machines[p]` is the machine of position p. Waiting does not
    help if even the `expected` shards would not survive such a loss.
    """
    return survives_a_machine(durable, machines, k) or not survives_a_machine(
        durable | expected, machines, k
    )


def survives_a_machine(positions: int, machines: Sequence[str], k: int) -> bool:
    """Returns whether k of the shards in the bitmap `positions` remain after the loss of any one machine.

    This is a simplified form of Tahoe-LAFS's "servers of happiness", since a drive holds only one shard of a body.
    """
    held = [machine for position, machine in enumerate(machines) if positions >> position & 1]
    most = max((held.count(machine) for machine in held), default=0)
    return len(held) - most >= k
