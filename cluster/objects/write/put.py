"""Stores a body, inline if it is small and as shards otherwise, and makes it visible with one compare-and-set."""

from functools import partial

import attrs
import msgspec
import trio
import xxhash
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.cohorts import join_cohort
from cluster.base.ids import UploadId
from cluster.base.path_sizes import INLINE_LIMIT
from cluster.layout.document import Layout
from cluster.metadata.attempt import EarlyPrepare
from cluster.metadata.commit import refusal_error
from cluster.metadata.register_client import RegisterRef
from cluster.objects.context import StoreContext
from cluster.objects.model import BodySummary, Bucket, PutRequest, Source
from cluster.objects.spill.registers import start_move
from cluster.objects.write.commit import commit_version, committed_version
from cluster.objects.write.dedup import DeduplicatedBody, share_part
from cluster.objects.write.imported import imported_as, insertion_of
from cluster.objects.write.moved_shards import revise_parts
from cluster.objects.write.refused import CommitWatch, give_up_body, give_up_if_unreferenced
from cluster.objects.write.sharded_put import note_commit, store_shards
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

    The body is received and stored first, and committed afterwards. The client sends it only once. If the drives refuse
    the commit because the bucket has changed during the upload (it was "fenced"), only the commit is therefore
    repeated, with the new settings of the bucket.
    """
    ref = context.key_ref(bucket, key)
    if upload_id is not None:
        ref = replace(ref, row=part_row(bucket.bucket_id, upload_id, number, key))
    put = _Put(context, key, ref, request, number, upload_id)
    try:
        if bucket.is_cached and not request.is_repeatable:
            # The request was authorized by a cached bucket record, and cannot start over once its body is being read.
            # The drives confirm that record in the first round of the commit, which is therefore sent now.
            put.early = await context.registers.validate(ref)
            bucket = replace(bucket, is_cached=False)

        if bucket.quota is None:
            received = await put.receive(bucket, request)
        else:
            objects = 1 if upload_id is None else 0  # a part adds bytes, but no object
            async with context.quotas.meter(bucket, request.source, objects=objects) as source:
                received = await put.receive(bucket, replace(request, source=source))

        await join_cohort()
        is_sharded = bool(received.version.parts)  # even a plain PUT keeps its shards in a part
        if is_sharded:
            return await put.commit_shards(bucket, received)
        return await put.commit_inline(bucket, received)
    finally:
        put.abandon_prepare()


class _ReadyToCommit(msgspec.Struct, frozen=True):
    """A body that has been received, and is either inline or durable in shards."""

    version: Version
    summary: BodySummary
    inline_bodies: dict[BodyId, bytes]  # the data that travels with the record, if any
    layout: Layout  # under which its shards were placed


@attrs.define
class _Put:
    """One call of `put_body`, which calls `receive`, and then either `commit_shards` or `commit_inline`."""

    _context: StoreContext
    _key: bytes
    _ref: RegisterRef  # the register of the key, or that of the part
    _request: PutRequest
    _number: int  # of the part, which is 1 for a whole object
    _upload_id: UploadId | None  # None unless the body is a part
    _watch: CommitWatch = attrs.field(factory=CommitWatch)
    early: EarlyPrepare | None = None  # a PREPARE for the commit that is already on its way

    async def receive(self, bucket: Bucket, request: PutRequest) -> _ReadyToCommit:
        """Receives the body, and returns a version for it. A body that is not inline is then durable on the drives."""
        context = self._context
        # One byte more than the limit shows whether the body is too large to be inline. A copy has no bytes to read.
        head = bytearray(INLINE_LIMIT + 1)
        is_copy = request.same_as is not None
        size = 0 if is_copy else await _fill(request.source, memoryview(head))
        await join_cohort()
        members = context.registers.members_for(self._ref)
        await context.full_drives.require_record_space(members)
        # A full drive's reserve is kept for deletions, so it must not be spent on new inline objects.
        fits_into_record = size == 0 or (size <= INLINE_LIMIT and members.takes_inline)
        is_inline = fits_into_record and self._upload_id is None and not is_copy

        inline_bodies: dict[BodyId, bytes] = {}
        inline_ref: BodyRef | None = None
        parts: tuple[Part, ...] = ()
        if is_inline:
            data = bytes(memoryview(head)[:size])
            for digest in request.digests:
                digest.update(data)
            summary = request.summarize(size)
            if data:
                body_id = BodyId(context.draw_data_id())
                inline_bodies[body_id] = data
                inline_ref = BodyRef(id=body_id, size=size, digest=xxhash.xxh3_128_digest(data))
        else:
            part, summary = await self._store(bucket, request, head[:size])
            size = part.size
            parts = (part,)

        version = Version(
            version_id=None,
            delete_marker=False,
            version_ballot=BALLOT_ZERO,
            op_hlc=0,
            size=size,
            etag=summary.etag,
            attributes=summary.attributes,
            mtime_ms=context.runtime.wall_ms(),
            body=inline_ref,
            parts=parts,
            upload_id=self._upload_id,
        )
        version = imported_as(version, summary.imported)
        return _ReadyToCommit(version, summary, inline_bodies, context.layout())

    async def _store(
        self, bucket: Bucket, request: PutRequest, head: bytearray
    ) -> tuple[Part, BodySummary]:
        """Puts the body on the drives, and returns the part that describes it. `head` holds its first bytes.

        The part has new shards of its own, unless the bucket deduplicates. Then it is a reference to a shared body.
        """
        context = self._context
        ref = self._ref
        number = self._number
        is_copy = request.same_as is not None
        is_shared = is_copy or (bucket.deduplicates and request.is_shareable)
        if not is_shared:
            return await store_shards(
                context, ref, request, head, number, on_closing=self._send_prepare
            )
        # Sharing takes several commits of other registers, after which the early promises would be too old.
        self.abandon_prepare()
        if is_copy:
            return await share_part(context, bucket, ref, request, number)
        assert bucket.sharing is not None
        space = bucket.sharing.space
        return await DeduplicatedBody(context, space, ref, number).store(request, head)

    def _send_prepare(self) -> None:
        """Sends the first round of the commit while the shards are being synced, unless it was sent just before."""
        self.early = _if_fresh(self.early) or self._context.registers.prepare(self._ref)

    async def commit_shards(self, bucket: Bucket, received: _ReadyToCommit) -> Version:
        """Commits a body that is on the drives. If no record comes to refer to its shards, they become garbage."""
        context = self._context
        (part,) = received.version.parts
        commit = partial(self._commit, received)
        try:
            with context.wait_meter:
                await self._count_part(bucket, received.version)
                version = await context.buckets.retry_after_fence(bucket, commit)
        except BaseException:
            if self._watch.may_have_written:
                # The outcome is unknown, as after a timeout. The shards must stay until the register has decided it.
                give_up_if_unreferenced(context, self._ref, part)
                note_commit(context, self._ref, part)
            else:
                # The commit was refused, or was never sent.
                give_up_body(context, self._ref, part)
            raise

        if self._watch.may_have_written:
            note_commit(context, self._ref, part)
        else:
            # The commit succeeded without a write, because it imports a version that the key already has.
            give_up_body(context, self._ref, part)
        return version

    async def _count_part(self, bucket: Bucket, version: Version) -> None:
        """Counts a part for its upload if the quotas allow it. Raises QuotaExceededError, NotFoundError("upload").

        This precedes the part's commit, so that no interruption can leave a part uncounted. A part that it replaces
        goes on counting, because its data stays until the upload ends.
        """
        context = self._context
        upload = self._upload_id
        if upload is None or bucket.quota is None:
            return
        size = counted_bytes(self._key, version.size, version.attributes)

        async def count(current: Bucket) -> None:
            ref = context.key_ref(current, self._key)
            await context.quotas.count_part(current, ref, upload, size, is_new=True)

        await context.buckets.retry_after_fence(bucket, count)
        self.early = _if_fresh(self.early)

    async def commit_inline(self, bucket: Bucket, received: _ReadyToCommit) -> Version:
        """Commits a body that travels with its record.

        This is the first work that it causes for the drives, so it waits here until admission control lets it in.
        """
        context = self._context
        size = received.version.size
        with context.wait_meter, context.uploads.open_ticket(size) as ticket:
            await ticket.admit_inline(size)
            self.early = _if_fresh(self.early)
            version = await context.buckets.retry_after_fence(
                bucket, partial(self._commit, received)
            )
            ticket.note_stored(size)
            return version

    async def _commit(self, received: _ReadyToCommit, bucket: Bucket) -> Version:
        """Makes one attempt to commit the version, with the versioning mode, subscriptions and quota of `bucket`.

        Raises StaleBucketError, and writes nothing, if the drives know of a newer epoch of the bucket.
        """
        context = self._context
        key = self._key
        version = received.version
        request = self._request
        is_part = self._upload_id is not None
        insertion = insertion_of(received.summary.imported)
        # A named version gets an id of its own, and is added to the others. An unnamed one replaces the null version.
        named = insertion is not None or (bucket.names_versions and not is_part)
        mutation = PutVersion(version=version, named=named, insertion=insertion)
        expect = (*request.expect, BelowVersionLimit()) if named else request.expect
        ref = RegisterRef(self._ref.row, bucket.epoch, bucket)
        revise = None
        if version.parts:
            revise = partial(revise_parts, context, ref.row, mutation, received.layout)

        async def write() -> Committed:
            early = self.early
            self.early = None  # it is not valid for a retry after a fence
            with self._watch as watch:
                done = await commit_version(
                    context.registers,
                    ref,
                    mutation,
                    expect=expect,
                    bodies=received.inline_bodies,
                    early=early,
                    revise=revise,
                    announce=None if is_part else context.announce(bucket, key, request.cause),
                )
                return watch.note(done)

        if is_part:
            done = await write()  # `_count_part` has checked the quotas
        else:
            done = await context.quotas.commit(bucket, key, mutation, write)
        # If the record has become too large, its old versions move to a spill register in the background.
        start_move(context, ref.validated(), done)
        return committed_version(done, mutation)

    def abandon_prepare(self) -> None:
        """Stops waiting for the answers to the early PREPARE, unless a commit has used it."""
        if self.early is not None:
            self.early.close()
            self.early = None


async def _fill(source: Source, buffer: memoryview) -> int:
    """Reads until the buffer is full or the source ends, and returns the number of bytes."""
    filled = 0
    while filled < len(buffer):
        count = await source.readinto(buffer[filled:])
        if not count:
            break
        filled += count
    return filled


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
