"""Shared bodies (I26): every order of an upload and a deletion, a crash before each of their steps, and mutants."""

import itertools
import math
from contextlib import suppress
from functools import partial

import attrs
import pytest
import trio

from cluster.base.errors import NotShareableError
from cluster.engine.rows.queues.reference_checks import ReferenceChecks
from cluster.erasure.shard_format import ShardHeader
from cluster.healing.gc.lost_referrers import restore_referrers
from cluster.healing.gc.reference_checks import ReferenceCheckWorker
from cluster.healing.repair.lost_data import find_lost_data
from cluster.healing.row_repair import Copier
from cluster.layout.partitions import KeySpace
from cluster.objects.model import Versioning
from cluster.objects.sharing import references, referrers
from cluster.objects.sharing.spaces import Savings
from cluster.register.keys import object_key
from cluster.register.shared import SpacePart
from tests.sim.client_world import LIMITS
from tests.sim.seeds import find_violation
from tests.sim.sharing_scenes import _STEPS, SIZE, VALUE, scene
from tests.sim.sharing_world import (
    check_space,
    copy_request,
    create_sharing_bucket,
    live_rows,
    read_and_verify,
)
from tests.support.sim.checkers import ViolationError
from tests.support.sim.content import content, part_request, tag_of
from tests.support.sim.mutants import edited
from tests.support.sim.run import simulate

pytestmark = pytest.mark.sim


class Steps:
    """Runs an operation one read or commit of a register at a time."""

    def __init__(self, nursery, work):
        self.is_done, self._left, self._scope = False, 0, trio.CancelScope()
        self._resumed, self._paused = trio.Event(), trio.Event()
        nursery.start_soon(self._run, work)

    async def _run(self, work):
        _STEPS.set(self)
        with self._scope:
            await work()
        self.is_done = True
        self._paused.set()

    async def before_step(self):
        while not self._left:
            self._paused.set()
            await self._resumed.wait()
        self._left -= 1

    async def advance(self, steps=math.inf):
        """Returns when the operation has ended, or has taken so many steps and wants to take another."""
        if steps and not self.is_done:
            self._left, self._paused = steps, trio.Event()
            self._resumed.set()
            self._resumed = trio.Event()
        await self._paused.wait()

    def cancel(self):
        self._scope.cancel()


async def races(rng, trace, *, is_copy=False, pauses=None):
    """The deletion takes some steps, the new reference takes some, the deletion ends, and then the other does.

    `pauses` are the numbers of steps after which the deletion waits, by default all.
    """
    async with scene(rng, trace, checks=False) as world:
        numbers, outcomes = itertools.count(1), set()

        async def race(deleted, written):
            value = next(numbers), SIZE
            key, registers = b"%d" % value[0], world.processes[2].core.registers
            old = await world.put(b"old", value)
            await world.store.delete(world.bucket, b"old")
            await referrers.remove_referrer(registers, old.shared, old.data_id)

            async def copy():
                with suppress(NotShareableError):
                    await world.store.put(world.bucket, key, copy_request(old, tag_of(value), rng))

            deletion = Steps(
                world.nursery, partial(referrers.delete_if_unused, registers, old.shared)
            )
            write = Steps(world.nursery, copy if is_copy else partial(world.put, key, value))
            await deletion.advance(deleted)
            await write.advance(written)
            ended = deletion.is_done, write.is_done
            for operation in deletion, write:
                await operation.advance()
            found = await world.references(key)
            assert found or is_copy
            outcomes.add(bool(found) and found[0].shared == old.shared)
            return ended

        for deleted in pauses or itertools.count():
            for written in itertools.count(1):
                has_deleted, has_written = await race(deleted, written)
                if has_written or has_deleted:
                    break
            if has_deleted:
                break
        assert outcomes == {True, False}


def test_an_upload_between_the_last_scan_and_the_closing_of_the_body():
    simulate(partial(races, pauses=[5]), seed=1)


@pytest.mark.long
@pytest.mark.parametrize("is_copy", [False, True])
def test_a_new_reference_and_the_deletion_of_the_body_in_every_order(is_copy):
    simulate(partial(races, is_copy=is_copy), seed=1)


async def crashes(rng, trace, *, kind):
    """Crashes the coordinator before each step, and checks that only referenced data remains."""
    async with scene(rng, trace, checks=kind != "release") as world:
        keys = [b"kept"]
        await world.put(b"kept")
        for steps in itertools.count():
            key, value = b"%d" % steps, VALUE if kind == "duplicate" else (2 + steps, SIZE)
            work = partial(world.put, key, value, 2)
            if kind == "release":
                await work()
                await world.store.delete(world.bucket, key)
                await trio.sleep(2.5)  # until the check is due
                work = world.processes[2].core.reference_checks.release
            operation = Steps(world.nursery, work)
            await operation.advance(steps)
            has_ended = operation.is_done
            world.crash(2)
            operation.cancel()
            world.start(2)
            await world.settle()
            keys.append(key)
            if kind == "release":
                await trio.sleep(2)  # until its drive accepts the ballots of all nodes again
                await world.processes[2].core.reference_checks.release()
            if has_ended:
                break
        assert steps >= {"new": 5, "duplicate": 4, "release": 10}[kind]
        await trio.sleep(0 if kind == "release" else 12)
        assert await world.read(b"kept") == VALUE
        check_space(world, await world.references(*keys))


@pytest.mark.parametrize(
    "kind",
    ["duplicate", *(pytest.param(kind, marks=pytest.mark.long) for kind in ("new", "release"))],
)
def test_a_crash_before_any_step_loses_nothing_and_leaves_nothing(kind):
    simulate(partial(crashes, kind=kind), seed=1)


async def many_referrers(rng, trace, *, count=12):
    """Concurrent uploads of new content store it once. It stays until the last of them is deleted."""
    limits = attrs.evolve(LIMITS, max_put_ms=3_600_000)  # so that only the deletions cause checks
    async with scene(rng, trace, limits=limits) as world:
        keys = [b"%d" % number for number in range(count)]
        async with trio.open_nursery() as nursery:
            for node, key in zip(itertools.cycle(world.nodes), keys[:12]):
                nursery.start_soon(world.put, key, VALUE, node)
        for key in keys[12:]:
            await world.put(key)
        await trio.sleep(5)
        assert (world.shards(), await world.savings()) == (3, Savings(count * SIZE, SIZE))
        for key in keys[1:]:
            await world.store.delete(world.bucket, key)
        await trio.sleep(8)
        assert await world.read(keys[0]) == VALUE
        check_space(world, await world.references(keys[0]))
        await world.store.delete(world.bucket, keys[0])
        await trio.sleep(10)
        assert (world.shards(), await world.savings(), live_rows(world)) == (0, Savings(0, 0), {})


@pytest.mark.long
@pytest.mark.parametrize("count", [12, 1500])
def test_the_last_of_many_referrers_frees_the_space(count):
    simulate(partial(many_referrers, count=count), seed=1)


async def a_slow_upload(rng, trace):
    """An open upload and a spilled version keep their bodies, long after the first checks."""
    async with scene(rng, trace) as world:
        store, bucket = world.store, world.bucket
        upload = await store.create_upload(bucket, b"open", b"")
        part = await store.put_part(bucket, b"open", upload, 1, part_request(content(VALUE), rng))
        world.bucket = await store.set_versioning(bucket, Versioning.ENABLED)
        versions = [await world.put(b"key", (2 + number % 2, SIZE)) for number in range(20)]
        await trio.sleep(12)
        check_space(world, [part, *versions])


def test_open_uploads_and_spilled_versions_keep_their_bodies():
    simulate(a_slow_upload, seed=1)


def test_a_deleted_bucket_releases_its_uploads_and_other_accounts_share_nothing():
    async def run(rng, trace):
        limits = attrs.evolve(LIMITS, max_put_ms=3_600_000)
        async with scene(rng, trace, limits=limits) as world:
            store, kept = world.store, await world.put(b"kept")
            for name, owner in ("sibling", "root"), ("stranger", "other"):
                bucket = await create_sharing_bucket(store, name, owner)
                upload = await store.create_upload(bucket, b"key", b"")
                request = part_request(content(VALUE), rng)
                part = await store.put_part(bucket, b"key", upload, 1, request)
                assert (part.shared == kept.shared) == (owner == "root")
                if owner != "root":
                    with pytest.raises(NotShareableError):
                        await store.put(bucket, b"key", copy_request(kept, "", rng))
                await store.delete_bucket(bucket)
            await trio.sleep(10)
            check_space(world, [kept])
            assert world.shards() == 3

    simulate(run, seed=1)


def lose_shards(world, data_id, positions):
    for position in positions:
        drive = world.bare[0][position]
        del drive.disk.index.shards[data_id, position]
        drive.disk.shards.pop((data_id, position), None)
        drive.drop_caches()


async def a_lost_body(rng, trace):
    """A body that has lost its shards is reported by its keys, and is not shared with new uploads."""
    async with scene(rng, trace) as world:
        old, _ = await world.put(b"old"), await world.put(b"older")
        await trio.sleep(1)
        stored = live_rows(world)[old.shared.row].parts[0]
        lose_shards(world, stored.data_id, (0, 1))
        new = await world.put(b"new")
        if new.shared == old.shared:
            raise ViolationError("I4: an upload was acknowledged without shards")
        assert await world.read(b"new") == VALUE
        assert (await world.put(b"newer")).shared == new.shared
        for position, drive in enumerate(world.bare[0][:2]):  # as the scrubber would
            header = ShardHeader(
                data_id=stored.data_id, owner=old.shared.row, position=position, k=2, m=1,
                block=stored.block, codec=stored.codec,
            )  # fmt: skip
            drive.report_bad_shard(header, "missing")
        await trio.sleep(1)
        lost, copier = (
            [],
            Copier(world.store.context.registers, KeySpace.OBJECTS, world.plan.healing),
        )
        await find_lost_data(copier, world.store.context.drives_of, 10, lost)
        assert {object_key(one.owner) for one in lost} == {b"old", b"older"}


def test_a_lost_body_is_reported_by_its_keys_and_not_shared_again():
    simulate(a_lost_body, seed=1)


def test_a_shared_body_is_repaired():
    async def run(rng, trace):
        async with scene(rng, trace) as world:
            body = (await world.put(b"a")).shared
            await world.put(b"b")
            await trio.sleep(1)
            version = live_rows(world)[body.row]
            (stored,) = version.parts
            drive = world.bare[0][0]
            del drive.disk.index.shards[stored.data_id, 0]
            drive.drop_caches()
            for node in world.nodes:  # one of them asks that drive, and reports the shard
                await read_and_verify(world.processes[node].store, world.bucket, b"a")
            await trio.sleep(5)
            assert drive.disk.holds(stored.data_id, 0)
            assert [await world.read(key) for key in (b"a", b"b")] == [VALUE] * 2
            for key in b"a", b"b":
                await world.store.delete(world.bucket, key)
            await trio.sleep(14)
            assert world.shards() == 0

    simulate(run, seed=1)


def test_referrers_that_a_forced_recovery_has_lost_are_restored():
    async def run(rng, trace):
        async with scene(rng, trace) as world:
            store, registers = world.store, world.store.context.registers
            upload = await store.create_upload(world.bucket, b"open", b"")
            request = part_request(content(VALUE), rng)
            lost = [await store.put_part(world.bucket, b"open", upload, 1, request)]
            lost.append(await world.put(b"kept"))
            await world.put(b"deleted")
            for part in lost:
                await referrers.remove_referrer(registers, part.shared, part.data_id)
            await restore_referrers(registers, world.bucket)
            await store.delete(world.bucket, b"deleted")
            await trio.sleep(5)
            check_space(world, lost)
            assert sum(map(SpacePart.INDEX.has, live_rows(world))) == 1

    simulate(run, seed=1)


_DELETE, _CLAIM = referrers.delete_if_unused, references.claim_body
_ADD, _HOLD = (
    "await add_referrer(registers, reference, holder)",
    "stored = await hold_open(registers, body)",
)
MUTANTS = {
    "the mark is ignored": (races, "I26", (referrers.hold_open, "not status.closing", "True")),
    "a closed body is used": (races, "I26", (referrers.hold_open, ".is_closed:", ".is_closed is None:")),
    "no scan follows the mark": (races, "I26", (_DELETE, "if await", "if not status.closing and await")),
    "closing is unconditional": (races, "I26", (referrers._change_status, "(unchanged,)", "()")),
    "the referrer comes late": (races, "I26", (_CLAIM, f"{_ADD}\n    {_HOLD}", f"{_HOLD}\n    {_ADD}")),
    "shards are not counted": (a_lost_body, "I4", (references._has_enough_shards, "return sum", "return 9 + sum")),
    "the key is not asked": (a_slow_upload, "I26", (ReferenceCheckWorker._decide, "check.dead or", "check.shared or")),
    "there is no first check": (
        partial(crashes, kind="new"), "left", (ReferenceChecks.on_shared_write, "held.versions", "True"),
    ),
}  # fmt: skip


@pytest.mark.long
@pytest.mark.parametrize("name", MUTANTS)
def test_a_missing_safeguard_is_noticed(name):
    run, output, edit = MUTANTS[name]
    with edited(*edit):
        find_violation(run, [1], output)


def test_the_mutants_still_apply_to_the_code():
    for _, _, edit in MUTANTS.values():
        with edited(*edit):
            pass
