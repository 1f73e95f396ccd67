"""The limit of a set's queues, how it is shared among them, and what the status says about the space of a drive."""

from hypothesis import given, strategies as st
from msgspec.structs import replace

from cluster.admin.space_warnings import list_space_warnings
from cluster.drives.drive import DriveUsage
from cluster.feed.limit import plan_overflow, queue_limit
from cluster.feed.model import FeedSettings
from cluster.feed.sizes import QueueSize
from cluster.rpc.messages import pack_status, unpack_status
from tests.support.topology.drive_reports import LAYOUT, status

GIB = 1 << 30


def drives_of(*sizes, **usage):
    return [
        replace(status(number), usage=DriveUsage(total=size, free=0, available=0, **usage))
        for number, size in enumerate(sizes)
    ]


def test_the_limit_follows_the_smallest_share_of_a_file_system():
    settings = FeedSettings(max_queue_ratio=0.5, max_queue_bytes=10 * GIB)
    assert queue_limit(LAYOUT, drives_of(8 * GIB, 2 * GIB), settings) == GIB
    assert queue_limit(LAYOUT, drives_of(8 * GIB, 8 * GIB, file_system=1), settings) == 2 * GIB
    for size in 0, 100 * GIB:  # 0 is a file system that reports no size
        assert queue_limit(LAYOUT, drives_of(size), settings) == 10 * GIB


@given(
    st.lists(st.tuples(st.integers(1, 1000), st.integers(100, 2000)), min_size=1),
    st.integers(0, 10**6),
)
def test_only_queues_above_a_fair_share_overflow(queues, target):
    sizes = {str(at): QueueSize(count, count * each, 0) for at, (count, each) in enumerate(queues)}
    plan = plan_overflow(sizes, target)
    left = sum(
        one.bytes - one.bytes // one.changes * plan.get(name, 0) for name, one in sizes.items()
    )
    assert left <= target
    assert bool(plan) == (sum(one.bytes for one in sizes.values()) > target)
    assert all(sizes[name].bytes > target // len(sizes) for name in plan)


def test_free_index_pages_of_any_node_are_named_if_they_are_many():
    def warnings(reclaimable):
        (drive,) = drives_of(GIB, reclaimable=reclaimable)
        return list(list_space_warnings(LAYOUT, [unpack_status(pack_status(drive), drive.drive)]))

    assert warnings(4 << 20) == []
    assert "has 512.0 MiB of free pages in its index" in warnings(GIB // 2)[0]
