"""Shards without a record on drives that hold several sets, where nothing on the drive tells the set of their key."""

import pytest
import trio

from cluster.erasure.profile import Profile
from cluster.objects.write.sharded_put import store_shards
from tests.sim.moving import upgraded
from tests.sim.quiet_moves import LARGE, QuietMoves, require_readable
from tests.support.sim.content import put_request
from tests.support.sim.oracle import holdings_of
from tests.support.sim.quiet import quiet_world
from tests.support.sim.run import simulate

pytestmark = pytest.mark.sim


class SmallMoves(QuietMoves):
    profiles = (Profile(2, 1),)


async def upload_that_is_never_committed(rng, trace):
    async with (
        quiet_world(rng, trace, delay=0.001, commit=0.001, make_world=SmallMoves) as (
            world,
            bucket,
        ),
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(world.collect)
        first = list(world.hosted)
        await world.pool()
        await trio.sleep(3)
        await world.core.agreement.propose(world.core.registers, upgraded)
        await world.until(lambda: world.follow().drives)
        await world.use([], [drive for drive in world.hosted if drive not in first])
        await world.until_moved()
        assert all(holdings_of(drive).is_mixed for drive in first)

        await world.store.put(bucket, b"key", put_request(LARGE, rng))
        context = world.store.context
        ref = context.key_ref(bucket, b"orphan")
        part, _ = await store_shards(context, ref, put_request(LARGE, rng), bytearray(), 1)
        await trio.sleep(20)

        def count_shards():
            return sum(key[0] == part.data_id for drive in first for key in drive.disk.shards)

        assert count_shards() == 3  # a commit may still follow
        await world.check_space()
        assert not count_shards()
        await require_readable(world, bucket)
        nursery.cancel_scope.cancel()


def test_an_orphan_is_collected_from_drives_with_several_sets():
    simulate(upload_that_is_never_committed, seed=1)
