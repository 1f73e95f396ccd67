"""The records of hot keys are read from memory, and never after somebody has written to them."""

import pytest
import trio

from cluster.base.clock import BALLOT_ZERO
from cluster.base.ids import RowKey
from cluster.metadata.table import Reading, RegisterRef
from cluster.objects.recent_reads import RecentReads
from cluster.register.records import BOTTOM, BodyId
from tests.objects.local_store import open_store, put_request, read_all
from tests.objects.test_bucket_lookups import Counting
from tests.sim.cluster import NODES
from tests.sim.quiet import quiet_world
from tests.sim.run import simulate

HOT = 4  # reads after which no drive is asked


def test_a_hot_key_is_read_without_asking_drives_until_any_process_writes_to_it(tmp_path):
    async def main():
        counting = Counting()
        asked = counting.asked
        async with open_store(tmp_path, wrap=counting.wrap) as local:
            here, there = local.store, local.open_another()
            bucket = await here.create_bucket("b", "me", b"")
            for data in (b"first", b"second", b"third"):
                await here.put(bucket, b"key", put_request(data))
                await counting.wait_for_writes()
                for _ in range(HOT):
                    assert await read_all(there, bucket, b"key") == data
                asked.clear()
                assert await read_all(there, bucket, b"key") == data
                assert not asked
            await here.delete(bucket, b"key")
            state = (await there.context.read_key(there.context.key_ref(bucket, b"key"))).state
            assert state.live is None

    trio.run(main)


class Memory:
    """Readings for a budget, with counts that the test sets."""

    def __init__(self, budget):
        self.count = 0
        self.reads = RecentReads(budget, lambda _: (0, self.count))

    def read(self, name, size=4000):
        """Reads as a store does. Whether it had to ask."""
        ref = RegisterRef(RowKey(name), 0)
        stamp = self.reads.stamp_of(ref)
        if self.reads.find(ref, stamp) is not None:
            return False
        bodies = {BodyId(b"body"): bytes(size)}
        self.reads.keep(ref, stamp, Reading(BALLOT_ZERO, BOTTOM.state, bodies))
        return True


def test_a_key_is_kept_at_once_while_there_is_room_and_then_if_it_is_hot():
    memory = Memory(100_000)
    assert [memory.read(b"first") for _ in range(3)] == [True, False, False]
    for number in range(20):
        assert memory.read(b"filler %d" % number)
    assert [memory.read(b"late") for _ in range(5)] == [True, True, True, False, False]


def test_keys_that_are_read_once_take_no_room_of_hot_ones():
    memory = Memory(100_000)
    assert [memory.read(b"hot") for _ in range(2)] == [True, False]
    for number in range(300):
        assert memory.read(b"cold %d" % number)
        if number % 50 == 0:
            assert not memory.read(b"hot")


def test_the_budget_holds():
    memory = Memory(21_000)  # four entries of 5,000 bytes, and their keys
    for number in range(50):
        for _ in range(4):
            memory.read(b"key %d" % number)
    kept = [number for number in reversed(range(50)) if not memory.read(b"key %d" % number)]
    assert kept == [49, 48, 47, 46]
    memory.reads.clear()
    assert [memory.read(b"key %d" % number) for number in (49, 48, 49, 48)] == [
        True,
        True,
        False,
        False,
    ]
    nothing = Memory(0)
    assert all(nothing.read(b"key") for _ in range(10))


def test_where_other_nodes_write_only_the_bytes_of_hot_keys_are_kept():
    reads = RecentReads(100_000, lambda _: None)
    ref, bodies = RegisterRef(RowKey(b"key"), 0), {BodyId(b"body"): b"data"}
    first = Reading(BALLOT_ZERO, BOTTOM.state, bodies)
    for _ in range(3):
        assert reads.recall(ref) is None
        reads.keep(ref, None, first)
    assert reads.recall(ref) is first
    assert reads.find(ref, None) is None  # a quorum has to be asked
    reads.forget(ref)
    assert reads.recall(ref) is None
    for _ in range(5):
        reads.keep(ref, None, Reading(BALLOT_ZERO, BOTTOM.state, {}))
    assert reads.recall(ref) is None


@pytest.mark.sim
def test_a_hot_key_that_another_node_has_written_to_is_read_anew():
    async def main(rng, trace):
        async with quiet_world(rng, trace, delay=0.001, commit=0.001) as (world, bucket):
            here, there, _ = (world.processes[node].store for node in NODES)
            for data in (b"first", b"second", b"third"):
                await here.put(bucket, b"key", put_request(data))
                for _ in range(2 * HOT):
                    assert await read_all(there, bucket, b"key") == data
            known = there.context.recent.recall(there.context.key_ref(bucket, b"key"))
            assert list(known.bodies.values()) == [b"third"]

    simulate(main, seed=1)
