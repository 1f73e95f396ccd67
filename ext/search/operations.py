"""Handles the admin operations that scan a bucket, with the S3 permissions of their caller."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from cluster.admin.api import search as api
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.fair_budget import fixed_budget, holding
from cluster.base.requesters import on_behalf_of
from cluster.objects.model import Bucket
from ext.admitted_listing import admit_listing
from ext.search.directories import DirectoryScan
from ext.search.finding import find_objects
from s3.delegation import DelegatedS3
from s3.service import requester_of

_MAX_PAGES = 4  # at a time
_WAIT_SECONDS = 20.0


def search_operations(find_s3: Callable[[], DelegatedS3]) -> list[AdminOperation[Any]]:
    """Returns the operations. `find_s3` is called only while the node serves."""
    slots = fixed_budget(_MAX_PAGES)

    @asynccontextmanager
    async def scanning(
        context: AdminContext, bucket: str, prefix: str, *listings: str
    ) -> AsyncIterator[Bucket]:
        """Yields the bucket, if the caller is allowed all these listings of the prefix."""
        *_, request = [
            await admit_listing(find_s3(), context, bucket, prefix, listing) for listing in listings
        ]
        with on_behalf_of(requester_of(request.identity, request.head, request.route)):
            async with holding(slots, seconds=_WAIT_SECONDS):
                yield await request.access.bucket(bucket)

    async def find(context: AdminContext, request: api.FindObjects) -> api.FoundPage:
        listing = "versions" if request.with_deleted else "objects"
        async with scanning(context, request.bucket, request.prefix, listing) as bucket:
            return await find_objects(find_s3().context, bucket, request)

    async def measure(context: AdminContext, request: api.GetDirectoryUsage) -> api.UsagePage:
        listings = "uploads", "versions"
        async with scanning(context, request.bucket, request.prefix, *listings) as bucket:
            return await DirectoryScan(find_s3().context.objects, bucket, request).run()

    return [AdminOperation(api.FindObjects, find), AdminOperation(api.GetDirectoryUsage, measure)]
