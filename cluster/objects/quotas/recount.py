"""Counts a bucket by a walk over its versions and open uploads, and corrects the ledger of its account.

It runs when a bucket gets a quota, and every day: the counters lack what a node had not written when it died.
"""

from contextlib import suppress

import trio

from cluster.base.errors import NotFoundError
from cluster.objects.model import Bucket, Objects, UploadInfo, VersionPlace
from cluster.objects.quotas.enforcement import EXCHANGE_SECONDS, Quotas
from cluster.objects.quotas.ledger import BucketCount, Usage

_PAGE = 1000
_REST = 3  # seconds of rest for each second of work: clients come first
_SETTLE_SECONDS = 3 * EXCHANGE_SECONDS  # then the nodes have written what they had committed before


async def recount(objects: Objects, quotas: Quotas, bucket: Bucket) -> None:
    """See Objects.recount."""
    await trio.sleep(_SETTLE_SECONDS)
    before = (await quotas.read(bucket.owner)).buckets.get(bucket.bucket_id, BucketCount())
    found = await _count_parts(objects, bucket)
    place: VersionPlace | None = VersionPlace(b"")
    while place is not None:
        began = trio.current_time()
        page = await objects.list_versions(
            bucket, prefix=b"", delimiter=b"", start=place, limit=_PAGE
        )
        for entry in page.entries:
            if entry.version is not None and not entry.version.delete_marker:
                found += Usage(entry.version.size, 1)
        place = page.resume
        await trio.sleep(_REST * (trio.current_time() - began))
    await trio.sleep(_SETTLE_SECONDS)
    if (await objects.get_bucket(bucket.name)).quota is None:
        return  # it has none any more
    ledger = await quotas.change(
        bucket.owner, lambda old: old.with_count(bucket.bucket_id, found, before)
    )
    # Nobody knows what of the writes during the first walk it has found: the second one tells.
    if not before.is_complete and ledger.buckets[bucket.bucket_id].moved != before.moved:
        await recount(objects, quotas, bucket)


async def _count_parts(objects: Objects, bucket: Bucket) -> Usage:
    """Adds up the parts of open uploads."""
    size, start, more = 0, b"", True
    while more:
        began = trio.current_time()
        uploads, more = await objects.list_uploads(bucket, prefix=b"", start=start, limit=_PAGE)
        for info in uploads:
            with suppress(NotFoundError):  # completed or aborted meanwhile
                size += await _size(objects, bucket, info)
            start = info.key + b"\0"
        await trio.sleep(_REST * (trio.current_time() - began))
    return Usage(size)


async def _size(objects: Objects, bucket: Bucket, info: UploadInfo) -> int:
    size, after, more = 0, 0, True
    while more:
        parts, more = await objects.list_parts(
            bucket, info.key, info.upload.upload_id, after=after, limit=_PAGE
        )
        size += sum(one.part.size for one in parts)
        after = parts[-1].part.number if parts else after
    return size
