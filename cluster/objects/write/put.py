"""Stores a body: a small one in the record, a larger one as shards; then one compare-and-set makes it visible."""

from collections.abc import Awaitable, Callable
from functools import partial

import attrs
import trio
import xxhash
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import UnavailableError
from cluster.base.ids import UploadId
from cluster.layout.document import Layout
from cluster.layout.quorum import needed_shards
from cluster.metadata.attempt import EarlyPrepare
from cluster.metadata.commit import refusal_error
from cluster.metadata.table import RegisterRef
from cluster.objects.context import StoreContext
from cluster.objects.model import Bucket, PutRequest, Seal, Source
from cluster.objects.quotas.usage import Usage, counted_bytes, version_usage
from cluster.objects.spill.registers import start_move
from cluster.objects.write.sharded_put import store_shards
from cluster.register.keys import part_row
from cluster.register.mutations import Precondition, PutVersion, RoomForVersion, check_preconditions
from cluster.register.proposer import Committed
from cluster.register.records import INLINE_LIMIT, BodyId, BodyRef, Part, Version

_COUNT_SECONDS = 60.0  # to count a part whose client has gone


async def put_body(
    context: StoreContext,
    bucket: Bucket,
    key: bytes,
    request: PutRequest,
    *,
    number: int = 1,
    upload_id: UploadId | None = None,
) -> Version:
    """Stores a body as a version of a key, or as the part `number` of an upload. Raises as Objects.put.

    If the bucket was fenced while the body came in, only the commit is repeated, in the bucket's new mode, because a
    client sends its body only once.
    """
    ref = context.key_ref(bucket, key)
    if upload_id is not None:
        ref = replace(ref, row=part_row(bucket.bucket_id, upload_id, number, key))
    receive = partial(_receive, context, bucket, ref, number=number, upload_id=upload_id)
    if bucket.quota is None:
        version, bodies, begun, early = await receive(request)
    else:
        objects = 1 if upload_id is None else 0
        async with context.quotas.meter(bucket, request.source, objects=objects) as source:
            version, bodies, begun, early = await receive(replace(request, source=source))

    async def commit(current: Bucket) -> Version:
        nonlocal early
        promises, early = early, None  # a fence voids them
        named = current.names_versions and upload_id is None
        mutation = PutVersion(version=version, named=named)
        place = RegisterRef(ref.row, ref.set_id, current.epoch)
        write = partial(
            context.table.commit,
            place,
            mutation,
            expect=(*request.expect, RoomForVersion()) if named else request.expect,
            bodies=bodies,
            early=promises,
            revise=partial(_revise, mutation, begun, context) if version.parts else None,
        )
        if upload_id is None:
            done = await context.quotas.commit(current, key, mutation, write)
        else:
            done = await _commit_part(context, current, key, version, write)
        start_move(context, place, done)
        return committed_version(done, version, named=named)

    return await context.buckets.retry_after_fence(bucket, commit)


async def _commit_part(
    context: StoreContext,
    bucket: Bucket,
    key: bytes,
    part: Version,
    write: Callable[[], Awaitable[Committed]],
) -> Committed:
    """Calls `write`, which commits a part, if the quotas allow it, and counts the part for its upload."""
    if bucket.quota is None:
        return await write()
    size = counted_bytes(key, part.size, part.attributes)
    async with context.quotas.hold(bucket, Usage(size)):
        done = await write()
        added = size - version_usage(key, done.base.live).bytes

        async def count(current: Bucket) -> None:
            assert part.upload_id is not None
            ref = context.key_ref(current, key)
            await context.quotas.count_part(current, ref, part.upload_id, added)

        # A client must not be able to store a part that does not count by hanging up at the right moment.
        with trio.move_on_after(_COUNT_SECONDS, shield=True):
            await context.buckets.retry_after_fence(bucket, count)
        return done


async def _receive(
    context: StoreContext,
    bucket: Bucket,
    ref: RegisterRef,
    request: PutRequest,
    *,
    number: int,
    upload_id: UploadId | None,
) -> tuple[Version, dict[BodyId, bytes], Layout, EarlyPrepare | None]:
    """Receives a body and stores its shards.

    Returns its version, its inline bytes, the layout under which it was placed, and promises for the commit.
    """
    first = bytearray(INLINE_LIMIT + 1)
    filled = await _fill(request.source, memoryview(first))
    begun = context.layout()
    bodies: dict[BodyId, bytes] = {}
    body: BodyRef | None = None
    parts: tuple[Part, ...] = ()
    early: EarlyPrepare | None = None
    home = context.table.members_of(ref.set_id)
    home.require_room()
    # The reserve of a full drive is there so that objects can be deleted, not for small new ones.
    is_inline = filled <= INLINE_LIMIT and (not filled or home.takes_bodies)
    if upload_id is not None or not is_inline:
        staged = _StagedBody(context, ref, bucket.generation)
        part, seal = await staged.store(request, first[:filled], number)
        size, parts, early = part.size, (part,), staged.early
    else:
        data = bytes(memoryview(first)[:filled])
        for digest in request.digests:
            digest.update(data)
        seal, size = request.seal(filled), filled
        if data:
            body_id = BodyId(context.draw_data_id())
            bodies[body_id] = data
            body = BodyRef(id=body_id, size=size, digest=xxhash.xxh3_128_digest(data))
    version = Version(
        version_id=None, delete_marker=False, stamp=BALLOT_ZERO, op_hlc=0, size=size,
        validator=seal.validator, attributes=seal.attributes, mtime_ms=context.runtime.wall_ms(),
        body=body, parts=parts, upload_id=upload_id,
    )  # fmt: skip
    return version, bodies, begun, early


async def _fill(source: Source, buffer: memoryview) -> int:
    """Reads until the buffer is full or the source ends; the number of bytes."""
    filled = 0
    while filled < len(buffer):
        got = await source.readinto(buffer[filled:])
        if not got:
            break
        filled += got
    return filled


def _revise(mutation: PutVersion, begun: Layout, context: StoreContext) -> PutVersion | None:
    """Leaves out shards on drives that were replaced since `begun`. Raises UnavailableError where too few are left."""
    layout = context.layout()
    if layout is begun:
        return None
    version = mutation.version
    parts = tuple(without_replaced(part, begun, layout) for part in version.parts)
    return replace(mutation, version=replace(version, parts=parts))


def without_replaced(part: Part, begun: Layout, layout: Layout) -> Part:
    """Leaves out the shards of a new part on drives that were replaced since `begun`. Raises UnavailableError."""
    if begun.find_set(part.set_id) is None:  # a long move has met a set that was formed meanwhile
        raise UnavailableError(f"set {part.set_id} was formed while the body was stored")
    before, now = (of.erasure_set(part.set_id).positions for of in (begun, layout))
    same = sum(1 << p for p in range(len(now)) if before[p].drive == now[p].drive)
    staged = part.staged & same
    code, lost = layout.code_of(part.set_id), begun.erasure_set(part.set_id).lost
    if staged.bit_count() < needed_shards(part.k, code.k, code.n, lost):
        raise UnavailableError("drives were replaced while the body was stored on them")
    return replace(part, staged=staged)


@attrs.define
class _StagedBody:
    """Stores a body as shards, and asks for the register's promises while the shards become durable."""

    _context: StoreContext
    _ref: RegisterRef
    _homes: tuple[int, ...]
    early: EarlyPrepare | None = None

    async def store(self, request: PutRequest, head: bytearray, number: int) -> tuple[Part, Seal]:
        """See store_shards."""
        try:
            return await store_shards(
                self._context,
                self._ref,
                request,
                head,
                number,
                homes=self._homes,
                on_closing=self._prepare,
            )
        except BaseException:
            self._close()
            raise

    def _prepare(self) -> None:
        self._close()  # of an attempt with another code
        self.early = self._context.table.prepare(self._ref)

    def _close(self) -> None:
        if self.early is not None:
            self.early.close()


def committed_version(done: Committed, template: Version, *, named: bool) -> Version:
    """Finds the version that a commit introduced, or makes it anew if it was replaced or deleted since."""
    assert done.stamp is not None
    for version in done.state.versions:
        if version.stamp == done.stamp:
            return version
    return replace(template, stamp=done.stamp, version_id=done.stamp.pack() if named else None)


async def require_preconditions(
    context: StoreContext, bucket: Bucket, key: bytes, expect: tuple[Precondition, ...]
) -> None:
    """Checks preconditions against the key's state now. Raises PreconditionError."""
    state = (await context.table.read(context.key_ref(bucket, key))).state
    refused = check_preconditions(expect, state)
    if refused is not None:
        raise refusal_error(refused)
