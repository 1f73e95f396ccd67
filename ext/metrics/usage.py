"""Derives gauges from the usage of buckets. They describe the whole cluster, so every node reports the same values."""

from collections.abc import Iterator, Sequence

from cluster.base.meters import GaugeMeter
from cluster.node.running import Node
from cluster.objects.model import BucketSummary, Quota
from cluster.objects.sharing.spaces import Savings, read_savings
from cluster.register.counts import Counts
from ext.metrics.requests import MAX_LABELLED_BUCKETS
from ext.metrics.status import Measures, Sample, measure

type BucketCounts = Sequence[tuple[BucketSummary, Counts]]

_OF_STORE: Measures[BucketCounts] = {
    GaugeMeter("cluster_buckets", "The number of buckets."): len,
    GaugeMeter("cluster_objects", "The number of objects in all buckets."): lambda usage: sum(
        counts.objects for _, counts in usage
    ),
    GaugeMeter(
        "cluster_stored_bytes", "The size of all versions in all buckets, before erasure coding."
    ): lambda usage: sum(counts.bytes for _, counts in usage),
}
_OF_BUCKET: Measures[Counts] = {
    GaugeMeter(
        "bucket_objects",
        "The keys of a bucket whose newest version is not a delete marker.",
        "bucket",
    ): lambda counts: counts.objects,
    GaugeMeter(
        "bucket_versions", "The current and noncurrent versions of a bucket.", "bucket"
    ): lambda counts: counts.versions,
    GaugeMeter(
        "bucket_delete_markers", "The delete markers of a bucket.", "bucket"
    ): lambda counts: counts.delete_markers,
    GaugeMeter(
        "bucket_multipart_uploads", "The open multipart uploads of a bucket.", "bucket"
    ): lambda counts: counts.uploads,
    GaugeMeter(
        "bucket_stored_bytes",
        "The size of all versions of a bucket, before erasure coding.",
        "bucket",
    ): lambda counts: counts.bytes,
    GaugeMeter(
        "bucket_counted_bytes",
        "The bytes of a bucket that count towards quotas. Under a quota, they include open uploads.",
        "bucket",
    ): lambda counts: counts.quota_bytes,
    GaugeMeter(
        "bucket_snapshot_bytes",
        "The size of the deleted and replaced versions that only the snapshots of a bucket hold.",
        "bucket",
    ): lambda counts: counts.kept_bytes,
    GaugeMeter(
        "bucket_tiered_bytes",
        "The size of the versions of a bucket whose data has moved to a tier.",
        "bucket",
    ): lambda counts: counts.tiered_bytes,
}
_OF_QUOTA: Measures[Quota] = {
    GaugeMeter(
        "bucket_quota_bytes", "The limit on the size of a bucket, if it has one.", "bucket"
    ): lambda quota: quota.bytes or None,
    GaugeMeter(
        "bucket_quota_objects", "The limit on the objects of a bucket, if it has one.", "bucket"
    ): lambda quota: quota.objects or None,
}
_OF_SHARING: Measures[Sequence[Savings]] = {
    GaugeMeter(
        "dedup_shared_bytes", "The size of the objects and parts that are stored as shared data."
    ): lambda spaces: sum(savings.referenced for savings in spaces),
    GaugeMeter(
        "dedup_saved_bytes", "The bytes that deduplication saves, before erasure coding."
    ): lambda spaces: sum(savings.saved for savings in spaces),
}


async def count_buckets(node: Node) -> BucketCounts:
    """Returns all buckets with their usage, the largest first. Raises QuorumError."""
    buckets = await node.store.list_buckets()
    usage = zip(buckets, await node.store.usage(buckets), strict=True)
    return sorted(usage, key=_stored_bytes, reverse=True)


def _stored_bytes(usage: tuple[BucketSummary, Counts]) -> int:
    _, counts = usage
    return counts.bytes


async def sample_savings(node: Node, usage: BucketCounts) -> list[Sample]:
    """Returns the gauges of deduplication, if any bucket has used it. Raises QuorumError."""
    spaces = await read_savings(node.store.context, (bucket for bucket, _ in usage))
    return list(measure(_OF_SHARING, list(spaces.values()))) if spaces else []


def sample_usage(usage: BucketCounts) -> Iterator[Sample]:
    """Yields the gauges of the store, and of its largest buckets."""
    yield from measure(_OF_STORE, usage)
    for bucket, counts in usage[:MAX_LABELLED_BUCKETS]:
        yield from measure(_OF_BUCKET, counts, bucket.name)
        if bucket.quota is not None:
            yield from measure(_OF_QUOTA, bucket.quota, bucket.name)
