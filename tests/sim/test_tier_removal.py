"""The removal of a tier on a store whose keys cannot be read within one request."""

from functools import partial
from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace

from cli.commands.data.tiers import _print_tiers
from cluster.admin.api.tiers import RemoveTier, TierLocation
from cluster.base.errors import NotEmptyError
from cluster.erasure.profile import Profile
from ext.tier import extension
from ext.tier.definitions import list_tiers, remove_tier
from ext.tier.registry import TIERS, TierEntry, TierSettings
from s3.buckets.lifecycle import parse_lifecycle
from s3.buckets.settings import change_settings
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, scripted_scenario
from tests.support.tier.processes import transition_rule

PLAN = Plan(profile=Profile(1, 0), nodes=1)


async def add_cold(core):
    entry = TierEntry(TierLocation(remote="far", bucket="cold"))
    await core.registries.of(TIERS).update("COLD", lambda _: entry)


async def prepare(world):
    core = world.processes[world.nodes[0]].core
    await add_cold(core)
    return core, [await core.store.create_bucket(f"bucket-{n}", "root", b"") for n in range(30)]


async def wait_closed(core):
    while not (await list_tiers(core))[0].is_being_removed:
        await trio.lowlevel.checkpoint()


def test_a_request_that_joins_reports_the_state_of_the_tier_on_any_node(monkeypatch):
    async def work(world):
        core, _ = await prepare(world)
        context = SimpleNamespace(node=SimpleNamespace(core=core, store=core.store))
        first, second = (extension._Process(TierSettings()) for _ in range(2))
        with monkeypatch.context() as patched:
            patched.setattr(extension, "_WAIT_SECONDS", 0)
            assert not (await first.remove_tier(context, RemoveTier("COLD"))).is_finished
        for process in first, second:
            assert (await process.remove_tier(context, RemoveTier("COLD", join=True))).is_finished
        await add_cold(core)
        assert (await first.remove_tier(context, RemoveTier("COLD", join=True))).is_finished
        assert await list_tiers(core) == []

    simulate(scripted_scenario(PLAN, work, 1), seed=1)


def test_a_rule_that_is_added_during_the_removal_keeps_the_tier():
    async def work(world):
        core, buckets = await prepare(world)

        async def add_rule():
            await wait_closed(core)
            change = partial(replace, lifecycle=parse_lifecycle(transition_rule("COLD")))
            await core.store.change_bucket(buckets[0], change_settings(change))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(add_rule)
            with pytest.raises(NotEmptyError, match="a lifecycle rule of bucket bucket-0"):
                await remove_tier(core, "COLD", force=False)
        assert [one.is_being_removed for one in await list_tiers(core)] == [False]

    simulate(scripted_scenario(PLAN, work, 1), seed=1)


def test_an_interrupted_removal_is_shown_with_its_way_out_and_can_be_repeated(capsys):
    async def work(world):
        core, _ = await prepare(world)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(remove_tier, core, "COLD", force=False))
            await wait_closed(core)
            nursery.cancel_scope.cancel()
        _print_tiers(await list_tiers(core))
        assert "`storectl tier remove COLD`" in capsys.readouterr().err
        await remove_tier(core, "COLD", force=False)
        assert await list_tiers(core) == []

    simulate(scripted_scenario(PLAN, work, 1), seed=1)
