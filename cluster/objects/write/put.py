"""Stores a body, inline if it is small and as shards otherwise, and makes it visible with one compare-and-set."""

from collections.abc import Awaitable, Callable
from functools import partial

import attrs
import trio
import xxhash
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.ids import UploadId
from cluster.base.path_sizes import INLINE_LIMIT
from cluster.layout.document import Layout
from cluster.metadata.attempt import EarlyPrepare
from cluster.metadata.commit import refusal_error
from cluster.metadata.register_client import RegisterRef
from cluster.objects.context import StoreContext
from cluster.objects.model import BodySummary, Bucket, Imported, PutRequest, Source
from cluster.objects.quotas.usage import Usage, version_usage
from cluster.objects.spill.registers import start_move
from cluster.objects.write.dedup import DeduplicatedBody, share_part
from cluster.objects.write.imported import (
    commit_version,
    committed_version,
    imported_as,
    insertion_of,
)
from cluster.objects.write.moved_shards import revise_parts
from cluster.objects.write.refused import CommitWatch, give_up_body
from cluster.objects.write.sharded_put import is_queued, note_commit, store_shards
from cluster.register.counts import counted_bytes
from cluster.register.keys import part_row
from cluster.register.mutations import (
    BelowVersionLimit,
    Precondition,
    PutVersion,
    check_preconditions,
)
from cluster.register.proposer import Committed
from cluster.register.records import BodyId, BodyRef, Part, Version

_COUNT_SECONDS = 60.0  # time limit for counting a part, even after its client has disconnected
# Older promises are requested again. A fence or another writer may have voided them, which is harmless to a PREPARE,
# but leaves the outcome of an ACCEPT unknown.
_PROMISE_SECONDS = 0.25


async def put_body(
    context: StoreContext,
    bucket: Bucket,
    key: bytes,
    request: PutRequest,
    *,
    number: int = 1,
    upload_id: UploadId | None = None,
) -> Version:
    """Stores a body as a version of a key, or as part `number` of an upload. Raises the errors of Objects.put.

    The client sends its body only once. If the bucket is fenced during the upload, only the commit is therefore
    retried, in the bucket's new versioning mode.
    """
    if is_queued(request) and request.same_as is None:
        context.uploads.check()
    ref = context.key_ref(bucket, key)
    if upload_id is not None:
        ref = replace(ref, row=part_row(bucket.bucket_id, upload_id, number, key))
    early = None
    if bucket.is_cached and not request.is_repeatable:
        early = await context.registers.validate(ref)
        bucket = replace(bucket, is_cached=False)
    receive = partial(_receive, context, bucket, ref, early, number=number, upload_id=upload_id)
    if bucket.quota is None:
        version, imported, bodies, begun, early = await receive(request)
    else:
        objects = 1 if upload_id is None else 0
        async with context.quotas.meter(bucket, request.source, objects=objects) as source:
            version, imported, bodies, begun, early = await receive(replace(request, source=source))
    watch = CommitWatch()

    async def commit(current: Bucket) -> Version:
        nonlocal early
        promises, early = early, None  # they are not valid for a retry after a fence
        insertion = insertion_of(imported)
        named = insertion is not None or (current.names_versions and upload_id is None)
        mutation = PutVersion(version=version, named=named, insertion=insertion)
        current_ref = RegisterRef(ref.row, ref.set_id, current.epoch)
        propose = partial(
            commit_version,
            context.registers,
            current_ref,
            mutation,
            expect=(*request.expect, BelowVersionLimit()) if named else request.expect,
            bodies=bodies,
            early=promises,
            revise=partial(revise_parts, context, ref.row, mutation, begun)
            if version.parts
            else None,
            announce=None if upload_id else context.announce(current, key, request.cause),
        )
        write = partial(watch.run, propose)
        if upload_id is None:
            done = await context.quotas.commit(current, key, mutation, write)
        else:
            done = await _commit_part(context, current, key, version, write)
        start_move(context, current_ref.validated(), done)
        return committed_version(done, mutation)

    try:
        return await context.waits.measure(context.buckets.retry_after_fence(bucket, commit))
    finally:
        for part in version.parts:
            if watch.may_have_written:
                note_commit(context, ref, part)
            else:
                give_up_body(context, ref, part)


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

        # Shielded, so that a client cannot store an uncounted part by disconnecting at the right moment.
        with trio.move_on_after(_COUNT_SECONDS, shield=True):
            await context.buckets.retry_after_fence(bucket, count)
        return done


async def _receive(
    context: StoreContext,
    bucket: Bucket,
    ref: RegisterRef,
    early: EarlyPrepare | None,
    request: PutRequest,
    *,
    number: int,
    upload_id: UploadId | None,
) -> tuple[Version, Imported | None, dict[BodyId, bytes], Layout, EarlyPrepare | None]:
    """Receives a body and stores its shards, if it needs any.

    Returns its version, what that keeps from another store, its inline data, the layout under which it was placed, and
    the early PREPARE for the commit.
    """
    first = bytearray(INLINE_LIMIT + 1)
    is_copy = request.same_as is not None
    filled = 0 if is_copy else await _fill(request.source, memoryview(first))
    bodies: dict[BodyId, bytes] = {}
    body: BodyRef | None = None
    parts: tuple[Part, ...] = ()
    home = context.registers.members_for(ref)
    home.require_free_space()
    # A full drive's reserve is kept for deletions, so it must not be spent on new inline objects.
    is_inline = filled <= INLINE_LIMIT and (not filled or home.takes_bodies)
    if upload_id is not None or not is_inline or is_copy:
        staged = _StagedBody(context, ref, bucket, early)
        part, summary = await staged.store(request, first[:filled], number)
        size, parts, early = part.size, (part,), staged.early
    else:
        early = _if_fresh(early)
        data = bytes(memoryview(first)[:filled])
        for digest in request.digests:
            digest.update(data)
        summary, size = request.summarize(filled), filled
        if data:
            body_id = BodyId(context.draw_data_id())
            bodies[body_id] = data
            body = BodyRef(id=body_id, size=size, digest=xxhash.xxh3_128_digest(data))
    version = Version(
        version_id=None, delete_marker=False, version_ballot=BALLOT_ZERO, op_hlc=0, size=size,
        etag=summary.etag, attributes=summary.attributes, mtime_ms=context.runtime.wall_ms(),
        body=body, parts=parts, upload_id=upload_id,
    )  # fmt: skip
    return imported_as(version, summary.imported), summary.imported, bodies, context.layout(), early


async def _fill(source: Source, buffer: memoryview) -> int:
    """Reads until the buffer is full or the source ends, and returns the number of bytes."""
    filled = 0
    while filled < len(buffer):
        got = await source.readinto(buffer[filled:])
        if not got:
            break
        filled += got
    return filled


@attrs.define
class _StagedBody:
    """A body that is stored as shards. PREPARE is sent to its register while the shards are being synced."""

    _context: StoreContext
    _ref: RegisterRef
    _bucket: Bucket
    early: EarlyPrepare | None = None

    async def store(
        self, request: PutRequest, head: bytearray, number: int
    ) -> tuple[Part, BodySummary]:
        """See store_shards. In a bucket that deduplicates, the result is a reference to a shared body."""
        context, bucket = self._context, self._bucket
        if request.same_as is not None or (bucket.deduplicates and request.is_shareable):
            if self.early is not None:  # its promises would be too old
                self.early.close()
                self.early = None
            if request.same_as is not None:
                return await share_part(context, bucket, self._ref, request, number)
            body = DeduplicatedBody(context, bucket, self._ref, number)
            return await body.store(request, head)
        try:
            return await store_shards(
                context, self._ref, request, head, number, on_closing=self._prepare
            )
        except BaseException:
            if self.early is not None:
                self.early.close()
            raise

    def _prepare(self) -> None:
        self.early = _if_fresh(self.early) or self._context.registers.prepare(self._ref)


def _if_fresh(early: EarlyPrepare | None) -> EarlyPrepare | None:
    """Returns a PREPARE if it is still worth using, and closes it otherwise."""
    if early is not None and trio.current_time() > early.sent_at + _PROMISE_SECONDS:
        early.close()
        return None
    return early


async def require_preconditions(
    context: StoreContext, bucket: Bucket, key: bytes, expect: tuple[Precondition, ...]
) -> None:
    """Checks preconditions against the key's current state. Raises PreconditionError."""
    state = (await context.registers.read(context.key_ref(bucket, key))).state
    refused = check_preconditions(expect, state)
    if refused is not None:
        raise refusal_error(refused)
