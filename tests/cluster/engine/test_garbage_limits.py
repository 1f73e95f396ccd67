"""Garbage keeps its grace period up to a limit, and beyond that only while it is being read."""

from cluster.base.ids import BucketId, DataId
from cluster.engine.garbage_limits import GarbageGroup, GarbageLimit, LimitedGarbage

MIB = 1 << 20
GRACE_MS = 64_000
LIMIT = GarbageLimit("ann", kept_bytes=2 * MIB, read_bytes=3 * MIB)


def group(number, size=MIB):
    return GarbageGroup(GRACE_MS + 1000 * number, BucketId(b"b"), [DataId(bytes([number]))], size)


def take(garbage, read=()):
    """Returns the numbers of the groups that are removed."""
    removed = garbage.take_removable(lambda bodies: bodies[0][0] in read)
    return sorted(found.bodies[0][0] for found in removed)


def with_groups(count):
    garbage = LimitedGarbage(GRACE_MS)
    for number in range(count):
        garbage.add(group(number), LIMIT)
    return garbage


def test_each_holder_keeps_garbage_up_to_its_limit():
    garbage = with_groups(4)
    garbage.add(group(4), LIMIT._replace(holder="bob"))
    assert take(garbage) == [2, 3]
    assert not garbage.has_excess


def test_the_limit_is_free_again_when_the_grace_period_has_ended():
    garbage = with_groups(2)
    garbage.forget_due(group(1).due_ms)
    for number in 2, 3:
        garbage.add(group(number), LIMIT)
    assert take(garbage) == [3]


def test_the_newest_excess_waits_for_its_readers():
    garbage = with_groups(7)
    assert take(garbage, read=range(7)) == [2, 3]
    assert take(garbage, read=[5]) == [4, 6]
    assert garbage.has_excess
    assert take(garbage) == [5]


def test_an_object_that_is_larger_than_the_quota_can_be_read_to_its_end():
    garbage = with_groups(0)
    garbage.add(group(0, 100 * MIB), LIMIT)
    assert take(garbage, read=[0]) == []


def test_the_newest_shared_bodies_stay_without_a_known_reader():
    garbage = with_groups(2)
    for number in range(2, 7):
        garbage.add(group(number)._replace(is_shared=True), LIMIT)
    assert take(garbage) == [2, 3]
