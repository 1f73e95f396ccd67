"""Stores a body as shards, in a pipeline: one chunk is received while the previous one is hashed, encoded and written.

A drive that turns out to be faulty or full at the first stripe does not fail the PUT. The stripe is still in memory, so
it is re-encoded for fewer drives. A drive that fails later reduces the redundancy until its shard is repaired. If fewer
shards remain than a commit needs (usually k + 1, see I4), the body is read back from them and stored again with fewer
data shards. The PUT fails instead if the body is too large for that or of unknown size, or if fewer than k shards or a
majority remain. It also fails if a drive fills up later, because that shard could not be repaired.
"""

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
from cluster.layout.position_set import PositionSet
from cluster.metadata.register_client import RegisterRef
from cluster.objects.admission import Ticket
from cluster.objects.buffers import Lease
from cluster.objects.context import StoreContext
from cluster.objects.model import BodySummary, Digest, PutRequest
from cluster.objects.read.source import body_source
from cluster.objects.write.intake import Intake, Received
from cluster.objects.write.moved_shards import follow_moves
from cluster.objects.write.refused import give_up_body
from cluster.objects.write.staging import Staging
from cluster.objects.write.target_choice import Target, TargetChoice
from cluster.register.keys import object_key, owner_row
from cluster.register.records import Part

_OnReceived = Callable[[int, BodySummary], Awaitable[None]] | None
# A larger body is not read back after the loss of drives, because its client would not wait for the answer so long.
_MAX_RECODED_BYTES = 128 << 20


@attrs.define
class _Upload:
    """What all attempts to store one body have in common. See `store_shards`."""

    context: StoreContext
    ref: RegisterRef
    request: PutRequest
    number: int
    ticket: Ticket
    on_closing: Callable[[], None]
    on_received: _OnReceived = None
    is_read_back: bool = False  # the source is an earlier attempt
    hashed: int = 0  # bytes, which a later attempt must not hash again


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
        upload = _Upload(context, ref, request, number, ticket, on_closing, on_received)
        notice = context.stop_notices.begin_upload()
        lacks_shards = False
        try:
            part, summary = await _store(upload, head)
            while not _can_commit(context, ref, part):
                part = await _store_again(upload, part)
            lacks_shards = part.staged.bit_count() < part.k + part.m
            return part, summary
        finally:
            context.stop_notices.end_upload(notice, trio.current_time(), lacks_shards=lacks_shards)


def note_commit(context: StoreContext, ref: RegisterRef, part: Part) -> None:
    """Makes the status count the shards that a part lacks, until their drives have learned of its record (I37)."""
    if part.shared is None and part.staged.bit_count() < part.k + part.m:
        staged = PositionSet(part.staged)
        drives = context.drives_for(ref.row)[: part.k + part.m]
        lacking = [
            drive.drive_id for position, drive in enumerate(drives) if position not in staged
        ]
        context.write_monitor.note_left_out(lacking)


def _can_commit(context: StoreContext, ref: RegisterRef, part: Part) -> bool:
    """Returns whether the current layout allows the code of a part, and enough of its shards are durable."""
    layout = context.layout()
    code = Code(part.k, part.m)
    partition = layout.partition(context.partition_for(ref.row))
    if not layout.admits(partition, code):
        return False
    return part.staged.bit_count() >= layout.count_needed(partition, code)


async def _store_again(upload: _Upload, part: Part) -> Part:
    """Recodes a body that has lost drives or outlasted a change of the code, so its client need not send it again."""
    context = upload.context
    ref = upload.ref
    summary = BodySummary(etag=part.etag, attributes=part.attributes)
    try:
        async with aclosing(await body_source(context, ref, part)) as source:
            request = PutRequest(source=source, summarize=lambda _: summary)
            again = attrs.evolve(
                upload, request=request, on_received=None, is_read_back=True, hashed=0
            )
            copy, _ = await _store(again, b"")
    finally:
        give_up_body(context, ref, part)
    return copy


async def _store(upload: _Upload, head: bytes | bytearray) -> tuple[Part, BodySummary]:
    """Stores a body once. Its first stripes stay in memory, and are tried on one target after another."""
    context = upload.context
    ref = upload.ref
    request = upload.request
    layout = context.layout()
    size = request.source.size_hint
    partition = context.partition_for(ref.row)
    choice = TargetChoice(context, partition, size, needs_all_drives=request.needs_all_drives)
    target = choice.first()
    intake = Intake(upload.ticket, request.source, head, context.settings.client_seconds)
    stripe = target.k * layout.block
    # A body that fits into a chunk is received in full before any drive is asked, if its client is fast.
    stripes = -(-size // stripe) if size and size <= layout.chunk else 1
    first = await intake.receive(stripe, target.code.m * layout.block, stripes)
    size = first.filled if first.is_last else size
    try:
        if not first.is_last:
            upload.ticket.hold_streams(_count_streams(context, partition))
        while True:
            body = _Body(upload, choice, target, _choose_codec(layout, target, upload, size))
            try:
                with body.staging:
                    body.staging.open((size or 0) // target.k + 1)
                    if first.is_last:
                        await body.add(first.lease, first.filled)
                        return await body.finish()
                    intake.put_back(await body.store_first(first))
                break
            except (QuorumError, StorageFullError) as error:
                target = choice.after_failure(body.staging.failed, error)
    finally:
        first.lease.release()
    with body.staging:
        await body.add_rest(intake)
        return await body.finish()


def _count_streams(context: StoreContext, partition: PartitionId) -> int:
    """Returns the most shards of a body that go to one other node. Each keeps a stream open until the body ends."""
    positions = context.layout().partition(partition).positions
    shards = Counter(position.node for position in positions if position.node != context.node_id)
    return max(shards.values(), default=0)


def _choose_codec(layout: Layout, target: Target, upload: _Upload, size: int | None) -> str:
    """Returns the name of a new body's codec, which includes its rotation.

    A body of one stripe is not rotated, because its shards are read together with its record (ADR 34).
    """
    is_small = size is not None and size <= target.k * layout.block
    if is_small or target.k == target.code.n:
        return layout.codec
    key = object_key(owner_row(upload.ref.row))
    return rotate_codec(layout.codec, key, upload.number, target.code.n)


def _update(digests: Sequence[Digest], data: memoryview) -> None:
    for digest in digests:
        digest.update(data)


class _Body:
    """One attempt to store a body, with one code."""

    def __init__(self, upload: _Upload, choice: TargetChoice, target: Target, codec: str) -> None:
        context = upload.context
        ref = upload.ref
        layout = context.layout()
        k = target.k
        n = target.code.n
        self._context = context
        self._upload = upload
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
        self._stripe = k * layout.block
        self._stripes_per_chunk = max(1, layout.chunk // self._stripe)
        self._digests: list[bytes] = []
        self._size = 0
        self._ref = ref
        self._target = target
        self.staging = Staging(context, upload.ticket, choice, target, self._header)

    async def store_first(self, first: Received) -> bytes:
        """Writes the first stripes to the drives. Returns the remaining bytes, which do not fill a stripe."""
        whole = first.filled // self._stripe * self._stripe
        await self.add(first.lease, whole)
        request = self._upload.request
        is_short = 0 < (request.source.size_hint or 0) <= _MAX_RECODED_BYTES
        is_final = self._upload.is_read_back or request.needs_all_drives
        with self._context.waits:
            await self.staging.confirm(can_recode=is_short and not is_final)
        return bytes(first.lease.buffer[whole : first.filled])

    async def add_rest(self, intake: Intake) -> None:
        """Receives and queues everything after the first stripes."""
        send, receive = trio.open_memory_channel[Received](0)
        await run_together(partial(self._receive, send, intake), partial(self._add_all, receive))

    async def finish(self) -> tuple[Part, BodySummary]:
        """Makes the shards durable. See Staging.close."""
        upload = self._upload
        header = self._header
        summary = upload.request.summarize(self._size)
        digests = b"".join(self._digests)
        if upload.on_received is not None:
            await upload.on_received(self._size, summary)
        upload.on_closing()
        part = Part(
            number=upload.number,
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
            with self._context.waits:
                staged = await self.staging.close(digests)
            part = replace(part, staged=staged.bitmap)
            return await follow_moves(self._context, self._ref, part, self._target), summary
        except BaseException:
            # The drives that did store their shards would keep them for a day. Another attempt has a new data id.
            give_up_body(self._context, self._ref, part)
            raise

    async def _receive(self, send: "trio.MemorySendChannel[Received]", intake: Intake) -> None:
        """Receives each chunk while the chunk before it is stored."""
        parity = self._header.m * self._header.block
        async with send:
            is_last = False
            while not is_last:
                chunk = await intake.receive(self._stripe, parity, self._stripes_per_chunk)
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

    async def _add_all(self, receive: "trio.MemoryReceiveChannel[Received]") -> None:
        async with receive:
            async for chunk in receive:
                try:
                    await self.add(chunk.lease, chunk.filled)
                finally:
                    chunk.lease.release()

    async def add(self, lease: Lease, filled: int) -> None:
        """Hashes and encodes whole stripes, and queues their blocks. Only the body's last stripe may be shorter."""
        upload = self._upload
        data = lease.buffer[:filled]
        # A failed attempt may have hashed the first stripes, and the digests must see each byte only once.
        new = data[upload.hashed - self._size :]
        upload.hashed += len(new)
        self._size += filled
        offload = self._context.runtime.offload
        digests = upload.request.digests
        # The first digest is the slowest, so for a large chunk it runs in a thread of its own, beside the encoding.
        rest = digests[1:] if filled > MEDIUM_WORK else digests

        def work() -> list[list[Blob]]:
            _update(rest, new)
            return self._encode(data, lease.beside)

        async def store() -> None:
            await self.staging.write(work() if filled <= SMALL_WORK else await offload(work), lease)

        with self._context.waits:
            if filled > MEDIUM_WORK:
                await run_together(partial(offload, partial(_update, digests[:1], new)), store)
            else:
                await store()

    def _encode(self, data: memoryview, parity_buffer: memoryview) -> list[list[Blob]]:
        """Returns the blocks for each position. Data blocks are views of `data`, except in a short last stripe.

        Parity is copied into `parity_buffer`. Otherwise many small heap allocations would stay alive until the slowest
        drive has written them.
        """
        k = self._header.k
        codec = self._codec
        blocks: list[list[Blob]] = [[] for _ in range(codec.n)]
        for start in range(0, len(data), self._stripe):
            stripe = data[start : start + self._stripe]
            self._digests.append(stripe_digest(stripe))
            length = block_bytes(len(stripe), k)
            plain = stripe if len(stripe) == length * k else bytes(stripe).ljust(length * k, b"\0")
            view = memoryview(plain)
            for index, position in enumerate(codec.data_positions):
                blocks[position].append(view[index * length : (index + 1) * length])
            for position, parity in zip(codec.parity_positions, codec.parity(plain), strict=True):
                if len(parity_buffer) < length:  # a code for fewer drives has more parity
                    blocks[position].append(parity)
                    continue
                parity_buffer[:length] = parity
                blocks[position].append(parity_buffer[:length])
                parity_buffer = parity_buffer[length:]
        return blocks
