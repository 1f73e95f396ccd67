"""The state that all operations of one object store share."""

from collections.abc import Callable, Sequence

import msgspec

from cluster.base.cache import SizedCache
from cluster.base.clock import HybridClock
from cluster.base.ids import DataId, NodeId, PartitionId, RowKey, new_data_id
from cluster.base.runtime import Runtime
from cluster.base.supervision import Background
from cluster.drives.contention import ClientWaits
from cluster.drives.drive import Drive
from cluster.feed.model import ObjectChange, address_change
from cluster.layout.document import Layout
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.objects.admission import UploadBudgets
from cluster.objects.buckets.catalog import Buckets
from cluster.objects.buffers import BufferPool
from cluster.objects.full_drives import FullDrives
from cluster.objects.hedging import ReadTimes
from cluster.objects.import_source import ImportSource
from cluster.objects.model import Bucket
from cluster.objects.part_index import INDEX_CACHE_BYTES, PartIndex
from cluster.objects.quotas.enforcement import Quotas
from cluster.objects.record_cache import RecordCache
from cluster.objects.settings import ObjectSettings
from cluster.objects.slow_downloads import SlowDownloads
from cluster.objects.stop_notices import StopNotices
from cluster.objects.tier_storage import Tiers
from cluster.objects.write_monitor import WriteMonitor
from cluster.register.changes import Announcement, Cause
from cluster.register.keys import object_row
from cluster.register.partitions import partition_of
from cluster.register.records import BodyId, Part


class StoreContext(msgspec.Struct, frozen=True, kw_only=True):
    """The registers, drives, caches, buffers and settings of one object store."""

    registers: RegisterClient
    drives_of: Callable[[PartitionId], Sequence[Drive]]  # by position
    layout: Callable[[], Layout]
    clock: HybridClock
    runtime: Runtime
    started_ms: int  # the wall time at which this process began to serve
    node_id: NodeId
    nursery: Background  # outlives requests
    settings: ObjectSettings
    buckets: Buckets
    buffers: BufferPool
    read_times: ReadTimes
    uploads: UploadBudgets
    write_monitor: WriteMonitor
    slow_downloads: SlowDownloads
    full_drives: FullDrives
    records: RecordCache
    quotas: Quotas
    stop_notices: StopNotices
    # Counts the requests that are inside `with wait_meter`, so that background work yields to them. It never blocks.
    wait_meter: ClientWaits = msgspec.field(default_factory=ClientWaits)
    tiers: Tiers = msgspec.field(default_factory=Tiers)
    imports: ImportSource = msgspec.field(default_factory=ImportSource)
    part_indexes: SizedCache[tuple[RowKey, BodyId], PartIndex[Part]] = msgspec.field(
        default_factory=lambda: SizedCache(INDEX_CACHE_BYTES)
    )
    # By the name of a bucket, a function that gets each change that this process commits to it. It must not raise.
    observers: dict[str, Callable[[ObjectChange], None]] = {}

    def key_ref(self, bucket: Bucket, key: bytes) -> RegisterRef:
        """Returns a reference to the register of an object key."""
        return RegisterRef(object_row(bucket.bucket_id, key), bucket.epoch, bucket)

    def partition_for(self, owner: RowKey) -> PartitionId:
        """Returns the partition that holds a key's shards now."""
        return partition_of(self.layout().mask, owner)

    def drives_for(self, owner: RowKey) -> Sequence[Drive]:
        """Returns the drives of that partition, by position."""
        return self.drives_of(partition_of(self.layout().mask, owner))

    def announce(self, bucket: Bucket, key: bytes, cause: Cause) -> Announcement | None:
        """Returns what the commit of a write needs to tell others about it, or None if nobody follows the key.

        These others are the subscribers of the change feed whose filters may match, and the observer in this process.
        """
        observer = self.observers.get(bucket.name)
        if not bucket.subscriptions and observer is None:
            return None
        matching = [
            subscription
            for subscription in bucket.subscriptions
            if subscription.may_match(key, cause.name)
        ]
        if observer is not None:
            return Announcement(
                bucket.name,
                cause,
                matching,
                lambda change: observer(address_change(change, bucket.bucket_id, key, "")),
            )
        return Announcement(bucket.name, cause, matching) if matching else None

    def draw_data_id(self) -> DataId:
        """Generates a new, unique data id."""
        return new_data_id(self.clock.tick().hlc, self.clock.proposer, self.runtime.rng)
