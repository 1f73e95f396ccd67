"""Counts a bucket by scanning its versions and open uploads, and corrects the ledger of its account.

This runs when a bucket gets a quota, after a gateway has died, and every day, because a process that dies loses
its last counts.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial

import trio

from cluster.base.errors import NotFoundError
from cluster.metadata.table import RegisterRef
from cluster.objects.model import Bucket, Objects, UploadInfo, VersionPosition
from cluster.objects.quotas.enforcement import EXCHANGE_SECONDS, Quotas
from cluster.objects.quotas.ledger import BucketCount, Ledger
from cluster.objects.quotas.usage import NO_USAGE, Usage, counted_bytes, upload_usage, version_usage

_PAGE = 1000
_DELAY = 3  # seconds of delay per second of work, to leave most of the time to clients
_SETTLE_SECONDS = 3 * EXCHANGE_SECONDS  # until all processes have added their earlier writes
_FIRST_SCANS = 3  # attempts to count a new bucket without concurrent writes


async def recount(
    objects: Objects, quotas: Quotas, bucket: Bucket, key_ref: Callable[[bytes], RegisterRef]
) -> None:
    """See Objects.recount. `key_ref` returns the register of a key of this bucket."""
    name = bucket.bucket_id
    for scan in range(1, _FIRST_SCANS + 1):
        await trio.sleep(_SETTLE_SECONDS)
        before = (await quotas.read(bucket.owner)).buckets.get(name, BucketCount())
        found = await _count_uploads(objects, quotas, bucket, key_ref)
        found += await _count_versions(objects, bucket)
        await trio.sleep(_SETTLE_SECONDS)
        if (await objects.get_bucket(bucket.name)).quota is None:
            return  # the quota has been removed
        correct = partial(
            Ledger.with_count, bucket=name, found=found, before=before, is_last=scan == _FIRST_SCANS
        )
        if (await quotas.change(bucket.owner, correct)).buckets[name].is_complete:
            return


async def _count_versions(objects: Objects, bucket: Bucket) -> Usage:
    found = NO_USAGE
    start: VersionPosition | None = VersionPosition(b"")
    while start is not None:
        began = trio.current_time()
        page = await objects.list_versions(
            bucket, prefix=b"", delimiter=b"", start=start, limit=_PAGE
        )
        for entry in page.entries:
            found += version_usage(entry.key, entry.version)
        start = page.resume
        await trio.sleep(_DELAY * (trio.current_time() - began))
    return found


async def _count_uploads(
    objects: Objects, quotas: Quotas, bucket: Bucket, key_ref: Callable[[bytes], RegisterRef]
) -> Usage:
    """Adds up the open uploads. Parts that were never counted, such as those from before the quota, count from now on."""
    found, start, has_more = NO_USAGE, b"", True
    while has_more:
        began = trio.current_time()
        uploads, has_more = await objects.list_uploads(bucket, prefix=b"", start=start, limit=_PAGE)
        for info in uploads:
            with suppress(NotFoundError):  # it was completed or aborted meanwhile
                stored = await _count_parts(objects, bucket, info)
                upload = await objects.get_upload(bucket, info.key, info.upload.upload_id)
                if stored > upload.counted_bytes:
                    missing = stored - upload.counted_bytes
                    await quotas.count_part(bucket, key_ref(info.key), upload.upload_id, missing)
                # What was just added reaches the ledger like any other write during the scan.
                found += upload_usage(info.key, upload)
            start = info.key + b"\0"
        await trio.sleep(_DELAY * (trio.current_time() - began))
    return found


async def _count_parts(objects: Objects, bucket: Bucket, info: UploadInfo) -> int:
    size, after, has_more = 0, 0, True
    while has_more:
        parts, has_more = await objects.list_parts(
            bucket, info.key, info.upload.upload_id, after=after, limit=_PAGE
        )
        size += sum(counted_bytes(info.key, one.part.size, one.part.attributes) for one in parts)
        after = parts[-1].part.number if parts else after
    return size
