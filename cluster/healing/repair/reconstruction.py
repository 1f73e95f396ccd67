"""Reconstructs lost shards of a body from any k others, and writes them to the drives that should hold them (I16).

If this node has k shard files, it reads them all at once. It uses direct I/O, so that it does not evict clients' data
from the page cache. Shards that are remote, stored in an index, missing, corrupt or slow are read by ChunkRead instead,
at twice the cost. A shard that the previous drive of its position still has is simply copied from there.

Consecutive chunks of a body are read together, so that a disk need not seek between them (ADR 90).
"""

import math
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial

import attrs
import trio

from cluster.base.errors import CorruptError, UnavailableError
from cluster.base.estimates import DecayingSum, Patience
from cluster.base.ids import DataId, DriveId, PartitionId, RowKey
from cluster.base.path_sizes import SMALL_WORK
from cluster.base.requesters import BACKGROUND
from cluster.base.supervision import run_for_each, run_together
from cluster.drives.drive import ANSWERING, Blob, Drive, DriveError, DriveState, LocalShard, Stage
from cluster.drives.replacement_drive import ReplacementDrive
from cluster.drives.slow_drives import DriveAccess
from cluster.drives.throttle import BackgroundSwitch, Throttle
from cluster.drives.window import Window
from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.local.shards.files import direct_io_buffer_size
from cluster.erasure.codec import codec_for
from cluster.erasure.geometry import Geometry, block_bytes
from cluster.erasure.shard_format import ShardHeader, digest_root
from cluster.healing.repair.damaged_body import DamagedBody
from cluster.layout.document import Layout
from cluster.layout.position_set import PositionSet
from cluster.objects.context import StoreContext
from cluster.objects.read.chunk_read import ChunkRead
from cluster.objects.read.get import cut_piece
from cluster.objects.read.piece import Piece, Plain, assemble
from cluster.register.records import Part

_WINDOW_SECONDS = 2.0  # the work in flight should end within about this time once clients arrive
_CHUNKS_AT_ONCE = 4  # of one body
_CODERS = 2  # more threads would only compete with clients for the interpreter
_LOCATE_SECONDS = 5.0  # enough for a hard disk to read the inodes of a page of the repair queue
_KEPT_BYTES = 256 * 1024  # a last chunk up to this size is sent with `close`, saving a call
# The blocks of each lost shard, and the digests of the part.
type _Rebuilt = tuple[list[list[Blob]], bytes]


@attrs.define
class _ShardToRebuild:
    """A shard that is being rewritten. `error` is set if its drive fails."""

    drive: Drive
    header: ShardHeader
    stage: Stage
    last: Sequence[Blob] = ()  # blocks that are written when the stage is closed
    error: DriveError | None = None


@attrs.define
class _Body:
    """A body whose chunks are computed concurrently, and written in order."""

    owner: RowKey
    lost: Sequence[_ShardToRebuild]
    throttle: Throttle
    digests: bytes | None = None  # of all stripes, once they are known
    written: trio.Event | None = None  # is set when all chunks that have begun are written

    @property
    def positions(self) -> list[int]:
        """The positions of the lost shards, in the order of `lost`."""
        return [shard.header.position for shard in self.lost]


class _SourcePace:
    """What recent reads say about some sources: how long to wait for a chunk, and how many bytes may be in flight.

    Both follow these reads, to fit any link and CPU (ADR 90).
    """

    def __init__(self, context: StoreContext, switch: BackgroundSwitch) -> None:
        self._context = context
        self._switch = switch
        self.patience = Patience(context.settings.stall_seconds, factor=4, most_seconds=math.inf)
        self.window = Window(self._limit_window)
        self._delivered = DecayingSum(_WINDOW_SECONDS)  # bytes

    def add(self, size: int, seconds: float) -> None:
        """Records that a chunk of `size` bytes has arrived after `seconds`."""
        self.patience.add(seconds)
        self._delivered.add(size, trio.current_time())

    def _limit_window(self) -> float:
        """Returns how many bytes of chunks may be in flight.

        That is what the sources have delivered in the last `_WINDOW_SECONDS`, but at least the fair share of background
        work beside clients, and one chunk. It never exceeds half of the node's buffers.
        """
        context = self._context
        measured = self._delivered.read(trio.current_time())
        wanted = max(measured, self._switch.fair_bytes, context.layout().chunk)
        return min(wanted, context.settings.buffer_budget // 2)


class Rebuilder:
    """Rebuilds shards for one node. Concurrent calls share its threads and its limit on memory."""

    def __init__(self, context: StoreContext, switch: BackgroundSwitch) -> None:
        self._context = context
        self._switch = switch
        # These are separate from the threads of the drives, so that clients do not queue behind repairs.
        self._readers = defaultdict[DriveId, FileThreads](FileThreads)
        self._coders = FileThreads(limit=_CODERS)
        self._admissions = defaultdict[Throttle, trio.StrictFIFOLock](trio.StrictFIFOLock)
        self._all_sources = _SourcePace(context, switch)
        # Fast copies between this node's own drives must not set the pace of those that cross a slow link.
        self._remote_copies = _SourcePace(context, switch)

    async def locate(
        self, bodies: Sequence[tuple[RowKey, Part, Collection[int]]]
    ) -> dict[DataId, int]:
        """Returns numbers by which bodies sort as their files lie on the disks, for those with a source on this node.

        Each body is given by its owner, its part and its lost positions. The drives of a partition have received their
        files in about the same order, so one of them decides. The others read their inodes meanwhile, for which they
        would otherwise seek between the files.
        """
        sources = defaultdict[DriveId, dict[DataId, LocalShard]](dict)
        for owner, part, lost in bodies:
            for drive, shard in _list_local_sources(self._context, owner, part, lost):
                sources[drive][part.data_id] = shard
        addresses: dict[DriveId, dict[DataId, int]] = {}

        async def locate_on(drive: DriveId) -> None:
            with suppress(DriveError, OSError), trio.move_on_after(_LOCATE_SECONDS):
                addresses[drive] = await self._readers[drive].run(
                    lambda: {data_id: shard.locate() for data_id, shard in sources[drive].items()}
                )

        if sources and len(bodies) > 1:
            await run_together(*(partial(locate_on, drive) for drive in sources))
        return {
            data_id: address
            for drive in sorted(addresses)
            for data_id, address in addresses[drive].items()
        }

    async def rebuild(
        self, owner: RowKey, part: Part, positions: Collection[int]
    ) -> frozenset[int]:
        """Rebuilds a part's shards at `positions` from one read of k others. Returns the positions that succeeded.

        `owner` is the row of the part's key. Raises UnavailableError or CorruptError if fewer than k intact shards can
        be read.
        """
        context = self._context
        lost = _open_stages(context, owner, part, positions)
        shape = Geometry(size=part.size, k=part.k, block=part.block, chunk=context.layout().chunk)
        body = _Body(owner, lost, self._find_throttle(context.partition_for(owner)))
        runs = shape.chunks_for(0, part.size) if lost and part.size else ()
        pieces = [Piece(part, shape, run, 0, part.size) for run in runs]
        try:
            await self._switch.wait_running()
            if len(pieces) > 1:
                body.digests = await _read_digests(context, body, pieces[0])
            await run_for_each(pieces, partial(self._rebuild_chunk, body), _CHUNKS_AT_ONCE)
            await body.throttle.wait_for_budget()
            # This is outside the window, so that the sources are read while the shards wait for a common sync.
            await run_together(*(partial(_close, shard, body.digests or b"") for shard in lost))
        finally:
            for shard in lost:
                shard.stage.abort()
        return frozenset(shard.header.position for shard in lost if shard.error is None)

    def _find_throttle(self, partition: PartitionId) -> Throttle:
        """Returns the throttle of this node's first drive in a partition. A repair loads all of them equally."""
        positions = self._context.layout().partition(partition).positions
        own = (position.drive for position in positions if position.node == self._context.node_id)
        return self._switch.throttle(next(own, None))

    @asynccontextmanager
    async def _admit(self, throttle: Throttle, piece: Piece) -> AsyncIterator[None]:
        """Waits for the throttle and for memory.

        Chunks must not overtake each other here, because a chunk keeps both until its predecessor is written.
        """
        buffers = self._context.buffers
        size = piece.held_bytes
        async with AsyncExitStack() as held:
            async with self._admissions[throttle]:
                await held.enter_async_context(throttle.repair_slot(size, size / piece.part.k))
                await held.enter_async_context(self._all_sources.window.hold(size))
                await buffers.reserve(BACKGROUND, size)
                held.callback(buffers.unreserve, BACKGROUND, size)
            yield

    async def _rebuild_chunk(self, body: _Body, piece: Piece) -> None:
        """Computes and writes the blocks of one chunk. The calls for a body must begin in the order of its chunks.

        Chunks are computed concurrently, but a shard is written sequentially. So each call waits for the event of the
        previous one before it writes, and leaves its own event in `body.written` for the next.
        """
        previous_written = body.written
        written = trio.Event()
        body.written = written
        async with self._admit(body.throttle, piece):
            blocks, body.digests = await self._obtain_blocks(body, piece)
            if previous_written is not None:
                await previous_written.wait()
            write = partial(_write, is_last=piece.run.stop == piece.shape.stripes)
            await run_together(
                *(
                    partial(write, shard, shard_blocks)
                    for shard, shard_blocks in zip(body.lost, blocks, strict=True)
                )
            )
            written.set()

    async def _obtain_blocks(self, body: _Body, piece: Piece) -> _Rebuilt:
        """Returns the lost blocks of one chunk, and records how long its source has taken."""
        is_remote_copy = any(drive.cost for drive in _list_previous_drives(body.lost))
        if is_remote_copy:
            async with self._remote_copies.window.hold(piece.held_bytes):
                rebuilt, seconds = await self._try_sources(body, piece, self._remote_copies)
                self._remote_copies.add(piece.held_bytes, seconds)
        else:
            rebuilt, seconds = await self._try_sources(body, piece, self._all_sources)
        self._all_sources.add(piece.held_bytes, seconds)
        return rebuilt

    async def _try_sources(
        self, body: _Body, piece: Piece, pace: _SourcePace
    ) -> tuple[_Rebuilt, float]:
        """Returns the lost blocks of one chunk from the cheapest source that supplies them, and its time in seconds.

        It first tries to copy them from the previous drives, then to compute them from this node's shard files, and
        finally to compute them from any drives.
        """
        begun = trio.current_time()
        rebuilt = await _copy_from_previous(piece, body.lost, body.digests, pace.patience.seconds)
        if rebuilt is None:
            begun = trio.current_time()
            rebuilt = await self._compute_locally(body, piece)
        if rebuilt is None:
            begun = trio.current_time()
            rebuilt = await _compute_from_any_drives(
                self._context, body.owner, piece, body.positions, body.digests
            )
        return rebuilt, trio.current_time() - begun

    async def _compute_locally(self, body: _Body, piece: Piece) -> _Rebuilt | None:
        """Computes the lost blocks from this node's shard files, or returns None if ChunkRead must be used."""
        context = self._context
        part = piece.part
        # Without the stripe digests, only a whole body can be verified, by the checksum in its record.
        can_verify = body.digests is not None or piece.is_whole
        if piece.held_bytes <= SMALL_WORK or not can_verify:
            return None
        shards = _find_local_shards(context, body.owner, piece, body.positions)
        if not shards:
            return None
        drives = context.drives_for(body.owner)
        lengths = piece.shape.block_lengths(piece.run.start, piece.run.stop)
        size = direct_io_buffer_size([part.block] * len(piece.run))
        buffer = context.buffers.take_buffer(part.k * size)
        blocks_read = dict[int, Sequence[memoryview]]()

        async def read(index: int, position: int) -> None:
            into = buffer[index * size :][: direct_io_buffer_size(lengths)]
            work = partial(shards[position].read_uncached, piece.run.start, lengths, into)
            if (blocks := await self._readers[drives[position].drive_id].run(work)) is not None:
                blocks_read[position] = blocks

        with suppress(DriveError):
            with trio.move_on_after(self._all_sources.patience.seconds):
                await run_together(
                    *(partial(read, index, position) for index, position in enumerate(shards))
                )
            if len(blocks_read) == part.k:
                rebuilt = await self._coders.run(
                    partial(_verify_and_code, piece, blocks_read, body.positions, body.digests)
                )
                context.buffers.recycle(buffer)  # not after a timeout: a thread may still write
                return rebuilt
        return None


async def _read_digests(context: StoreContext, body: _Body, piece: Piece) -> bytes | None:
    """Returns the digests of a part if they are readable, preferably from a disk that is not busy with its blocks."""
    with suppress(UnavailableError):
        sources = _find_local_shards(context, body.owner, piece, body.positions)
        avoided = [*body.positions, *sources]
        return await ChunkRead(context, body.owner, piece, avoided).read_digests()
    return None


async def _copy_from_previous(
    piece: Piece, lost: Sequence[_ShardToRebuild], digests: bytes | None, seconds: float
) -> _Rebuilt | None:
    """Reads the blocks from the previous drives of their positions, or returns None if one fails or is late."""
    previous_drives = _list_previous_drives(lost)
    if not previous_drives:
        return None
    lengths = piece.shape.block_lengths(piece.run.start, piece.run.stop)
    with suppress(DriveError), trio.move_on_after(seconds):
        digests = digests or await previous_drives[0].read_digests(
            lost[0].header, piece.shape.stripes
        )
        if digest_root(digests) == piece.part.digest_root:
            blocks: list[list[Blob]] = [
                list(await previous.read_blocks(shard.header, piece.run.start, lengths))
                for previous, shard in zip(previous_drives, lost, strict=True)
            ]
            return blocks, digests
    return None


def _list_previous_drives(lost: Sequence[_ShardToRebuild]) -> list[Drive]:
    """Returns the drive from which each shard can be copied, or none at all unless each has one that is in service."""
    drives = [shard.drive.previous for shard in lost if isinstance(shard.drive, ReplacementDrive)]
    all_answer = all(drive.state in ANSWERING for drive in drives)
    return drives if all_answer and len(drives) == len(lost) else []


def _list_local_sources(
    context: StoreContext, owner: RowKey, part: Part, lost: Collection[int]
) -> list[tuple[DriveId, LocalShard]]:
    """Returns the files on this node from which the lost shards of a part may be copied or computed.

    These are the files on the previous drives of the lost positions, or else the other shards. The result only serves
    to sort repairs by disk address, so it is empty for a small part.
    """
    if part.size <= SMALL_WORK:
        return []
    drives = dict(enumerate(context.drives_for(owner)[: part.k + part.m]))
    sources = {
        position: drive.previous
        for position, drive in drives.items()
        if position in lost
        and isinstance(drive, ReplacementDrive)
        and drive.previous.state in ANSWERING
    }
    if not sources:
        sources = {position: drive for position, drive in drives.items() if position not in lost}
    piece = cut_piece(context, part, 0, part.size)
    slow = context.registers.slow_drives.find(DriveAccess.SHARD_READ)
    return [
        (drive.drive_id, shard)
        for position, drive in sources.items()
        if drive.drive_id not in slow
        if (shard := drive.find_local(piece.shard(owner, position))) is not None
    ]


def _find_local_shards(
    context: StoreContext, owner: RowKey, piece: Piece, lost: Collection[int]
) -> dict[int, LocalShard]:
    """Returns k shard files of a chunk by position, from drives of this node that are not slow, or else none at all."""
    shards = dict[int, LocalShard]()
    slow = context.registers.slow_drives.find(DriveAccess.SHARD_READ)
    part = piece.part
    drives = context.drives_for(owner)
    for position in piece.positions:
        if position >= len(drives):
            continue
        drive = drives[position]
        is_wanted = len(shards) < part.k and position not in lost
        if is_wanted and drive.drive_id not in slow:
            shard = drive.find_local(piece.shard(owner, position))
            if shard is not None:
                shards[position] = shard
    return shards if len(shards) == part.k else {}


def _verify_and_code(
    piece: Piece,
    shards: Mapping[int, Sequence[memoryview]],
    lost: Sequence[int],
    digests: bytes | None,
) -> _Rebuilt | None:
    """Computes the lost blocks from those of k shards, in a worker thread. Returns None if they fail the digests.

    The result does not refer to the memory of `shards`, which the caller can therefore reuse at once.
    """
    plain, computed_digests = assemble(piece, dict(sorted(shards.items())))
    if not piece.is_right(computed_digests, digests):
        return None
    return _encode_blocks(piece.part, plain, lost), digests or computed_digests


async def _compute_from_any_drives(
    context: StoreContext, owner: RowKey, piece: Piece, lost: Sequence[int], digests: bytes | None
) -> _Rebuilt:
    """Reads a chunk as a GET does, and computes its blocks at the positions `lost`.

    `digests` are those of the part's stripes, or None if they have yet to be read. Raises UnavailableError or
    CorruptError if the chunk cannot be decoded.
    """
    read = ChunkRead(context, owner, piece, lost)
    is_small = piece.held_bytes <= SMALL_WORK
    if is_small:  # many small repairs already run concurrently
        await read.read_sequentially()
    try:
        plain, digests = await read.run(digests)
    except UnavailableError as error:  # a read gives up sooner than a repair may
        damaged = DamagedBody(context, owner, piece.part)
        try:
            digests = digests or await damaged.find_digests()
            plain, _ = await damaged.decode(piece, digests)
        except CorruptError:
            raise error from None
    code = partial(_encode_blocks, piece.part, plain, lost)
    needs_no_parity = set(lost).issubset(piece.positions[: piece.part.k])
    blocks = code() if is_small or needs_no_parity else await context.runtime.offload(code)
    return blocks, digests


def _may_use_reserve(layout: Layout, partition: PartitionId, part: Part, position: int) -> bool:
    """Returns whether a missing shard may be written to the reserve of a drive that is out of space.

    A PUT skips full drives, and makes up for that with fewer data shards. The shards that it has skipped are queued
    for repair like any others, but such a body is as safe without them as the store promises. They must not use up the
    reserve, which is kept for the index and for repairs that restore redundancy.
    """
    stored_by_put = PositionSet(part.staged)
    if position in stored_by_put:
        return True  # the shard has existed, and is lost
    if len(stored_by_put) - part.k < layout.code.m:
        return True  # the body has fewer parity shards than the store's code
    # A position that has moved to this drive can be completed only when no shard is missing.
    return not layout.partition(partition).positions[position].data_complete


def _open_stages(
    context: StoreContext, owner: RowKey, part: Part, positions: Collection[int]
) -> list[_ShardToRebuild]:
    """Begins to write a part's shards at `positions`, and returns those whose drives have accepted that."""
    partition = context.partition_for(owner)
    drives = context.drives_of(partition)
    lost = []
    for position in positions:
        header = ShardHeader(
            data_id=part.data_id,
            owner=owner,
            position=position,
            k=part.k,
            m=part.m,
            block=part.block,
            codec=part.codec,
        )
        is_out_of_space = drives[position].state is DriveState.OUT_OF_SPACE
        for_repair = not is_out_of_space or _may_use_reserve(
            context.layout(), partition, part, position
        )
        try:
            stage = drives[position].open_stage(
                header, part.size // part.k + 1, for_repair=for_repair
            )
        except DriveError:
            continue  # full, out of service, or already writing this shard
        lost.append(_ShardToRebuild(drives[position], header, stage))
    return lost


def _encode_blocks(part: Part, plain: Plain, positions: Sequence[int]) -> list[list[Blob]]:
    """Returns the blocks for each of `positions`. Data blocks are views of the plaintext."""
    codec = codec_for(part.k, part.m, part.codec)
    parity = [position for position in positions if position in codec.parity_positions]
    blocks: list[list[Blob]] = [[] for _ in positions]
    for data_blocks in plain:
        length = block_bytes(sum(map(len, data_blocks)), part.k)
        stripe = {
            position: _pad(block, length)
            for position, block in zip(codec.data_positions, data_blocks, strict=True)
        }
        stripe |= dict(zip(parity, codec.rebuild(stripe, length, parity), strict=True))
        for index, position in enumerate(positions):
            blocks[index].append(stripe[position])
    return blocks


def _pad(block: memoryview, length: int) -> memoryview:
    """Returns a block of a body's last stripe with zeros appended up to `length`, and any other block unchanged."""
    if len(block) == length:
        return block
    return memoryview(bytes(block).ljust(length, b"\0"))


async def _write(shard: _ShardToRebuild, blocks: Sequence[Blob], *, is_last: bool) -> None:
    """Writes the next blocks of a shard. A failure is left in `shard.error`, so that the other shards go on.

    A small last chunk is only kept, because `_close` can send it in the same call.
    """
    if is_last and sum(map(len, blocks)) <= _KEPT_BYTES:
        shard.last = blocks
    elif shard.error is None:
        try:
            await shard.stage.write(blocks)
        except DriveError as error:
            shard.error = error


async def _close(shard: _ShardToRebuild, digests: bytes) -> None:
    """Makes a shard durable, with the stripe digests of its part. A failure is left in `shard.error`."""
    if shard.error is None:
        try:
            await shard.stage.close(digests, shard.last)
        except DriveError as error:
            shard.error = error
