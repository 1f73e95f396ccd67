"""Stores the body of a PUT in a bucket that deduplicates, and returns a reference to it.

The content is known only after the last byte, so the body is always coded and sent to the drives. If the index then
names an intact body with the same SHA-256, the new shards are dropped before they are synced. Otherwise they become a
new shared body. The index is only a hint: if it cannot be read or written, the content is merely stored twice.
"""

import hashlib
from contextlib import suppress
from functools import partial
from typing import Protocol, cast

import attrs
import msgspec
from msgspec.structs import replace

from cluster.base.errors import ClusterError, NotShareableError, PreconditionError
from cluster.base.meters import CounterMeter
from cluster.metadata.register_client import RegisterRef
from cluster.objects.context import StoreContext
from cluster.objects.model import BodySummary, Bucket, Digest, PutRequest
from cluster.objects.sharing.references import abandon_reference, claim_body, draw_reference
from cluster.objects.sharing.referrers import (
    add_referrer,
    body_ref,
    entry_etag,
    put_in_space,
    space_ref,
)
from cluster.objects.sharing.spaces import find_spaces
from cluster.objects.write.moved_shards import revise_parts
from cluster.objects.write.refused import give_up_body, give_up_if_unreferenced
from cluster.objects.write.sharded_put import note_commit, store_shards
from cluster.register.mutations import HeadIs
from cluster.register.records import Part, SharedBody, Version
from cluster.register.shared import BodyStatus, body_row, index_row, space_of

_BYTES = CounterMeter(
    "dedup_written_bytes_total",
    "Bytes written to buckets that deduplicate: new content, a duplicate, or a copy that moved no data.",
    "result",
)
_INDEX_TRIES = 2
_entries = msgspec.msgpack.Decoder(SharedBody)


class _Sha256(Digest, Protocol):
    def digest(self) -> bytes: ...


class _DuplicateError(Exception):
    """Ends the writing of shards, because an existing body has the same content."""

    def __init__(self, reference: Part, summary: BodySummary) -> None:
        self.reference = reference
        self.summary = summary


def can_share(bucket: Bucket, part: Part) -> bool:
    """Returns whether a new version in the bucket may refer to the body of an existing part."""
    if not bucket.deduplicates or part.shared is None:
        return False
    return space_of(part.shared.row) in find_spaces(bucket)


async def share_part(
    context: StoreContext, bucket: Bucket, holder: RegisterRef, request: PutRequest, number: int
) -> tuple[Part, BodySummary]:
    """Copies without moving data, by returning a new reference to the shared body behind `request.same_as`.

    The reference is for part `number` of a version in the register `holder`. Raises NotShareableError, ClusterError.
    """
    original = request.same_as
    assert original is not None
    if original.shared is None or not can_share(bucket, original):
        raise NotShareableError("the bucket cannot share this data")
    summary = request.summarize(original.size)
    reference = draw_reference(context, original.shared, number, original.size, summary)
    if not await claim_body(context, reference, holder):
        raise NotShareableError("the shared data is gone, or lacks shards")
    _BYTES.add(original.size, ("copy",))
    return reference, summary


@attrs.define
class DeduplicatedBody:
    """The storing of one body in a bucket that deduplicates.

    The result is a reference, which becomes part `number` of a version in the register `holder`. The body itself
    belongs to `space`, whose index maps the SHA-256 of each content to the body that has it.
    """

    _context: StoreContext
    _space: bytes
    _holder: RegisterRef
    _number: int
    _rejected: Version | None = None  # an index entry whose body cannot be used

    async def store(self, request: PutRequest, head: bytearray) -> tuple[Part, BodySummary]:
        """Returns a reference to a body with the content of the request, which is new only if none exists.

        `head` holds the bytes that were already read from the source. Raises as `store_shards` does.
        """
        context = self._context
        request, sha256 = _with_sha256(request)
        body = SharedBody(body_row(self._space, context.draw_data_id()), reserved=0)

        async def refuse_duplicate(size: int, summary: BodySummary) -> None:
            existing = await self._claim_indexed(sha256.digest(), size, summary)
            if existing is not None:
                raise _DuplicateError(existing, summary)

        try:
            part, summary = await store_shards(
                context,
                body_ref(body),
                request,
                head,
                number=1,
                on_received=refuse_duplicate,
            )
        except _DuplicateError as duplicate:
            _BYTES.add(duplicate.reference.size, ("duplicate",))
            return duplicate.reference, duplicate.summary
        reference = await self._commit(body, part, summary, sha256.digest())
        _BYTES.add(part.size, ("new" if reference.shared == body else "duplicate",))
        return reference, summary

    async def _commit(
        self, body: SharedBody, part: Part, summary: BodySummary, sha256: bytes
    ) -> Part:
        """Makes durable shards a shared body. Returns a reference to it, or to an equal body that was indexed first."""
        context = self._context
        registers = self._context.registers
        entry = self._entry_ref(sha256)
        reference = draw_reference(context, body, self._number, part.size, summary)
        begun = context.layout()
        shards = (replace(part, etag="", attributes=b""),)  # these belong to each reference
        mutation = put_in_space(BodyStatus(sha256, reserved=0), size=part.size, parts=shards)
        revise = partial(revise_parts, context, body.row, mutation, begun)
        try:
            # The referrer comes first, so that no scan can miss it.
            await add_referrer(registers, reference, self._holder)
            await registers.commit(body_ref(body), mutation, revise=revise)
            note_commit(context, body_ref(body), part)
            for _ in range(_INDEX_TRIES):
                if await self._index(entry, body):
                    break
                # Another PUT has indexed the same content meanwhile. If its body is usable, ours is not needed.
                existing = await self._claim_indexed(sha256, part.size, summary)
                if existing is not None:
                    await abandon_reference(context, reference)
                    return existing
        except BaseException:
            give_up_if_unreferenced(context, body_ref(body), part)
            give_up_body(context, self._holder, reference)
            raise
        return reference

    async def _index(self, entry: RegisterRef, body: SharedBody) -> bool:
        """Makes the index `entry` name a body. It replaces only an entry that `_claim_indexed` has rejected.

        Returns False if another PUT has changed the entry since it was read. Any other failure returns True, because
        the index is only a hint, and the caller need not try again.
        """
        registers = self._context.registers
        rejected = self._rejected
        unchanged = HeadIs(version_ballot=None if rejected is None else rejected.version_ballot)
        with suppress(ClusterError):
            registers.members_for(entry).require_free_space()
            try:
                await registers.commit(
                    entry, put_in_space(body, etag=entry_etag(body)), expect=(unchanged,)
                )
            except PreconditionError:
                return False
        return True

    async def _claim_indexed(self, sha256: bytes, size: int, summary: BodySummary) -> Part | None:
        """Returns a valid reference to the body that the index names, or None if there is none that can be used."""
        context = self._context
        self._rejected = None
        with suppress(ClusterError):
            entry = (await context.registers.read(self._entry_ref(sha256))).state.live
            if entry is not None:
                body = _entries.decode(entry.attributes)
                reference = draw_reference(context, body, self._number, size, summary)
                self._rejected = entry  # this matters only if the claim fails or raises
                if await claim_body(context, reference, self._holder):
                    return reference
        return None

    def _entry_ref(self, sha256: bytes) -> RegisterRef:
        return space_ref(index_row(self._space, sha256))


def _with_sha256(request: PutRequest) -> tuple[PutRequest, _Sha256]:
    """Returns a request that computes the SHA-256 of its body, and that hash. A signed payload has one already."""
    for digest in request.digests:
        if getattr(digest, "name", "") == "sha256":
            return request, cast("_Sha256", digest)
    sha256 = hashlib.sha256()
    return replace(request, digests=[*request.digests, sha256]), sha256
