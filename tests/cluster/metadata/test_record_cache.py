"""The records of hot keys are served from memory until they are written."""

import pytest
import trio

from cluster.base.clock import Ballot
from cluster.base.ids import RowKey
from cluster.metadata.register_client import Reading, RegisterRef
from cluster.objects.record_cache import RecordCache
from cluster.register.records import BOTTOM, BodyId
from tests.support.objects.counting import Counting
from tests.support.objects.local_store import open_store, put_request, read_all
from tests.support.sim.cluster import NODES
from tests.support.sim.quiet import quiet_world
from tests.support.sim.run import simulate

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
            state = (
                await there.context.records.read_object(there.context.key_ref(bucket, b"key"))
            ).state
            assert state.live is None

    trio.run(main)


class Memory:
    """A cache over registers that the test writes. A read takes `seconds`, and shows what was there when it began."""

    def __init__(self, budget, version_ballot=(0, 0), seconds=0):
        self.value, self.seconds, self.asked = 1, seconds, []
        self.reads = RecordCache(self.read_register, budget, lambda _: version_ballot)

    async def read_register(self, _, *, bodies=False, shards=False):
        self.asked.append(bodies)
        found = self.value
        await trio.sleep(self.seconds)
        if found < 0:
            raise ValueError(found)
        return Reading(
            Ballot(found, 0, 0), BOTTOM.state, {BodyId(b"body"): bytes(4000)} if bodies else {}
        )

    async def read(self, name):
        """Returns whether the register had to be asked."""
        self.asked.clear()
        await self.reads.read_object(RegisterRef(RowKey(name)))
        return bool(self.asked)

    async def read_shared(self):
        return (await self.reads.read_shared(RegisterRef(RowKey(b"bucket")))).ballot.hlc


async def test_a_key_is_cached_at_once_while_there_is_space_and_then_only_if_it_is_hot():
    memory = Memory(100_000)
    assert [await memory.read(b"first") for _ in range(3)] == [True, False, False]
    for number in range(20):
        assert await memory.read(b"filler %d" % number)
    assert [await memory.read(b"late") for _ in range(5)] == [True, True, True, False, False]


async def test_keys_that_are_read_once_do_not_evict_hot_ones():
    memory = Memory(100_000)
    assert [await memory.read(b"hot") for _ in range(2)] == [True, False]
    for number in range(300):
        assert await memory.read(b"cold %d" % number)
        if number % 50 == 0:
            assert not await memory.read(b"hot")


async def test_the_cache_stays_within_its_budget():
    memory = Memory(21_000)  # four entries of 5,000 bytes, and their keys
    for number in range(50):
        for _ in range(4):
            await memory.read(b"key %d" % number)
    kept = [number for number in reversed(range(50)) if not await memory.read(b"key %d" % number)]
    assert kept == [49, 48, 47, 46]
    memory.reads.clear()
    assert [await memory.read(b"key %d" % number) for number in (49, 48, 49, 48)] == [
        True,
        True,
        False,
        False,
    ]
    nothing = Memory(0)
    assert [await nothing.read(b"key") for _ in range(10)] == [True] * 10


async def test_nothing_is_cached_if_other_nodes_can_write():
    memory = Memory(100_000, version_ballot=None)
    assert [await memory.read(b"key") for _ in range(5)] == [True] * 5


async def test_no_caller_misses_a_write_from_before_its_call(autojump_clock):
    register = Memory(0, version_ballot=None, seconds=1)

    async def ask(at):
        await trio.sleep(at)
        asked = register.value
        assert await register.read_shared() >= asked

    async def write():
        for _ in range(50):
            await trio.sleep(0.1)
            register.value += 1

    async with trio.open_nursery() as nursery:
        nursery.start_soon(write)
        for number in range(100):
            nursery.start_soon(ask, number * 0.05)
    assert len(register.asked) <= 7
    assert not register.reads._shared._series


async def test_waiters_of_a_cancelled_or_failed_read_read_again(autojump_clock):
    register = Memory(0, version_ballot=None, seconds=1)

    async def give_up():
        with trio.move_on_after(0.5):
            await register.read_shared()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(register.read_shared)
        await trio.sleep(0.1)
        nursery.start_soon(give_up)
        await trio.sleep(0.1)
        assert await register.read_shared() == 1
    register.value = -1
    with pytest.raises(ValueError, match="-1"):
        await register.read_shared()
    register.value = 2
    assert await register.read_shared() == 2
    assert not register.reads._shared._series


@pytest.mark.sim
def test_a_hot_key_that_another_node_has_written_to_is_read_again():
    async def main(rng, trace):
        async with quiet_world(rng, trace, delay=0.001, commit=0.001) as (world, bucket):
            here, there, _ = (world.processes[node].store for node in NODES)
            for data in (b"first", b"second", b"third"):
                await here.put(bucket, b"key", put_request(data))
                for _ in range(2 * HOT):
                    assert await read_all(there, bucket, b"key") == data

    simulate(main, seed=1)
