"""Looks up buckets, and limits the number of concurrent lookups for unsigned requests, which anyone can send."""

import trio

from cluster.base.errors import NotFoundError
from cluster.objects.model import Bucket, Objects
from s3.protocol.names import is_bucket_name

_LOOKUPS = 16


class BucketLookup:
    """The bucket lookups of one server, which share the limit."""

    def __init__(self, objects: Objects) -> None:
        self._objects = objects
        self._lookups = trio.CapacityLimiter(_LOOKUPS)

    async def get(self, name: str, *, is_signed: bool) -> Bucket:
        """Finds a bucket. Raises NotFoundError("bucket"), UnavailableError."""
        if not is_bucket_name(name):
            raise NotFoundError("bucket", name)
        if is_signed:
            return await self._objects.get_bucket(name)
        async with self._lookups:
            return await self._objects.get_bucket(name)

    async def find(self, name: str | None) -> Bucket | None:
        """Finds a bucket for an unsigned request, or returns None. Raises UnavailableError."""
        try:
            return await self.get(name or "", is_signed=False)
        except NotFoundError:
            return None
