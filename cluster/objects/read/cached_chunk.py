"""The fast path for a chunk whose data shards are all in the local page cache.

One thread reads all the shards into one pooled buffer, at half the cost of ChunkRead. If a shard is uncached, remote,
missing, corrupt or slow, the caller falls back to ChunkRead.
"""

from collections.abc import Sequence

import attrs
import msgspec
import trio

from cluster.base.ids import RowKey
from cluster.drives.drive import Drive, LocalShard
from cluster.erasure.shard_format import digest_root, stripe_digest
from cluster.objects.context import StoreContext
from cluster.objects.read.chunk_read import Piece
from cluster.objects.settings import SMALL_WORK


class CachedChunk(msgspec.Struct, frozen=True):
    """The plaintext of a piece's stripes. The caller owns `buffer`, and must return it to the pool."""

    buffer: memoryview
    digests: bytes | None  # of all stripes of the part, if they were given or had to be read


async def read_cached_chunk(
    context: StoreContext, owner: RowKey, piece: Piece, digests: bytes | None
) -> CachedChunk | None:
    """Reads and verifies a chunk, or returns None if ChunkRead must be used instead.

    The caller must have reserved `piece.held_bytes` in the buffer pool.
    """
    drives = context.drives_of(piece.part.set_id)[: piece.part.k]
    shards = _find_shards(context, drives, owner, piece)
    if len(shards) < piece.part.k:
        return None
    times, settings = context.read_times, context.settings
    times.note_start()
    job = _FillJob(piece, shards, context.buffers.take_buffer(piece.held_bytes), digests)
    timeout = settings.cached_seconds if times.can_hedge else settings.stall_seconds
    with trio.move_on_after(timeout):
        if await context.runtime.offload_io(job.run):
            return CachedChunk(job.buffer, job.digests)
        context.buffers.recycle(job.buffer)
        return None
    times.try_hedge()
    # The buffer is not recycled, because the thread may still write into it, even if it has not started yet.
    if job.has_begun:
        times.note_stalled(drives[job.position].drive_id, trio.current_time())
    return None


def _find_shards(
    context: StoreContext, drives: Sequence[Drive], owner: RowKey, piece: Piece
) -> list[LocalShard]:
    """Returns the local data shards, up to the first one that the fast path cannot read."""
    part, times, shards = piece.part, context.read_times, list[LocalShard]()
    if piece.held_bytes <= SMALL_WORK:  # shards this small are stored in the index
        return shards
    now = trio.current_time()
    for position, drive in enumerate(drives):
        if times.has_stalled(drive.drive_id, now) or not part.staged >> position & 1:
            break
        shard = drive.find_local(piece.shard(owner, position))
        if shard is None:
            break
        shards.append(shard)
    return shards


@attrs.define
class _FillJob:
    """The job of the worker thread, which fills the buffer from the page cache."""

    _piece: Piece
    _shards: Sequence[LocalShard]
    buffer: memoryview
    digests: bytes | None
    has_begun: bool = False
    position: int = 0  # of the shard that is being read

    def run(self) -> bool:
        """Fills the buffer. Returns False if a shard is not in the page cache or fails verification."""
        self.has_begun = True
        piece, shape = self._piece, self._piece.shape
        blocks: list[list[memoryview]] = [[] for _ in self._shards]
        at = 0
        for length in shape.block_lengths(piece.run.start, piece.run.stop):
            for of_shard in blocks:
                of_shard.append(self.buffer[at : at + length])
                at += length
        for position, shard in enumerate(self._shards):
            self.position = position
            if not shard.read_cached(piece.run.start, blocks[position]):
                return False
        if self.digests is None and not piece.is_whole:
            found = self._shards[0].read_cached_digests(shape.stripes)
            if found is None or digest_root(found) != piece.part.digest_root:
                return False
            self.digests = found
        return piece.is_right(self._compute_digests(), self.digests)

    def _compute_digests(self) -> bytes:
        shape, run = self._piece.shape, self._piece.run
        base, found = run.start * shape.stripe_bytes, list[bytes]()
        for stripe in run:
            start, stop = shape.stripe_range(stripe)
            found.append(stripe_digest(self.buffer[start - base : stop - base]))
        return b"".join(found)
