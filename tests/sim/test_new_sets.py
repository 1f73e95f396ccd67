"""New sets get data of old buckets, may have another code, and can be removed until they are used."""

from collections import Counter
from contextlib import suppress
from functools import partial
from random import Random

import pytest
import trio
from msgspec.structs import replace

from cluster.base.errors import ClusterError, ExistsError
from cluster.erasure.profile import Profile
from cluster.objects.write.set_choice import SPREAD_BYTES
from cluster.topology import set_usage
from cluster.topology.agreement import LAYOUT_DOCUMENT
from cluster.topology.changes.refusals import StillInUseError
from cluster.topology.changes.unused_sets import remove_sets
from tests.sim.content import put_request
from tests.sim.network import LinkSettings
from tests.sim.spread import Plan
from tests.sim.test_data_sets import fill_up, run
from tests.sim.test_reads import read

pytestmark = pytest.mark.sim
REMOVE = partial(remove_sets, set_ids=[1])


def grown(k=2, m=1, **options):
    return Plan(sets=2, later_profile=Profile(k, m), **options)


async def old_bucket(world):
    """A bucket that was created before the second set was formed."""
    core = world.lives[world.nodes[0]].core
    await core.table.write_document(LAYOUT_DOCUMENT, core.agreement.encoded)
    core.agreement._put_in_force(replace(world.layout, sets=world.layout.sets[:1]))
    bucket = await core.store.create_bucket("old", "me", b"")
    core.agreement._put_in_force(world.layout)
    return core, bucket


async def put_many(store, bucket, size, count):
    """How many bodies went to each (set, k, m)."""
    went = Counter()
    for number in range(count):
        version = await store.put(bucket, b"%d" % number, put_request((1, size), Random(1)))
        went.update((part.set_id, part.k, part.m) for part in version.parts)
    return went


def test_an_old_bucket_fills_both_sets_in_proportion_and_with_the_code_of_each():
    async def work(world):
        core, bucket = await old_bucket(world)
        assert await put_many(core.store, bucket, SPREAD_BYTES - 1, 5) == {(0, 4, 2): 5}
        went = await put_many(core.store, bucket, SPREAD_BYTES, 60)
        assert went.keys() == {(0, 4, 2), (1, 8, 4)}
        assert 30 <= went[1, 8, 4] <= 50  # equal drives, and twice as many data shards
        await trio.sleep(2)
        world.crash(world.nodes[1])
        for number in range(0, 60, 5):
            await read(core.store, bucket, b"%d" % number, SPREAD_BYTES)

    run(work, grown(8, 4))


def test_nothing_is_spread_to_a_set_that_lacks_a_drive():
    async def work(world):
        core, bucket = await old_bucket(world)
        world.bare[1][0].fail("broken")
        assert await put_many(core.store, bucket, SPREAD_BYTES, 10) == {(0, 4, 2): 10}

    run(work, grown(8, 4))


@pytest.mark.parametrize("code", [(2, 1), (8, 4)])
def test_a_streamed_body_goes_on_in_a_set_with_another_code(code):
    async def work(world):
        core, bucket = await old_bucket(world)
        world.bare[0][1].faults.full = True  # the coordinator does not know yet
        assert await put_many(core.store, bucket, 4_500_000, 1) == {(1, *code): 1}
        await read(core.store, bucket, b"0", 4_500_000)

    run(work, grown(*code))


def test_a_new_bucket_takes_the_set_into_use_and_one_that_exists_does_not():
    async def work(world):
        core, _ = await old_bucket(world)
        with pytest.raises(ExistsError):
            await core.store.create_bucket("old", "me", b"")
        assert not core.layout.sets[1].is_used
        bucket = await core.store.create_bucket("new", "me", b"")
        assert bucket.placement_sets == (0, 1)
        await put_many(core.store, bucket, 100, 10)
        with pytest.raises(StillInUseError):
            await core.agreement.propose(core.table, REMOVE)

    run(work, grown())


def test_a_new_set_whose_drives_are_gone_gets_no_bucket_and_can_be_removed():
    async def work(world):
        core, _ = await old_bucket(world)
        for drive in world.bare[1]:
            drive.vanish()
        await trio.sleep(2)
        assert (await core.store.create_bucket("new", "me", b"")).placement_sets == (0,)
        await core.agreement.propose(core.table, REMOVE)
        assert core.describe_lost_quorum() == ""

    run(work, grown())


def race_with_a_removal(seed):
    """Two nodes use the new set while a third removes it and nodes are cut off. Returns whether it was removed."""
    outcome = []

    async def work(world):
        first, old = await old_bucket(world)
        cores, rng = [life.core for life in world.lives.values()], world.rng
        rng.shuffle(cores)
        fill_up(world, 0, 1)  # so that bodies want to go to the new set

        async def sooner_or_later(action):
            await trio.sleep(rng.uniform(0, 0.1))
            with suppress(ClusterError):
                await action()

        async def cut_off():
            world.cut_off(rng.choice(world.nodes))

        actions = [
            partial(cores[0].agreement.propose, cores[0].table, REMOVE),
            partial(cores[1].store.create_bucket, "new", "me", b""),
            partial(cores[2].store.put, old, b"key", put_request((1, 9_000), Random(1))),
        ]
        async with trio.open_nursery() as nursery:
            for action in actions + [cut_off] * rng.randrange(2):
                nursery.start_soon(sooner_or_later, action)
        world.network.heal()
        await world.settle()
        layout = await first.agreement.refresh(first.table)
        outcome.append(layout.find_set(1) is None)
        if outcome[0]:
            assert all(one.placement_sets == (0,) for one in await first.store.list_buckets()), (
                "named"
            )
            assert not any(drive.disk.shards for drive in world.bare[1]), "named"
        await trio.sleep(3)  # no background task stumbles over the set

    run(work, grown(links=LinkSettings(delay=0.005, jitter=0.02)), seed)
    return outcome[0]


@pytest.mark.parametrize("seeds", [8, pytest.param(300, marks=pytest.mark.long)])
def test_a_set_is_either_removed_or_used(seeds):
    assert {race_with_a_removal(seed) for seed in range(seeds)} == {True, False}


def test_nodes_that_trust_their_own_layout_would_use_a_removed_set(monkeypatch):
    use = set_usage.SetUsage.use

    async def use_for_bodies_only(self, set_ids):
        return await use(self, set_ids) if len(set_ids) == 1 else tuple(set_ids)

    monkeypatch.setattr(set_usage.SetUsage, "use", use_for_bodies_only)
    with pytest.RaisesGroup(
        pytest.RaisesExc(AssertionError, match="named"), flatten_subgroups=True
    ):
        for seed in range(12):
            race_with_a_removal(seed)
