"""Stores a body as shards, in a pipeline: one chunk is received while the previous one is hashed, encoded and written.

A drive that turns out to be faulty or full at the first stripe does not fail the PUT. The stripe is still in memory, so
it is re-encoded for fewer drives. A drive that fails later reduces the redundancy until its shard is repaired. If fewer
shards remain than a commit needs (usually k + 1, see I4), the body is read back from them and stored again with fewer
data shards. The PUT fails instead if the body is too large for that or of unknown size, if fewer than k shards remain,
or if fewer than a majority do. It also fails if a drive fills up later, because that shard could not be repaired.
"""

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing
from functools import partial

import attrs
import trio
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import QuorumError, StorageFullError
from cluster.base.ids import PartitionId
from cluster.base.path_sizes import MEDIUM_WORK, SMALL_WORK
from cluster.base.supervision import run_together
from cluster.drives.drive import Blob
from cluster.erasure.codec import codec_for
from cluster.erasure.geometry import block_bytes
from cluster.erasure.rotation import rotate_codec
from cluster.erasure.shard_format import ShardHeader, digest_root, stripe_digest
from cluster.layout.document import Layout
from cluster.layout.partitions import Code
from cluster.layout.position_set import NO_POSITIONS, PositionSet
from cluster.metadata.register_client import RegisterRef
from cluster.objects.admission import Ticket
from cluster.objects.buffers import Lease
from cluster.objects.context import StoreContext
from cluster.objects.model import BodySummary, Digest, PutRequest
from cluster.objects.read.source import body_source
from cluster.objects.write.intake import Intake, ReceivedChunk
from cluster.objects.write.moved_shards import follow_moves
from cluster.objects.write.refused import give_up_body
from cluster.objects.write.staging import Staging
from cluster.objects.write.target_choice import Target, TargetChoice
from cluster.register.keys import object_key, owner_row
from cluster.register.records import Part

_OnReceived = Callable[[int, BodySummary], Awaitable[None]] | None
# A larger body is not read back after the loss of drives, because its client would not wait for the answer so long.
_MAX_RECODED_BYTES = 128 << 20
# An attempt raises these errors if too few of its drives remain. One with another target may still succeed.
_TOO_FEW_DRIVES = (QuorumError, StorageFullError)


@attrs.define
class _BodyWrite:
    """What all attempts to store one body have in common. See `store_shards`."""

    context: StoreContext
    ref: RegisterRef
    request: PutRequest
    number: int
    ticket: Ticket
    on_closing: Callable[[], None]
    on_received: _OnReceived = None
    is_read_back: bool = False  # the source reads the shards of an earlier attempt
    left_out: PositionSet = NO_POSITIONS  # the positions to which that attempt has written no shard
    hashed_bytes: int = 0  # how much of the body the digests of the request have seen


async def store_shards(
    context: StoreContext,
    ref: RegisterRef,
    request: PutRequest,
    head: bytearray,
    number: int,
    *,
    on_closing: Callable[[], None] = lambda: None,
    on_received: _OnReceived = None,
) -> tuple[Part, BodySummary]:
    """Stores a body as durable shards, in the layout that is current when it returns. Raises as Objects.put does.

    Args:
        context: The object store.
        ref: The register that will refer to the body.
        request: The body and its digests.
        head: The bytes that were already read from the request's source.
        number: The part number.
        on_closing: Called when all blocks are queued, but not yet durable.
        on_received: Called just before that, with the size and the summary. If it raises, the shards are dropped.
    """
    with context.uploads.open_ticket(request.source.size_hint) as ticket:
        write = _BodyWrite(context, ref, request, number, ticket, on_closing, on_received)
        # A node that is about to stop waits for the uploads that may still be writing to it.
        notice = context.stop_notices.begin_upload()
        lacks_shards = False
        try:
            part, summary = await _store(write, head)
            while not _can_commit(context, ref, part):
                part = await _store_again(write, part)
            lacks_shards = len(PositionSet(part.staged)) < part.k + part.m
            return part, summary
        finally:
            context.stop_notices.end_upload(notice, trio.current_time(), lacks_shards=lacks_shards)


def note_commit(context: StoreContext, ref: RegisterRef, part: Part) -> None:
    """Reports the drives that lack a shard of a part which may have been committed.

    These drives learn of the record only later. Until then the status would otherwise claim full redundancy (I37).
    """
    staged = PositionSet(part.staged)
    shard_count = part.k + part.m
    if part.shared is not None or len(staged) >= shard_count:
        return
    drives = context.drives_for(ref.row)[:shard_count]
    lacking = [drive.drive_id for position, drive in enumerate(drives) if position not in staged]
    context.write_monitor.note_left_out(lacking)


def _can_commit(context: StoreContext, ref: RegisterRef, part: Part) -> bool:
    """Returns whether the current layout allows the code of a part, and enough of its shards are durable."""
    layout = context.layout()
    code = Code(part.k, part.m)
    partition = layout.partition(context.partition_for(ref.row))
    if not layout.admits(partition, code):
        return False
    return len(PositionSet(part.staged)) >= layout.count_needed(partition, code)


async def _store_again(write: _BodyWrite, part: Part) -> Part:
    """Reads a body back from the shards of `part`, stores it anew, and gives those shards up.

    This saves a body that has lost drives or outlasted a change of the code, so its client need not send it again.
    """
    context = write.context
    ref = write.ref
    summary = BodySummary(etag=part.etag, attributes=part.attributes)
    try:
        async with aclosing(await body_source(context, ref, part)) as source:
            request = PutRequest(source=source, summarize=lambda _: summary)
            again = attrs.evolve(
                write, request=request, on_received=None, is_read_back=True, hashed_bytes=0
            )
            copy, _ = await _store(again, b"")
    finally:
        give_up_body(context, ref, part)
    return copy


async def _store(write: _BodyWrite, head: bytes | bytearray) -> tuple[Part, BodySummary]:
    """Reads the source of the request to its end, and returns the part whose shards hold it.

    The first buffer of the body is kept until the drives have taken it. If too few of them do, nothing is lost yet, and
    the same bytes are encoded again for another target. Later buffers are released as soon as they are written.
    """
    context = write.context
    request = write.request
    partition = context.partition_for(write.ref.row)
    choice = TargetChoice(
        context,
        partition,
        request.source.size_hint,
        needs_all_drives=request.needs_all_drives,
        left_out=write.left_out,
    )
    try:
        target = choice.first()
    except StorageFullError:
        await context.full_drives.wait_for_collection(context.drives_of(partition))
        target = choice.first()
    intake = Intake(write.ticket, request.source, head, context.settings.client_seconds)

    first = await _receive_first(write, intake, target)
    try:
        if first.is_last:
            return await _store_short_body(write, choice, target, first)
        write.ticket.hold_streams(_count_streams(context, partition))
        attempt, leftover = await _begin_long_body(write, choice, target, first)
        intake.put_back(leftover)
    finally:
        first.lease.release()

    with attempt.staging.abort_on_error():
        await attempt.add_rest(intake)
        return await attempt.finish()


async def _receive_first(write: _BodyWrite, intake: Intake, target: Target) -> ReceivedChunk:
    """Receives the first buffer, which is one stripe, or the whole body if that fits into a chunk and arrives fast."""
    layout = write.context.layout()
    size = write.request.source.size_hint
    stripe_bytes = target.k * layout.block
    parity_bytes = target.code.m * layout.block
    max_stripes = 1
    if size and size <= layout.chunk:
        max_stripes = math.ceil(size / stripe_bytes)
    return await intake.receive(stripe_bytes, parity_bytes, max_stripes)


async def _store_short_body(
    write: _BodyWrite, choice: TargetChoice, target: Target, body: ReceivedChunk
) -> tuple[Part, BodySummary]:
    """Stores a body that is completely in memory. It tries `target` first, and then whatever else `choice` offers."""
    while True:
        attempt = _Attempt(write, choice, target, body.filled)
        try:
            with attempt.staging.abort_on_error():
                attempt.open()
                await attempt.add(body.lease, body.filled)
                return await attempt.finish()
        except _TOO_FEW_DRIVES as error:
            target = choice.after_failure(attempt.staging.target_after_failure, error)


async def _begin_long_body(
    write: _BodyWrite, choice: TargetChoice, target: Target, first: ReceivedChunk
) -> tuple[_Attempt, bytes]:
    """Writes the first buffer of a body. It tries `target` first, and then whatever else `choice` offers.

    Returns the attempt whose drives have taken it, and the bytes at the end of the buffer that are not written yet.
    """
    while True:
        attempt = _Attempt(write, choice, target, write.request.source.size_hint)
        try:
            with attempt.staging.abort_on_error():
                attempt.open()
                return attempt, await attempt.add_first(first)
        except _TOO_FEW_DRIVES as error:
            target = choice.after_failure(attempt.staging.target_after_failure, error)


def _count_streams(context: StoreContext, partition: PartitionId) -> int:
    """Returns the most shards of a body that go to one other node. Each keeps a stream open until the body ends."""
    positions = context.layout().partition(partition).positions
    shards = Counter(position.node for position in positions if position.node != context.node_id)
    return max(shards.values(), default=0)


def _choose_codec(layout: Layout, target: Target, write: _BodyWrite, size: int | None) -> str:
    """Returns the name of a new body's codec, which includes its rotation.

    The rotation decides which positions hold the data shards, so that reads are spread over all drives. A body of one
    stripe is not rotated, because its shards are read together with its record (ADR 34).
    """
    is_small = size is not None and size <= target.k * layout.block
    if is_small or target.k == target.code.n:
        return layout.codec
    key = object_key(owner_row(write.ref.row))
    return rotate_codec(layout.codec, key, write.number, target.code.n)


def _update_digests(digests: Sequence[Digest], data: memoryview) -> None:
    for digest in digests:
        digest.update(data)


class _Attempt:
    """One attempt to store a body on one target. It cuts the body into stripes, and encodes them for `staging`.

    The caller calls `open`, then either `add` for the whole body or `add_first` and `add_rest`, and finally `finish`.
    It does so within `with attempt.staging.abort_on_error()`.
    """

    def __init__(
        self, write: _BodyWrite, choice: TargetChoice, target: Target, size: int | None
    ) -> None:
        """Prepares the attempt for a body of `size` bytes (None if unknown), and draws a new data id for it."""
        context = write.context
        ref = write.ref
        layout = context.layout()
        k = target.k
        n = target.code.n
        codec = _choose_codec(layout, target, write, size)
        self._context = context
        self._write = write
        self._header = ShardHeader(
            data_id=context.draw_data_id(),
            owner=owner_row(ref.row),
            position=0,
            k=k,
            m=n - k,
            block=layout.block,
            codec=codec,
        )
        self._codec = codec_for(k, n - k, codec)
        self._stripe_bytes = k * layout.block
        self._stripes_per_chunk = max(1, layout.chunk // self._stripe_bytes)
        self._shard_size_hint = (size or 0) // k + 1
        self._stripe_digests: list[bytes] = []
        self._size = 0  # the bytes that were added so far
        self._ref = ref
        self._target = target
        self.staging = Staging(context, write.ticket, choice, target, self._header)

    def open(self) -> None:
        """Opens a shard on each drive of the target. Raises as Staging does."""
        self.staging.open(self._shard_size_hint)

    async def add_first(self, first: ReceivedChunk) -> bytes:
        """Adds the first buffer, and waits until the drives have written it.

        Returns the bytes at its end that do not fill a stripe. There can be some if the buffer was received for the
        longer stripes of an earlier attempt.
        """
        whole_bytes = first.filled - first.filled % self._stripe_bytes
        await self.add(first.lease, whole_bytes)
        request = self._write.request
        is_quick_to_read_back = 0 < (request.source.size_hint or 0) <= _MAX_RECODED_BYTES
        is_last_chance = self._write.is_read_back or request.needs_all_drives
        with self._context.wait_meter:
            await self.staging.confirm(can_recode=is_quick_to_read_back and not is_last_chance)
        return bytes(first.lease.buffer[whole_bytes : first.filled])

    async def add_rest(self, intake: Intake) -> None:
        """Receives and queues everything after the first stripes."""
        send, receive = trio.open_memory_channel[ReceivedChunk](0)
        await run_together(partial(self._receive, send, intake), partial(self._add_all, receive))

    async def finish(self) -> tuple[Part, BodySummary]:
        """Has the request verify the body, waits until the shards are durable, and returns the part that they form.

        The part lists only the shards that are on the current drives of their positions. Raises as Staging does.
        """
        write = self._write
        header = self._header
        summary = write.request.summarize(self._size)
        digests = b"".join(self._stripe_digests)
        if write.on_received is not None:
            await write.on_received(self._size, summary)
        write.on_closing()
        part = Part(
            number=write.number,
            size=self._size,
            etag=summary.etag,
            attributes=summary.attributes,
            data_id=header.data_id,
            intro=BALLOT_ZERO,
            codec=header.codec,
            reserved=0,
            k=header.k,
            m=header.m,
            block=header.block,
            staged=0,
            digest_root=digest_root(digests),
        )
        try:
            with self._context.wait_meter:
                staged = await self.staging.close(digests)
            write.left_out = PositionSet.first(self._codec.n) - staged
            part = replace(part, staged=staged.bitmap)
            in_place = await follow_moves(self._context, self._ref, part, self._target)
        except BaseException:
            # The drives that did store their shards would keep them for a day. Another attempt has a new data id.
            give_up_body(self._context, self._ref, part)
            raise
        return in_place, summary

    async def _receive(self, send: trio.MemorySendChannel[ReceivedChunk], intake: Intake) -> None:
        """Receives each chunk while the chunk before it is stored. A lease passes to `_add_all` with its chunk."""
        parity = self._header.m * self._header.block
        async with send:
            is_last = False
            while not is_last:
                chunk = await intake.receive(self._stripe_bytes, parity, self._stripes_per_chunk)
                is_last = chunk.is_last
                if not chunk.filled:
                    chunk.lease.release()
                    continue
                try:
                    await send.send(chunk)
                except trio.BrokenResourceError:
                    chunk.lease.release()
                    return  # _add_all has failed, and raises the cause
                except BaseException:
                    chunk.lease.release()
                    raise

    async def _add_all(self, receive: trio.MemoryReceiveChannel[ReceivedChunk]) -> None:
        """Adds the chunks that `_receive` sends, and releases their leases."""
        async with receive:
            async for chunk in receive:
                try:
                    await self.add(chunk.lease, chunk.filled)
                finally:
                    chunk.lease.release()

    async def add(self, lease: Lease, filled: int) -> None:
        """Hashes and encodes the next `filled` bytes of the body, which are in `lease`, and queues their blocks.

        The bytes must be whole stripes, unless they end the body. Their amount decides how many threads are worth it.
        """
        write = self._write
        data = lease.buffer[:filled]
        # A failed attempt may have hashed the first stripes, and the digests must see each byte only once.
        already_hashed = write.hashed_bytes - self._size
        unhashed = data[already_hashed:]
        write.hashed_bytes += len(unhashed)
        self._size += filled

        digests = write.request.digests
        hash_and_encode = partial(self._hash_and_encode, data, unhashed, lease.beside)
        with self._context.wait_meter:
            if filled <= SMALL_WORK:
                # Passing the work to a thread would take longer than the work itself.
                await self.staging.write(hash_and_encode(digests), lease)
            elif filled <= MEDIUM_WORK:
                await self._queue_from_thread(partial(hash_and_encode, digests), lease)
            else:
                # The first digest is the slowest, so it runs in a second thread, beside everything else.
                hash_slowest = partial(_update_digests, digests[:1], unhashed)
                do_the_rest = partial(hash_and_encode, digests[1:])
                await run_together(
                    partial(self._context.runtime.offload, hash_slowest),
                    partial(self._queue_from_thread, do_the_rest, lease),
                )

    async def _queue_from_thread(
        self, make_blocks: Callable[[], list[list[Blob]]], lease: Lease
    ) -> None:
        """Calls `make_blocks` in a worker thread, and queues the blocks, whose memory belongs to `lease`."""
        blocks = await self._context.runtime.offload(make_blocks)
        await self.staging.write(blocks, lease)

    def _hash_and_encode(
        self,
        data: memoryview,
        unhashed: memoryview,
        parity_buffer: memoryview,
        digests: Sequence[Digest],
    ) -> list[list[Blob]]:
        """Passes `unhashed`, which is the end of `data`, to the digests, and returns the blocks of all of `data`."""
        _update_digests(digests, unhashed)
        return self._encode(data, parity_buffer)

    def _encode(self, data: memoryview, parity_buffer: memoryview) -> list[list[Blob]]:
        """Returns the blocks for each position. Data blocks are views of `data`, except in a short last stripe.

        Parity is copied into `parity_buffer`. Otherwise many small heap allocations would stay alive until the slowest
        drive has written them.
        """
        k = self._header.k
        codec = self._codec
        blocks: list[list[Blob]] = [[] for _ in range(codec.n)]
        for start in range(0, len(data), self._stripe_bytes):
            stripe = data[start : start + self._stripe_bytes]
            self._stripe_digests.append(stripe_digest(stripe))
            length = block_bytes(len(stripe), k)
            # All k blocks of a stripe have the same length, so the last stripe may need zeros at its end.
            padded: bytes | memoryview = stripe
            if len(stripe) != length * k:
                padded = bytes(stripe).ljust(length * k, b"\0")
            view = memoryview(padded)
            for index, position in enumerate(codec.data_positions):
                blocks[position].append(view[index * length : (index + 1) * length])
            for position, parity in zip(codec.parity_positions, codec.parity(padded), strict=True):
                if len(parity_buffer) < length:  # a code for fewer drives has more parity
                    blocks[position].append(parity)
                    continue
                parity_buffer[:length] = parity
                blocks[position].append(parity_buffer[:length])
                parity_buffer = parity_buffer[length:]
        return blocks
