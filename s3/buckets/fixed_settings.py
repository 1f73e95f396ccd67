"""Finds the two settings that ListBuckets needs of each bucket, without decoding or keeping the others every time."""

from collections.abc import Sequence
from contextlib import suppress

from cluster.base.errors import NotFoundError
from cluster.base.ids import BucketId
from cluster.base.supervision import run_for_each
from cluster.objects.model import BucketSummary
from s3.buckets.ownership import bucket_owner_id
from s3.buckets.settings import settings_of
from s3.request import Context, FixedSettings

_ENTRY_BYTES = 300
_BUCKETS_AT_ONCE = 32


async def find_fixed_settings(
    context: Context, buckets: Sequence[BucketSummary]
) -> list[tuple[BucketSummary, FixedSettings]]:
    """Returns each of the buckets with its fixed settings, unless it has been deleted. Raises UnavailableError."""
    found: dict[BucketId, FixedSettings] = {}

    async def find(listed: BucketSummary) -> None:
        with suppress(NotFoundError):
            fixed = context.fixed_settings.get(listed.bucket_id)
            found[listed.bucket_id] = fixed or await _read(context, listed)

    await run_for_each(buckets, find, _BUCKETS_AT_ONCE)
    return [(bucket, found[bucket.bucket_id]) for bucket in buckets if bucket.bucket_id in found]


async def _read(context: Context, listed: BucketSummary) -> FixedSettings:
    """Reads the settings into the cache. Any record of the bucket has them, however old. Raises NotFoundError."""
    bucket = context.objects.known_bucket(listed.name)
    if bucket is None or bucket.bucket_id != listed.bucket_id:
        bucket = await context.objects.get_bucket(listed.name)
    if bucket.bucket_id != listed.bucket_id:
        raise NotFoundError("bucket", listed.name)
    fixed = FixedSettings(bucket_owner_id(bucket), settings_of(bucket).location)
    context.fixed_settings.put(bucket.bucket_id, fixed, _ENTRY_BYTES)
    return fixed
