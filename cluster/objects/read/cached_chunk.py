"""Reads a chunk whose data shards lie in the page cache: all of them by one thread, into one buffer of the pool.

That costs half of what ChunkRead costs. Everything else is left to ChunkRead: shards that are on the disk alone, on
other nodes, missing, damaged or late.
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
    """The plaintext of a piece's stripes. `buffer` belongs to the caller, who gives it back to the pool."""

    buffer: memoryview
    digests: bytes | None  # of all stripes of the part, where they were needed or given


async def read_cached_chunk(
    context: StoreContext, owner: RowKey, piece: Piece, digests: bytes | None
) -> CachedChunk | None:
    """Reads and verifies a chunk, for which the caller has reserved `held_bytes`; None: ChunkRead has to read it."""
    drives = context.drives_of(piece.part.set_id)[: piece.part.k]
    shards = _find_shards(context, drives, owner, piece)
    if len(shards) < piece.part.k:
        return None
    times, settings = context.read_times, context.settings
    times.note_start()
    filling = _Filling(piece, shards, context.buffers.take_buffer(piece.held_bytes), digests)
    patience = settings.cached_seconds if times.may_double else settings.stall_seconds
    with trio.move_on_after(patience):
        if await context.runtime.offload_io(filling.run):
            return CachedChunk(filling.buffer, filling.digests)
        context.buffers.recycle(filling.buffer)
        return None
    times.try_double()
    # The thread may write into the buffer at any time, even if it has not begun yet: nobody else may get that.
    if filling.has_begun:
        times.note_stalled(drives[filling.position].drive_id, trio.current_time())
    return None


def _find_shards(
    context: StoreContext, drives: Sequence[Drive], owner: RowKey, piece: Piece
) -> list[LocalShard]:
    """Finds the data shards, up to the first one that has to be read in another way."""
    part, times, shards = piece.part, context.read_times, list[LocalShard]()
    if piece.held_bytes <= SMALL_WORK:  # these are rows of the index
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
class _Filling:
    """The work of the thread."""

    _piece: Piece
    _shards: Sequence[LocalShard]
    buffer: memoryview
    digests: bytes | None
    has_begun: bool = False
    position: int = 0  # whose shard is being read

    def run(self) -> bool:
        """Fills the buffer; False: some shard is not in the page cache, or something is wrong."""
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
