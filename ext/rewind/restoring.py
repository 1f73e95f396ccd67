"""Writes an earlier version of a key again, as its current version.

The stored bytes are copied as they are, part by part, and are never decrypted. The copy therefore has the ETag, the
checksums and the encryption of the original, needs no customer's key, and may have any size.
"""

from contextlib import suppress
from functools import partial

import attrs
import trio
from msgspec.structs import replace

from cluster.base.errors import ClusterError
from cluster.objects.model import (
    NULL_VERSION,
    BodySummary,
    Bucket,
    Cause,
    Object,
    PartChoice,
    Precondition,
    PutRequest,
    Source,
    Version,
)
from s3.buckets.ownership import ENFORCED
from s3.buckets.settings import protected_by, settings_of
from s3.objects.imports import ChangeTimes
from s3.objects.lock import Lock
from s3.objects.metadata import ObjectMeta, decode, encode
from s3.ops.copying import open_copy_source
from s3.ops.shared_copies import share_object
from s3.request import Context

_ABORT_SECONDS = 10


def restored_meta(bucket: Bucket, version: Version) -> ObjectMeta:
    """Returns the attributes for a copy of a version. The lock and the replicas stay with the original."""
    meta = replace(decode(version.attributes), lock=Lock(), changed=ChangeTimes(), replicas=())
    if version.tiered is not None:
        meta = replace(meta, storage_class="")
    if settings_of(bucket).ownership == ENFORCED:
        meta = replace(meta, owner_id="", acl=None)
    return meta


@attrs.frozen
class Restoration:
    """The copy of a version of `source` onto its own key in `bucket`, which is committed only if `expect` holds."""

    context: Context
    bucket: Bucket
    source: Bucket  # the same bucket, or one of its snapshots
    key: bytes
    version: Version
    expect: tuple[Precondition, ...]
    cause: Cause

    async def store(self) -> None:
        """Raises S3Error, and the errors of Objects.get and Objects.put."""
        context = self.context
        version_id = self.version.version_id or NULL_VERSION
        source = await context.objects.get(self.source, self.key, version_id)
        meta = restored_meta(self.bucket, self.version)
        meta = protected_by(meta, self.bucket, context.latest_now)
        share = partial(share_object, algorithm=None, expect=self.expect, cause=self.cause)
        if await share(context, self.bucket, self.key, source, meta) is not None:
            return
        summary = BodySummary(etag=source.version.etag, attributes=encode(meta))
        if source.version.upload_id is not None:
            await self._store_parts(source, summary)
            return
        async with open_copy_source(context, source, 0, source.version.size) as body:
            put = replace(self._put_request(body, summary), expect=self.expect, cause=self.cause)
            await context.objects.put(self.bucket, self.key, put)

    async def _store_parts(self, source: Object, summary: BodySummary) -> None:
        objects = self.context.objects
        bucket = self.bucket
        parts = await source.parts()
        upload = await objects.create_upload(bucket, self.key, summary.attributes)
        choices = []
        try:
            for index, part in enumerate(parts):
                start = parts.offsets[index]
                async with open_copy_source(self.context, source, start, start + part.size) as body:
                    of_part = BodySummary(etag=part.etag, attributes=part.attributes)
                    put = self._put_request(body, of_part)
                    await objects.put_part(bucket, self.key, upload, part.number, put)
                choices.append(PartChoice(number=part.number, etag=part.etag))
            await objects.complete_upload(
                bucket, self.key, upload, choices, lambda *_: summary, self.expect, cause=self.cause
            )
        except BaseException:
            with suppress(ClusterError), trio.move_on_after(_ABORT_SECONDS, shield=True):
                await objects.abort_upload(replace(bucket, is_cached=False), self.key, upload)
            raise

    def _put_request(self, body: Source, summary: BodySummary) -> PutRequest:
        is_plain = not decode(self.version.attributes).encryption.algorithm
        return PutRequest(
            source=body, summarize=lambda _: summary, is_repeatable=True, is_shareable=is_plain
        )
