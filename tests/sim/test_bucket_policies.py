"""A cached bucket record never decides a request once the bucket has been changed (I21)."""

import itertools
from random import Random

import pytest
import trio
from msgspec.structs import replace

from cluster.base.errors import QuorumError, StaleBucketError
from cluster.metadata.register_client import RegisterClient
from cluster.objects.buckets import catalog
from cluster.objects.model import Quota, Versioning
from s3.authorization import cached_buckets
from tests.sim.bucket_policies import LONG, policy, scenario, send
from tests.sim.seeds import find_violation, violation_of
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import NODES
from tests.support.sim.content import put_request
from tests.support.sim.mutants import edited
from tests.support.sim.quiet import quiet_world
from tests.support.sim.run import simulate

pytestmark = pytest.mark.sim
DELAY = 0.01


def with_cached_bucket(work):
    """Runs `work(world, here, there)`. The store `there` has cached the bucket, whose policy 1 is in force."""

    async def main(rng, trace):
        async with quiet_world(rng, trace, delay=DELAY, commit=0.001) as (world, _):
            here, there = (world.processes[node].store for node in NODES[:2])
            assert (await send(here, "PUT", "/sim?policy", policy(1)))[0] == 204
            assert (await send(there, "PUT", "/sim/1/key", b"old", signed=False))[0] == 200
            assert there.cached_bucket("sim") is not None
            await work(world, here, there)

    simulate(main, seed=1)


MUTANTS = {
    "no fence": (catalog.Buckets._change_record, "await self._fence(bucket, marked.epoch)", "pass"),
    "a denial is not verified": (
        cached_buckets.run_on_cached_bucket,
        "if access.has_read_key or replayable.is_spent:",
        "if True:",
    ),
    "a long PUT does not wait for its promises": (
        RegisterClient.validate,
        "if not await early.wait_promised(",
        "if False and not await early.wait_promised(",
    ),
}


async def _replace_policy(_, here, there):
    """Uses each new policy first on the node that has cached the old one."""
    for number, method, key, expected in [
        (2, "GET", "1/key", 403), (3, "PUT", "2/key", 403), (4, "PUT", "4/key", 200),
    ]:  # fmt: skip
        assert (await send(here, "PUT", "/sim?policy", policy(number)))[0] == 204
        if (await send(there, method, f"/sim/{key}", signed=False))[0] != expected:
            raise ViolationError(f"policy {number} is not in force")
    assert (await send(here, "GET", "/sim/2/key"))[0] == 404
    for number, key, expected in [(5, "4/long", 403), (6, "6/long", 200)]:
        assert (await send(here, "PUT", "/sim?policy", policy(number)))[0] == 204
        if (await send(there, "PUT", f"/sim/{key}", bytes(LONG), signed=False))[0] != expected:
            raise ViolationError(f"policy {number} is not in force")


def test_a_new_policy_decides_the_next_request_on_another_node():
    with_cached_bucket(_replace_policy)


@pytest.mark.parametrize("name", MUTANTS)
def test_a_missing_safeguard_is_caught(name):
    with edited(*MUTANTS[name]), pytest.raises(ExceptionGroup) as raised:
        with_cached_bucket(_replace_policy)
    assert "not in force" in violation_of(raised.value)


@pytest.mark.long
@pytest.mark.parametrize("name", MUTANTS)
def test_the_seeds_catch_a_missing_safeguard(name):
    with edited(*MUTANTS[name]):
        find_violation(scenario, range(20), "not in force")


async def _delete(store, bucket):
    await store.delete(bucket, b"1/key")
    await store.delete_bucket(bucket)


async def _create_again(store, bucket):
    await _delete(store, bucket)
    await store.create_bucket("sim", "other", b"")


CHANGES = {
    "attributes": lambda store, bucket: store.change_bucket(bucket, lambda _: b""),
    "quota": lambda store, _: store.set_quota("sim", Quota(bytes=1)),
    "account quota": lambda store, _: store.set_account_quota("root", Quota(bytes=1)),
    "versioning": lambda store, bucket: store.set_versioning(bucket, Versioning.ENABLED),
    "deletion": _delete,
    "re-creation": _create_again,
}


@pytest.mark.long
@pytest.mark.parametrize("name", CHANGES)
def test_every_change_refuses_the_cached_record(name):
    async def work(_, here, there):
        cached = there.cached_bucket("sim")
        await CHANGES[name](here, await here.get_bucket("sim"))
        with pytest.raises(StaleBucketError):
            await there.get(cached, b"1/key")
        for size, is_repeatable in itertools.product((10, 10_000), (False, True)):
            put = replace(put_request((1, size), Random(1)), is_repeatable=is_repeatable)
            with pytest.raises(StaleBucketError):
                await there.put(cached, b"new", put)

    with_cached_bucket(work)


@pytest.mark.parametrize("size", [20_000, LONG])
def test_a_body_is_stored_under_the_settings_that_replaced_the_cached_ones(size):
    async def work(_, here, there):
        await here.set_versioning(await here.get_bucket("sim"), Versioning.ENABLED)
        body = Random(1).randbytes(size)
        assert (await send(there, "PUT", "/sim/1/key", body, signed=False))[0] == 200
        assert await send(here, "GET", "/sim/1/key") == (200, body)
        assert (await send(here, "GET", "/sim?versions"))[1].count(b"<Version>") == 2

    with_cached_bucket(work)


@pytest.mark.long
@pytest.mark.parametrize("trips", [3, 5, 6, 8])
def test_all_nodes_agree_on_a_change_whose_node_has_died(trips):
    async def work(world, here, there):
        world._nursery.start_soon(send, here, "PUT", "/sim?policy", policy(2))
        await trio.sleep((trips + 0.25) * 2 * DELAY)
        world.processes[NODES[0]].die()
        await trio.sleep(5)
        third = world.processes[NODES[2]].store
        is_revoked = (await send(third, "GET", "/sim?policy"))[1] == policy(2)
        status, _ = await send(there, "GET", "/sim/1/key", signed=False)
        assert status == (403 if is_revoked else 200)

    with_cached_bucket(work)


def test_a_change_that_cannot_fence_has_no_effect_and_the_cache_returns(monkeypatch):
    async def away(*_):
        raise QuorumError(4, 2, "were fenced")

    async def work(_, here, there):
        monkeypatch.setattr(catalog, "fence_cover", away)
        monkeypatch.setattr(catalog, "_ABANDONED_SECONDS", 1.0)
        assert (await send(here, "PUT", "/sim?policy", policy(2)))[0] == 503
        assert await send(there, "GET", "/sim?policy") == (200, policy(1))
        assert there.cached_bucket("sim") is None
        await trio.sleep(2)
        for _ in range(2):
            assert await send(there, "GET", "/sim/1/key", signed=False) == (200, b"old")
        assert there.cached_bucket("sim") is not None

    with_cached_bucket(work)


def test_changes_fail_no_write_that_is_under_way():
    async def work(_, here, there):
        async def write(number, size):
            for _ in range(6):
                assert (await send(there, "PUT", f"/sim/{number}", bytes(size)))[0] == 200

        async with trio.open_nursery() as nursery:
            for number, size in enumerate([10, 10, 10, 5000, LONG]):
                nursery.start_soon(write, number, size)
                await trio.sleep(DELAY / 3)
            for number in range(2, 4):
                assert (await send(here, "PUT", "/sim?policy", policy(number)))[0] == 204

    with_cached_bucket(work)
