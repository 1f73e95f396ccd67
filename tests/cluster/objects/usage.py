"""Compares the usage counters with listings."""

from cluster.objects.model import VersionPosition
from cluster.register.counts import Counts, counted_bytes


async def check_usage(store, bucket):
    """Asserts that the counters agree with listings, and returns them."""
    everything = {"prefix": b"", "limit": 1000}
    page = await store.list_versions(
        bucket, delimiter=b"", start=VersionPosition(b""), **everything
    )
    objects = await store.list(bucket, delimiter=b"", start=b"", **everything)
    uploads, _ = await store.list_uploads(bucket, start=b"", **everything)
    markers = sum(one.version.delete_marker for one in page.entries)
    quota_bytes = sum(
        counted_bytes(one.key, one.version.size, one.version.attributes) for one in page.entries
    ) + sum(
        counted_bytes(one.key, 0, one.upload.attributes) + one.upload.counted_bytes
        for one in uploads
    )
    listed = Counts(
        objects=len(objects.entries),
        versions=len(page.entries) - markers,
        delete_markers=markers,
        uploads=len(uploads),
        bytes=sum(one.version.size for one in page.entries),
        quota_bytes=quota_bytes,
    )
    assert await store.usage([bucket]) == [listed]
    return listed
