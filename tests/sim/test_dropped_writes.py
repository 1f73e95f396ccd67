"""Of up to three drives, all that are healthy are asked, in case one has dropped a write (ADR 109)."""

import pytest
import trio

from cluster.erasure.profile import Profile
from cluster.metadata.commit import RegisterSettings
from tests.sim.one_bucket import run
from tests.sim.one_key import NEW, OLD, Key
from tests.support.sim.content import tag_of
from tests.support.sim.scripted import Plan

pytestmark = pytest.mark.sim
PLANS = {
    "mirror": Plan(profile=Profile(1, 1), nodes=1),
    "mirror on two nodes": Plan(profile=Profile(1, 1), nodes=2),
    "three nodes": Plan(profile=Profile(2, 1), nodes=3),
}
each_plan = pytest.mark.parametrize("plan", PLANS.values(), ids=PLANS)


@each_plan
@pytest.mark.parametrize("read", [Key.get, Key.list])
@pytest.mark.parametrize("is_flagged", [True, False])
@pytest.mark.parametrize(("old", "new"), [(OLD, NEW), (OLD, None), (None, NEW)])
def test_the_newest_record_wins_and_the_stale_drive_is_repaired(plan, read, is_flagged, old, new):
    async def work(world):
        key = await Key.create(world)
        await key.write_to_last_drive_only(old, new, is_flagged=is_flagged)
        assert await read(key) == (new and tag_of(new))
        if old or read is Key.get:
            await trio.sleep(10)
            assert key.count_ballots() == 1

    run(work, plan)


@each_plan
def test_a_write_builds_on_the_newest_record(plan):
    async def work(world):
        key = await Key.create(world)
        await key.write_to_last_drive_only(None, NEW)
        await key.put(None)
        assert await key.get() is None

    run(work, plan)


def test_one_drive_of_a_mirror_does_not_outvote_an_old_row_of_the_other():
    async def work(world):
        key = await Key.create(world)
        await key.write_to_last_drive_only(None, NEW, is_flagged=False)
        world.processes[world.nodes[0]].runtime.offset_ms += 3_600_000
        assert await key.get() == tag_of(NEW)

    run(work, PLANS["mirror"])


@pytest.mark.long
@each_plan
@pytest.mark.parametrize("read", [Key.get, Key.list])
@pytest.mark.parametrize("slow", [0, -1])
def test_only_the_first_read_waits_for_a_slow_drive_and_not_for_long(plan, read, slow):
    async def work(world):
        key = await Key.create(world)
        await key.put(NEW)
        await trio.sleep(10)
        world.drives()[slow].faults.hung = True
        for limit in (0.25, 0.04, 0.04):
            with trio.fail_after(limit):
                assert await read(key) == tag_of(NEW)

    run(work, plan)


def test_only_the_first_write_waits_for_a_slow_third_drive_and_not_for_long():
    async def work(world):
        key = await Key.create(world)
        await key.put(OLD)
        await trio.sleep(1)
        world.drives()[-1].faults.hung = True
        grace = RegisterSettings().hedge_seconds
        for limit in (3 * grace, grace, grace):
            with trio.fail_after(limit):
                await key.put(None)
            await trio.sleep(0.1)

    run(work, PLANS["three nodes"])
