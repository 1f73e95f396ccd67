"""Copies that refer to the data of their source instead of reading it, in buckets that deduplicate (ADR 50).

Every function returns None if the copy cannot be made in this way. The caller then copies the bytes.
"""

from collections.abc import Sequence
from contextlib import suppress

import trio
from msgspec.structs import replace

from cluster.base.errors import ClusterError, NotFoundError, NotShareableError
from cluster.base.ids import UploadId
from cluster.base.supervision import run_for_each
from cluster.objects.model import (
    BodySummary,
    Bucket,
    Cause,
    Object,
    Part,
    PartChoice,
    Precondition,
    PutRequest,
    Version,
)
from cluster.objects.write.dedup import can_share
from s3.objects.metadata import ObjectMeta, PartMeta, decode, decode_part, encode
from s3.ops.copy_digests import MD5_ETAG, find_whole_part
from s3.protocol.checksums import DEFAULT_ALGORITHM, Algorithm
from s3.request import Context

_PARTS_AT_ONCE = 8
_ABORT_SECONDS = 10


class _NoBytes:
    """The Source of a request whose body is that of an existing part."""

    def __init__(self, size: int) -> None:
        self.size_hint = size

    async def readinto(self, buffer: memoryview) -> int:
        raise NotImplementedError


def _same_as(part: Part, summary: BodySummary, expect: tuple[Precondition, ...] = ()) -> PutRequest:
    return PutRequest(
        source=_NoBytes(part.size), summarize=lambda _: summary, expect=expect, same_as=part
    )


async def share_object(
    context: Context,
    bucket: Bucket,
    key: bytes,
    source: Object,
    meta: ObjectMeta,
    *,
    algorithm: Algorithm | None,
    expect: tuple[Precondition, ...],
    cause: Cause,
) -> Version | None:
    """Copies an object with its ETag, checksum and parts. `algorithm` is the checksum that the client asks for."""
    old = decode(source.version.attributes)
    parts = await _shareable_parts(bucket, source, meta)
    if algorithm is not None and algorithm.name != old.checksum:
        return None
    if not parts:
        return None
    meta = replace(meta, checksum=old.checksum, checksum_type=old.checksum_type)
    attributes = encode(replace(meta, checksum_value=old.checksum_value))
    summary = BodySummary(etag=source.version.etag, attributes=attributes)
    with suppress(NotShareableError, NotFoundError):  # another client may abort the upload
        if source.version.upload_id is None:
            put = replace(_same_as(parts[0], summary, expect), cause=cause)
            return await context.objects.put(bucket, key, put)
        upload = await context.objects.create_upload(bucket, key, encode(meta))
        try:
            choices = await _share_parts(context, bucket, key, upload, parts)
            return await context.objects.complete_upload(
                bucket, key, upload, choices, lambda *_: summary, expect, cause=cause
            )
        except BaseException:
            with suppress(ClusterError), trio.move_on_after(_ABORT_SECONDS, shield=True):
                await context.objects.abort_upload(bucket, key, upload)
            raise
    return None


async def _share_parts(
    context: Context, bucket: Bucket, key: bytes, upload: UploadId, parts: Sequence[Part]
) -> list[PartChoice]:
    async def share(part: Part) -> None:
        request = _same_as(part, BodySummary(etag=part.etag, attributes=part.attributes))
        await context.objects.put_part(bucket, key, upload, part.number, request)

    await run_for_each(parts, share, _PARTS_AT_ONCE)
    return [PartChoice(number=part.number, etag=part.etag) for part in parts]


async def whole_part_request(
    bucket: Bucket, source: Object, start: int, stop: int, upload: ObjectMeta
) -> PutRequest | None:
    """Returns the request that adds the bytes start..stop-1 of an object to an upload, if they are one whole part."""
    if not _may_share(bucket, source, upload):
        return None
    part = await find_whole_part(source, start, stop)
    if not (isinstance(part, Part) and can_share(bucket, part) and MD5_ETAG.fullmatch(part.etag)):
        return None
    if source.version.upload_id is None:
        old = decode(source.version.attributes)
        checksums = {old.checksum: old.checksum_value}
    else:
        stored = decode_part(part.attributes)
        checksums = {DEFAULT_ALGORITHM.name: stored.default_value, stored.checksum: stored.value}
    if not upload.checksum:
        meta = PartMeta(default_value=checksums.get(DEFAULT_ALGORITHM.name, ""))
    elif checksums.get(upload.checksum):
        meta = PartMeta(checksum=upload.checksum, value=checksums[upload.checksum])
    else:
        return None
    return _same_as(part, BodySummary(etag=part.etag, attributes=encode(meta)))


def _may_share(bucket: Bucket, source: Object, target: ObjectMeta) -> bool:
    if not bucket.deduplicates or target.encryption.algorithm:
        return False
    return not decode(source.version.attributes).encryption.algorithm


async def _shareable_parts(bucket: Bucket, source: Object, target: ObjectMeta) -> Sequence[Part]:
    """Returns the parts of the source if a new object in the bucket can share all of them, or else none."""
    if not _may_share(bucket, source, target):
        return ()
    parts = await source.parts()
    shareable = [part for part in parts if isinstance(part, Part) and can_share(bucket, part)]
    return shareable if len(shareable) == len(parts) else ()
