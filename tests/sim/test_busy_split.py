"""No partition moves until the drives have tagged their rows after a split, so busy clients must not starve that."""

import itertools

import pytest
import trio

from cluster.drives.throttle import BackgroundSwitch, DriveLoad
from cluster.engine.local.settings import DriveSettings
from cluster.engine.local.space.free_space import FreeSpace
from cluster.engine.local.space.garbage import GarbageCollector
from cluster.engine.rows import partition_cleanup
from tests.sim.quiet_moves import moves
from tests.support.sim.content import put_request
from tests.support.sim.oracle import holdings_of
from tests.support.sim.run import simulate

pytestmark = pytest.mark.sim


def seconds_to_tag_rows(load):
    """Returns how long a drive with this load takes, with the collector and the throttle of a real drive."""
    seconds = []

    async def main(rng, trace):
        async with moves(rng, trace, 1, 0) as (world, bucket):
            world.kept = (drive := world.hosted[0],)
            for number in range(20):
                await world.store.put(bucket, b"%d" % number, put_request((number, 10), rng))
            await world.grow(2)
            await world.until(lambda: holdings_of(drive).has_old_tags)
            throttle = BackgroundSwitch().throttle()
            throttle.load, space = load, FreeSpace(min_free_bytes=0, min_free_ratio=0)
            collector = GarbageCollector(
                drive._rows,
                None,
                None,
                space,
                DriveSettings(),
                throttle,
                None,
                lambda: False,
                lambda: 0,
            )
            begun = trio.current_time()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(collector.run)
                await world.until(lambda: not holdings_of(drive).has_old_tags)
                seconds.append(trio.current_time() - begun)

    simulate(main, seed=1)
    return seconds[0]


def test_a_congested_drive_tags_its_rows_at_the_speed_of_rebalancing(monkeypatch):
    monkeypatch.setattr(partition_cleanup, "_AT_A_TIME", 1)
    congested = (DriveLoad(commits, 0, commits / 10) for commits in itertools.count(1))
    assert seconds_to_tag_rows(lambda: next(congested)) < 4 * seconds_to_tag_rows(DriveLoad)
