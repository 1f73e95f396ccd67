"""The blocks of one shard on their way to its drive."""

from collections import deque
from collections.abc import Sequence

import trio

from cluster.drives.drive import Blob, Drive, Stage
from cluster.objects.buffers import Lease
from cluster.objects.laggards import BusyClock
from cluster.transport.mux.stream import Waiter


class ShardQueue:
    """The queue of chunks for one drive, which a dedicated task drains with `write_next`."""

    def __init__(self, position: int, drive: Drive, stage: Stage, drive_clock: BusyClock) -> None:
        self.position = position
        self.drive = drive
        self._stage = stage
        # The first clock also runs for the other shards that this process writes to the drive.
        self.drive_clock = drive_clock
        self.own_clock = BusyClock()
        self.chunks: deque[tuple[Sequence[Blob], Lease]] = deque()
        self.scope = trio.CancelScope()
        self.is_durable = False
        self.written = 0  # chunks
        self._digests: bytes | None = None  # None until `complete` is called
        self._flushes = False  # see `measure_exactly`
        self._needs_flush = False  # the drive may not have written the last blocks yet
        self._wake = Waiter()

    @property
    def is_busy(self) -> bool:
        """Whether the drive has work to do for this shard."""
        is_closing = self._digests is not None and not self.is_durable
        return is_closing or bool(self.chunks or self.own_clock.running)

    def put(self, blocks: Sequence[Blob], lease: Lease) -> None:
        """Queues blocks, and holds the lease that backs them until they are written."""
        lease.hold()
        self.chunks.append((blocks, lease))
        self._wake.wake()

    def complete(self, digests: bytes) -> None:
        """Marks the end of the shard. No more blocks will be queued."""
        self._digests = digests
        self._wake.wake()

    def measure_exactly(self) -> None:
        """Makes the clocks run until the drive has written the blocks, and not only until a connection has taken them.

        That costs a round trip whenever the queue is empty.
        """
        self._flushes = True
        self._wake.wake()

    async def write_next(self) -> int:
        """Waits for work, and makes one call to the drive. Returns the number of bytes written. Raises DriveError.

        The call writes the next chunk, or makes the complete shard durable. For a shard of one chunk, it does both.
        After `measure_exactly` it may also be a write of no blocks, which returns when the earlier ones are written.
        """
        while not self.chunks and self._digests is None:
            if self._flushes and self._needs_flush:
                break
            await self._wake.sleep()
        has_chunk = bool(self.chunks)
        now = trio.current_time()
        blocks = self.chunks[0][0] if has_chunk else ()
        is_only_chunk = len(self.chunks) == 1 and not self.written
        self.drive_clock.begin(now)
        self.own_clock.begin(now)
        try:
            if self._digests is not None and (is_only_chunk or not has_chunk):
                await self._stage.close(self._digests, blocks)
                self.is_durable = True
            else:
                await self._stage.write(blocks)
        except BaseException:
            self.drop()
            raise
        finally:
            now = trio.current_time()
            self.drive_clock.end(now)
            self.own_clock.end(now)
        self._needs_flush = bool(blocks)
        if has_chunk and self.chunks:  # empty if the drive was dropped during the write
            self.written += 1
            _, lease = self.chunks.popleft()
            lease.release()
        return sum(map(len, blocks))

    def drop(self) -> None:
        """Aborts the shard, and releases its queue."""
        if self.chunks and self.own_clock.running:
            # The drive may still be reading the first chunk, so its memory must not be reused.
            _, lease = self.chunks.popleft()
            lease.abandon()
        while self.chunks:
            _, lease = self.chunks.popleft()
            lease.release()
        self.scope.cancel()
        self._stage.abort()
