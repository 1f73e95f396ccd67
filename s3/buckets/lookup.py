"""Finds buckets for requests that nobody has signed, a few at a time: anybody may send them."""

import trio

from cluster.base.errors import NotFoundError
from cluster.objects.model import Bucket, Objects
from s3.names import is_bucket_name

_LOOKUPS = 16


class BucketLookup:
    """One for each server."""

    def __init__(self, objects: Objects) -> None:
        self._objects = objects
        self._lookups = trio.CapacityLimiter(_LOOKUPS)

    async def find(self, bucket: str | None) -> Bucket | None:
        """Finds a bucket; None: there is no such bucket. Raises ClusterError."""
        if bucket is None or not is_bucket_name(bucket):
            return None
        async with self._lookups:
            try:
                return await self._objects.get_bucket(bucket)
            except NotFoundError:
                return None
