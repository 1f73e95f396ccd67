"""The cold tier loses no data and leaves none behind (I25), whenever a node crashes; and each safeguard is needed."""

from contextlib import aclosing, suppress
from functools import partial
from itertools import count

import pytest
import trio

from cluster.base.errors import ClusterError, CorruptError, OutcomeUnknownError, UnavailableError
from cluster.metadata.register_client import RegisterClient
from cluster.objects.model import Resubscribe, Subscription, Versioning
from cluster.register import tiering
from cluster.register.keys import is_object, is_spill
from cluster.register.messages import Accept, Failed
from cluster.register.tiering import TaskQueue
from ext.tier import tasks, transition, worker
from ext.tier.restore import RestoreOutcome
from tests.sim.seeds import find_violation, sweep_until_covered
from tests.sim.tier_world import id_of, scenario, tier_world
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.content import content, value_of
from tests.support.sim.mutants import edited, replaced
from tests.support.sim.run import simulate
from tests.support.sim.tier_storage import TIERS, SimStorage
from tests.support.sim.world import with_retries

pytestmark = pytest.mark.sim


@pytest.mark.long  # a search through random runs
def test_the_seeds_cover_every_tier_operation():
    wanted = {"tier", "STARTED", "EXTENDED", "IN_PROGRESS", "read", "delete", "hide"}
    sweep_until_covered(scenario, range(40), wanted, lambda world: world.done, "tiers")


async def current(world, bucket, key, version):
    return (await world.store.get(bucket, key, id_of(version))).version


async def until_state(world, bucket, key, version, *, is_cold):
    with trio.fail_after(20):
        while (await current(world, bucket, key, version)).is_cold != is_cold:  # noqa: ASYNC110
            await trio.sleep(0.2)


async def whole_life(world, store, bucket, key, version):
    """Transitions a version, restores it for a day, moves it to the other tier, and deletes it."""

    async def find():
        return (await store.get(bucket, key, id_of(version))).version

    assert await world.transition(store, bucket, key, version)
    await world.restore(store, bucket, key, version)
    for is_cold in (False, True):
        while (await find()).is_cold != is_cold:  # noqa: ASYNC110
            await trio.sleep(0.2)
    assert await world.transition(store, bucket, key, await find(), TIERS[1])
    await store.delete(bucket, key, version_id=id_of(version))
    await trio.sleep(1.5)  # for the cleanup


async def crash_at_each_step(rng, trace, *, parts):
    """A step is a change on a tier, or an ACCEPT that reaches a drive. The node that does all the work crashes."""
    async with tier_world(rng, trace) as (world, bucket):
        node, left = world.nodes[1], 0
        world.only_worker = node

        def step():
            nonlocal left
            left -= 1
            if left == 0:
                world.crash(node)

        def submit(usual, drive, request, reply):
            usual(drive, request, reply)
            if isinstance(request, Accept):
                step()

        world.tiers.on_step = step
        with replaced(MemoryDrive, "submit", lambda usual: lambda *args: submit(usual, *args)):
            for steps in count(1):
                key = b"%d" % steps
                version = await with_retries(partial(world.write, world.store, bucket, key, parts))
                process, left, has_ended = world.processes[node], steps, trio.Event()

                async def run(process=process, key=key, version=version, has_ended=has_ended):
                    with suppress(ClusterError):
                        await whole_life(world, process.store, bucket, key, version)
                        has_ended.set()

                world.nursery.start_soon(run)
                with trio.fail_after(30):
                    while not (has_ended.is_set() or process.died.is_set()):  # noqa: ASYNC110
                        await trio.sleep(0.1)
                if not process.died.is_set():
                    assert steps > 40
                    break
                world.start(node)
                await world.settle()
                await trio.sleep(1.1)  # a restarted drive refuses the ballots below its ceiling
                await world.check()  # so that the steps of its leftovers are not counted
        left = 0


@pytest.mark.long
@pytest.mark.parametrize(("seed", "parts"), [(1, 0), (2, 17)])
def test_a_crash_after_any_step(seed, parts):
    simulate(partial(crash_at_each_step, parts=parts), seed=seed, limit=10_000)


# -- one situation for each safeguard


async def corrupted_upload(rng, trace):
    async with tier_world(rng, trace) as (world, bucket):
        version = await world.write(world.store, bucket, b"key")
        world.tiers.corrupts = True
        with suppress(CorruptError):
            await world.transition(world.store, bucket, b"key", version)


async def overwritten_and_deleted(rng, trace):
    """The bucket is gone, too, before the tier can be reached again."""
    async with tier_world(rng, trace, Versioning.UNVERSIONED) as (world, bucket):
        for parts in (0, 2):
            version = await world.write(world.store, bucket, b"key", parts)
            assert await world.transition(world.store, bucket, b"key", version)
        world.tiers.is_down = True
        await world.store.delete(bucket, b"key")
        await world.store.delete_bucket(bucket)
        await trio.sleep(3)


def accepted_by_one(*, is_lost):
    """Only one drive of the last node gets the ACCEPTs of keys, or none if they are lost."""

    def submit(usual, drive, request, reply):
        is_key = isinstance(request, Accept) and (is_object(request.row) or is_spill(request.row))
        if is_key and (is_lost or drive.drive_id[0] % 32 != 2):
            reply(Failed("the message is lost"))
        else:
            usual(drive, request, reply)

    return replaced(MemoryDrive, "submit", lambda usual: lambda *args: submit(usual, *args))


async def accepted_by_a_minority(rng, trace, *, newer=0):
    """The one drive that has accepted a transition is away until its copy is deleted."""
    async with tier_world(rng, trace, spills=True) as (world, bucket):
        version, last = await world.write(world.store, bucket, b"key"), world.nodes[2]
        for _ in range(newer):
            await world.write(world.store, bucket, b"key", size=10)
        await trio.sleep(1)
        with accepted_by_one(is_lost=False):
            with pytest.raises(OutcomeUnknownError):
                await world.transition(world.store, bucket, b"key", version)
            world.crash(last)
            await trio.sleep(0.1)  # the last ACCEPTs may still be on their way
        await trio.sleep(9)
        assert len(world.tiers.copies) == 1
        world.start(last)
        await world.settle()
        with suppress(ClusterError):
            await current(world, bucket, b"key", version)


async def late_commit(rng, trace):
    """The node is suspended between reading the copy back and changing the record."""

    async with tier_world(rng, trace) as (world, bucket):
        version = await world.write(world.store, bucket, b"key")
        commit = transition._Transition._commit

        async def commit_late(*arguments):
            await trio.sleep(9)
            return await commit(*arguments)

        with replaced(transition._Transition, "_commit", lambda _: commit_late):
            await world.transition(world.store, bucket, b"key", version)


async def late_upload(rng, trace):
    """The node is suspended until the task of its upload has run, and its last request then arrives."""

    async def write_late(usual, *arguments):
        with trio.move_on_after(60, shield=True):  # a suspended node notices no timeout
            await trio.sleep(9)
            await usual(*arguments)

    async with tier_world(rng, trace) as (world, bucket):
        version = await world.write(world.store, bucket, b"key")
        with (
            replaced(SimStorage, "write", lambda usual: lambda *args: write_late(usual, *args)),
            pytest.raises(UnavailableError),
        ):
            await world.transition(world.store, bucket, b"key", version)


async def failed_deletion(rng, trace):
    """A deletion has written its task, and then fails."""
    async with tier_world(rng, trace) as (world, bucket):
        version = await world.write(world.store, bucket, b"key")
        assert await world.transition(world.store, bucket, b"key", version)
        with accepted_by_one(is_lost=True), pytest.raises(UnavailableError):
            await world.store.delete(bucket, b"key", version_id=id_of(version))


async def late_deletion(rng, trace):
    """A deletion is suspended until its task has been found to be needless."""

    async def release_slowly(usual, *arguments):
        release = await usual(*arguments)
        await trio.sleep(6)
        return release

    async with tier_world(rng, trace) as (world, bucket):
        version = await world.write(world.store, bucket, b"key")
        assert await world.transition(world.store, bucket, b"key", version)
        with (
            replaced(
                RegisterClient, "_release", lambda usual: lambda *args: release_slowly(usual, *args)
            ),
            suppress(UnavailableError),
        ):
            await world.store.delete(bucket, b"key", version_id=id_of(version))


def mutant(function, old, new):
    return partial(edited, function, old, new)


LOST, LEFT = "is lost", "left on a tier"
TRANSITION = transition._Transition
SAFEGUARDS = {
    "the copy is read back": (
        corrupted_upload,
        mutant(TRANSITION._upload, "await verify_copy(", "("),
        LOST,
    ),
    "an upload has a task": (
        corrupted_upload,
        mutant(TRANSITION.run, "await registers.add_tier_task(task, until_ms)", "ref"),
        LEFT,
    ),
    "a late upload has a new task": (
        late_upload,
        mutant(TRANSITION._renew_if_late, "now_ms > task.until_ms", "False"),
        LEFT,
    ),
    "a dropped copy has a task": (
        overwritten_and_deleted,
        mutant(tiering.find_unreleased, "if not tiered:", "if True:"),
        LEFT,
    ),
    "the record is fenced": (
        accepted_by_a_minority,
        mutant(tasks.settle, "await registers.confirm(ref, rewrite=True)", "pass"),
        LOST,
    ),
    "the spill register is fenced": (
        partial(accepted_by_a_minority, newer=3),
        mutant(tasks.settle, "await registers.confirm(holder, rewrite=True)", "pass"),
        LOST,
    ),
    "a transition has a time limit": (
        late_commit,
        mutant(tiering.apply_tiered, " or ballot.hlc > mutation.until_ms", ""),
        LOST,
    ),
    "a task is no proof": (
        failed_deletion,
        mutant(worker.clean_up, "if not is_needed:", "if not (is_needed and is_upload):"),
        LOST,
    ),
    "a release has a time limit": (
        late_deletion,
        mutant(tiering.find_unreleased, "ballot.hlc <= release.until_ms", "True"),
        LEFT,
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("situation", dict.fromkeys(one for one, *_ in SAFEGUARDS.values()))
def test_a_safeguard_holds(situation):
    simulate(situation, seed=1)


@pytest.mark.long
@pytest.mark.parametrize("safeguard", SAFEGUARDS)
def test_a_safeguard_is_needed(safeguard):
    situation, without, violation = SAFEGUARDS[safeguard]
    with without():
        find_violation(situation, range(1, 6), violation)


# -- reads and restores


def test_each_step_is_in_the_change_feed():
    async def run(rng, trace):
        async with tier_world(rng, trace) as (world, bucket):
            version = await world.write(world.store, bucket, b"key")
            subscribe = Resubscribe("sim", (Subscription("sim"),))
            subscribed = await world.store.change_bucket(bucket, lambda same: same, subscribe)
            await whole_life(world, world.store, subscribed, b"key", version)
            await trio.sleep(2)
            changes = await world.processes[world.nodes[0]].core.feed.peek("sim", 100)
            causes = [one.cause for one in sorted(set(changes), key=lambda one: one.sequencer)]
            assert causes == ["moved", "requested", "restored", "expired", "moved", ""]

    simulate(run, seed=1)


@pytest.mark.long
def test_a_download_continues_on_the_tier_when_the_shards_are_gone():
    async def run(rng, trace):
        async with tier_world(rng, trace) as (world, bucket):
            version = await world.write(world.store, bucket, b"key", parts=8)
            found = await world.store.get(bucket, b"key")
            async with aclosing(await found.open(7, version.size)) as reader:
                first = b"".join(await reader.next())
                reader.give_back([memoryview(first)[100:]])
                assert await world.transition(world.store, bucket, b"key", version)
                await world.check()
                data = first[:100]
                while (buffers := await reader.next()) is not None:
                    data += b"".join(buffers)
            assert data == content(value_of(version.etag))[7:]

    simulate(run, seed=1)


@pytest.mark.long
def test_a_restored_version_stays_while_the_middle_of_its_copy_is_corrupt():
    async def run(rng, trace):
        async with tier_world(rng, trace) as (world, bucket):
            world.only_worker = world.nodes[0]
            place = bucket, b"key", await world.write(world.store, bucket, b"key", parts=17)
            assert await world.transition(world.store, *place)
            await world.restore(world.store, *place)
            await until_state(world, *place, is_cold=False)
            name = TIERS[0], (await current(world, *place)).tiered.copy_id
            intact = world.tiers.copies[name]
            damaged = bytearray(intact)
            damaged[len(damaged) // 2] ^= 1
            world.tiers.copies[name] = bytes(damaged)
            await trio.sleep(10)
            assert not (await current(world, *place)).is_cold
            await world.read(world.store, *place)
            world.tiers.copies[name] = intact
            await until_state(world, *place, is_cold=True)

    simulate(run, seed=1)


@pytest.mark.long
def test_a_restored_version_is_read_without_its_tier_and_expires_only_if_its_copy_is_there():
    async def run(rng, trace):
        async with tier_world(rng, trace) as (world, bucket):
            world.only_worker = world.nodes[0]  # or others would leave shards
            place = bucket, b"key", await world.write(world.store, bucket, b"key", parts=17)
            assert (await world.restore(world.store, *place))[0] is RestoreOutcome.NOT_TIERED
            assert await world.transition(world.store, *place)
            world.tiers.is_down = True
            with pytest.raises(UnavailableError):
                await world.read(world.store, *place)
            assert (await world.restore(world.store, *place))[0] is RestoreOutcome.STARTED
            await trio.sleep(5)  # longer than its day, which has not begun yet
            assert (await world.restore(world.store, *place))[0] is RestoreOutcome.IN_PROGRESS
            world.tiers.is_down = False
            await until_state(world, *place, is_cold=False)
            world.tiers.is_down = True
            await world.read(world.store, *place)
            for _ in range(3):
                assert (await world.restore(world.store, *place))[0] is RestoreOutcome.EXTENDED
            registers = world.store.context.registers
            waiting, _ = await tasks.read_tasks(registers, TIERS[0], TaskQueue.RESTORE, limit=9)
            assert len(waiting) < 3  # a task that is being postponed is there twice
            await trio.sleep(10)  # it has expired, but may be all that is left
            await world.read(world.store, *place)
            copies, world.tiers.copies, world.tiers.is_down = world.tiers.copies, {}, False
            await trio.sleep(10)
            await world.read(world.store, *place)
            world.tiers.copies = copies
            await until_state(world, *place, is_cold=True)
            await trio.sleep(5)  # the grace period, and no search for unreferenced shards yet
            assert not any(drive.disk.index.shards for drive in world.drives())

    simulate(run, seed=1)


def test_the_mutants_still_apply_to_the_code():
    for _, mutant, _ in SAFEGUARDS.values():
        with mutant():
            pass
