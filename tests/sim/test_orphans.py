"""Shards without a record are collected from drives that hold several partitions."""

import pytest
import trio

from cluster.erasure.profile import Profile
from cluster.objects.write.sharded_put import store_shards
from tests.sim.quiet_moves import LARGE, QuietMoves, require_readable
from tests.support.sim.content import put_request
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
        await world.grow(2)
        await world.until_moved()

        await world.store.put(bucket, b"key", put_request(LARGE, rng))
        context = world.store.context
        ref = context.key_ref(bucket, b"orphan")
        part, _ = await store_shards(context, ref, put_request(LARGE, rng), bytearray(), 1)
        await trio.sleep(20)

        def count_shards():
            return sum(
                key[0] == part.data_id for drive in world.hosted for key in drive.disk.shards
            )

        assert count_shards() == 3  # a commit may still follow
        await world.check_space()
        assert not count_shards()
        await require_readable(world, bucket)
        nursery.cancel_scope.cancel()


def test_an_orphan_is_collected_from_drives_with_several_partitions():
    simulate(upload_that_is_never_committed, seed=1)
