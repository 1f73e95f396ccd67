"""Outside the scrub window, the drives of an idle cluster commit nothing, so that their disks can sleep."""

from functools import partial

import pytest
import trio
from msgspec.structs import replace

from cluster.drives.scrub_window import ScrubWindow
from cluster.healing.settings import HealingSettings
from cluster.register.age_rule import Limits
from tests.sim.quiet_moves import fill
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, scripted_scenario

pytestmark = [pytest.mark.sim, pytest.mark.long]
LIMITS = Limits(op_ttl_ms=20_000)
HEALING = HealingSettings(
    limits=LIMITS, purge_margin_ms=1_000, rows=4, cleanup_seconds=3, gone_buckets_seconds=60
)


def test_an_idle_cluster_commits_nothing_until_its_window_opens():
    async def work(world):
        async def commits_within(seconds):
            before = [drive.watermark for drive in world.bare[0]]
            await trio.sleep(seconds)
            return before != [drive.watermark for drive in world.bare[0]]

        core = world.processes[1].core
        window = ScrubWindow(127, (core.runtime.wall_ms() // 60_000 + 8) % 1440, 60)
        await core.background.change(partial(replace, scrub_window=window))
        await fill(world, 30, 20_000)
        await trio.sleep(200)
        assert not await commits_within(200)
        assert await commits_within(150)

    simulate(scripted_scenario(Plan(limits=LIMITS, healing=HEALING), work, 1), seed=1)
