"""The state that all operations of one object store share: registers, drives, buckets, buffers, the machine."""

from collections.abc import Callable, Sequence

import msgspec

from cluster.base.clock import HybridClock
from cluster.base.ids import DataId, NodeId, new_data_id
from cluster.base.runtime import Runtime
from cluster.base.supervision import Background
from cluster.drives.drive import Drive
from cluster.layout.document import Layout
from cluster.layout.placement import home_set
from cluster.metadata.table import Reading, RegisterRef, Table
from cluster.objects.buckets.catalog import Buckets
from cluster.objects.buffers import BufferPool
from cluster.objects.free_space import FreeSpaceMeter
from cluster.objects.hedging import ReadTimes
from cluster.objects.model import Bucket
from cluster.objects.quotas.enforcement import Quotas
from cluster.objects.recent_reads import RecentReads
from cluster.objects.settings import ObjectSettings
from cluster.objects.stop_notices import StopNotices
from cluster.register.keys import object_row
from cluster.topology.set_usage import UseSets


class StoreContext(msgspec.Struct, frozen=True, kw_only=True):
    """Shared by all operations of one store."""

    table: Table
    drives_of: Callable[[int], Sequence[Drive]]
    layout: Callable[[], Layout]
    clock: HybridClock
    runtime: Runtime
    node_id: NodeId
    nursery: Background  # lives as long as the server: late shards are written in it
    settings: ObjectSettings
    buckets: Buckets
    buffers: BufferPool
    slow_uploads: BufferPool  # for incomplete stripes of slow uploads; as large as `buffers`
    read_times: ReadTimes
    free_space: FreeSpaceMeter
    use_sets: UseSets
    recent: RecentReads
    quotas: Quotas
    stop_notices: StopNotices

    def key_ref(self, bucket: Bucket, key: bytes) -> RegisterRef:
        """Names the register of an object key."""
        home = home_set(bucket.bucket_id, key, bucket.generation)
        return RegisterRef(object_row(bucket.bucket_id, key), home, bucket.epoch)

    async def read_key(self, ref: RegisterRef) -> Reading:
        """Reads the register of an object key, mostly with the bytes of its newest version, linearizably.

        Raises like Table.read.
        """
        recent = self.recent
        stamp = recent.stamp_of(ref)
        found = recent.find(ref, stamp)
        if found is not None:
            return found
        known = recent.recall(ref) if stamp is None else None
        reading = await self.table.read(ref, bodies=known is None)
        if known is None:
            recent.keep(ref, stamp, reading)
        elif reading.ballot == known.ballot:
            return known
        else:
            recent.forget(ref)  # the new bytes are read by whoever needs them
        return reading

    def draw_data_id(self) -> DataId:
        """Draws a data id that was never used."""
        return new_data_id(self.clock.tick().hlc, self.node_id, self.runtime.rng)
