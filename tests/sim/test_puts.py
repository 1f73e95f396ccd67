"""A PUT waits for a drive that is late, but not long for one that is far slower, hung or dead."""

from functools import partial

import attrs
import pytest
import trio

from cluster.base.errors import QuorumError, StorageFullError
from cluster.drives.drive import DriveError
from cluster.drives.slow_drives import DriveAccess
from cluster.erasure.profile import Profile
from cluster.objects.settings import ObjectSettings
from cluster.objects.write import sharded_put
from cluster.register.messages import Accept
from tests.sim.reading import read
from tests.sim.timed_puts import SIX, THREE, holders, run, timed_put

pytestmark = pytest.mark.sim
MI = 1 << 20
LARGE, SMALL = 40 * MI, 300_000
SETTINGS = ObjectSettings()


def slow_down(world, node, seconds):
    """Delays each write of blocks on a node by `seconds`."""
    for drive in world.drives_on(node):

        def open_stage(*args, inner=drive.open_stage, **options):
            stage = inner(*args, **options)
            stage.write = partial(slow_write, stage.write, seconds)
            return stage

        drive.open_stage = open_stage


async def slow_write(write, seconds, blocks):
    await trio.sleep(seconds)
    await write(blocks)


def stuck(world, node):
    """Makes all writes of blocks on a node hang, so that flow control stalls the sender."""
    for drive in world.drives_on(node):

        def open_stage(*args, inner=drive.open_stage, **options):
            stage = inner(*args, **options)
            stage.write = sleep_forever
            return stage

        drive.open_stage = open_stage
        for stage in drive.stages:
            stage.write = sleep_forever


async def sleep_forever(*_):
    await trio.sleep_forever()


def keep_stages(world):
    for drives in world.bare:
        for drive in drives:
            drive.stages = []

            def open_stage(*args, inner=drive.open_stage, stages=drive.stages, **options):
                stages.append(inner(*args, **options))
                return stages[-1]

            drive.open_stage = open_stage


def repair(world, set_id=0):
    return [len(drive.disk.index.heal) for drive in world.bare[set_id]]


FAULTS = {
    "stuck": stuck,
    "dead": lambda world, node: world.crash(node),
    "silent": lambda world, node: world.cut_off(node),
}


@pytest.mark.long
@pytest.mark.parametrize(
    ("size", "fault"),
    [
        *((SMALL, fault) for fault in sorted(FAULTS)),
        (LARGE, "stuck"),
        (LARGE, "dead"),
        (LARGE, "silent"),
    ],
)
def test_a_node_that_fails_in_the_middle_is_soon_left_out(fault, size):
    async def work(world):
        keep_stages(world)
        usual, part = await timed_put(world, size)
        assert part.staged == 0b111111
        bad = world.nodes[4]
        took, part = await timed_put(world, size, happens=lambda: FAULTS[fault](world, bad))
        assert part.staged == 0b101111
        assert part.k == 4
        # A stuck drive must first have been four times as busy as the others.
        assert (
            took
            < usual + {"dead": 0.1, "silent": 2, "stuck": usual + SETTINGS.lag_seconds + 0.2}[fault]
        )
        if fault == "stuck":
            await trio.sleep(2)
            assert repair(world)[4] == 1
        store = world.processes[world.nodes[0]].store
        await read(store, await store.get_bucket("sim"), size=size)

    run(work)


@pytest.mark.parametrize("size", [SMALL, 6 * MI])
def test_a_late_drive_gets_its_shard_before_the_acknowledgement(size):
    async def work(world):
        await timed_put(world, size)
        slow_down(world, world.nodes[4], 0.4)
        _, part = await timed_put(world, size)
        assert holders(world, part) == [0, 1, 2, 3, 4, 5]

    run(work)


async def put_for(world, seconds, size=SMALL):
    """Returns the durations and the parts of PUTs that follow each other with short pauses."""
    until, results = trio.current_time() + seconds, []
    while trio.current_time() < until:
        results.append(await timed_put(world, size))
        await trio.sleep(0.1)
    return zip(*results, strict=True)


@pytest.mark.long
@pytest.mark.parametrize(
    "seconds",
    [0.3, 1.9, 20.0],
)
def test_a_limping_drive_does_not_set_the_pace_and_is_used_again_when_it_recovers(seconds):
    async def work(world):
        usual, _ = await timed_put(world, SMALL)
        slow_down(world, world.nodes[4], seconds)
        await put_for(world, 5)
        durations, parts = await put_for(world, 6)
        assert sum(durations) < len(durations) * usual + 0.6
        assert {(part.k, part.staged) for part in parts} == {(4, 0b101111)}
        assert world.processes[world.nodes[0]].store.context.buffers.used == 0
        keep_quick(*world.drives_on(world.nodes[4]))
        _, parts = await put_for(world, 3)
        assert parts[-1].staged == 0b111111

    run(work)


def test_a_limping_drive_is_used_after_all_if_a_node_fails():
    async def work(world):
        slow_down(world, world.nodes[2], 1.0)
        keep_quick(world.drives_on(world.nodes[2])[0])
        _, parts = await put_for(world, 3)
        assert parts[-1].staged == 0b011111
        world.cut_off(world.nodes[1])
        _, part = await timed_put(world, SMALL)
        assert (part.k, part.staged) == (3, 0b101101)

    run(work, THREE)


def test_a_put_waits_if_more_drives_are_slow_than_it_can_spare():
    async def work(world):
        await timed_put(world, SMALL)
        slow_down(world, world.nodes[2], 0.5)
        slow_drives = world.processes[world.nodes[0]].store.context.registers.slow_drives
        for drive in *world.drives_on(world.nodes[2]), world.drives_on(world.nodes[1])[0]:
            slow_drives.note_slow(DriveAccess.SHARD_WRITE, [drive.drive_id], trio.current_time())
        took, part = await timed_put(world, SMALL)
        assert (part.staged, took < 1) == (0b111111, True)

    run(work, THREE)


def test_a_machine_with_slower_disks_does_not_weaken_the_code():
    async def work(world):
        slow_down(world, world.nodes[2], 0.5)
        _, parts = await put_for(world, 10)
        assert {(part.k, part.staged) for part in parts} == {(4, 0b111111)}

    run(work, THREE)


@pytest.mark.long
def test_the_slowest_of_similar_disks_is_kept_although_buffers_hide_the_times_of_the_others():
    async def work(world):
        for node in world.nodes[1:]:
            slow_down(world, node, 1.5 if node == world.nodes[4] else 1.0)
        _, part = await timed_put(world, LARGE)
        assert part.staged == 0b111111

    run(work, attrs.evolve(SIX, links=attrs.evolve(SIX.links, window=2 * MI)))


@pytest.mark.long
def test_a_put_finishes_although_one_chunk_takes_minutes():
    async def work(world):
        world.network.limit(world.nodes[0], 40_000)
        _, part = await timed_put(world, 4 * MI)
        assert part.staged == 0b111111

    run(work, THREE)


def test_a_put_fails_if_no_drive_makes_progress():
    async def work(world):
        keep_stages(world)
        for node in world.nodes:
            stuck(world, node)
        with trio.fail_after(SETTINGS.stage_seconds + 1), pytest.raises(QuorumError):
            await timed_put(world, SMALL)

    run(work, THREE)


@pytest.mark.parametrize("size", [SMALL, 6 * MI])
def test_a_node_known_to_be_dead_costs_a_put_nothing_but_space(size):
    async def work(world):
        usual, part = await timed_put(world, size)
        assert part.k == 4
        world.crash(world.nodes[2])
        await trio.sleep(3)
        took, part = await timed_put(world, size)
        assert (part.k, part.m, part.staged) == (3, 3, 0b011011)
        assert took < usual + 0.1

    run(work, THREE)


def test_a_put_waits_for_late_drives_if_it_cannot_do_without_them():
    """As on an overloaded cluster, whose nodes all answer, but only after seconds."""

    async def work(world):
        def delay(open_stage, *arguments, **options):
            stage = open_stage(*arguments, **options)
            close = stage.close

            async def close_late(*arguments):
                await trio.sleep_until(until)
                await close(*arguments)

            stage.close = close_late
            return stage

        await timed_put(world, SMALL)
        until = trio.current_time() + 20
        for drive in (*world.drives_on(world.nodes[0]), *world.drives_on(world.nodes[1])):
            drive.open_stage = partial(delay, drive.open_stage)
        _, part = await timed_put(world, SMALL)
        assert (part.k, part.staged) == (4, 0b111111)

    run(work, THREE)


@pytest.mark.parametrize("size", [200_000, 4 * MI])
def test_a_put_uses_fewer_data_shards_if_a_node_is_silent_from_the_start(size):
    """The body is still buffered when the failure is detected, so it can be encoded again."""

    async def work(world):
        usual, _ = await timed_put(world, size)
        world.cut_off(world.nodes[2])
        took, part = await timed_put(world, size)
        assert part.staged == 0b011011
        assert part.k == 3
        assert took < usual + 2

    run(work, THREE)


@pytest.mark.parametrize("size", [5 * MI, pytest.param(LARGE, marks=pytest.mark.long)])
def test_a_body_of_several_chunks_is_recoded_from_its_shards_if_a_node_falls_silent(size):
    async def work(world):
        took, part = await timed_put(world, size, happens=lambda: world.cut_off(world.nodes[2]))
        assert (part.k, part.staged, took < 3) == (3, 0b011011, True)
        store = world.processes[world.nodes[0]].store
        await read(store, await store.get_bucket("sim"), size=size)

    run(work, THREE)


def test_a_body_that_is_recoded_avoids_the_drives_that_it_has_just_lost():
    """They take the first stripe of each attempt, and stay in service."""

    async def fail(*_):
        raise DriveError("the shard cannot be completed")

    def open_failing(open_stage, *args, **options):
        stage = open_stage(*args, **options)
        stage.close = fail
        return stage

    async def work(world):
        for drive in world.drives_on(world.nodes[2]):
            drive.open_stage = partial(open_failing, drive.open_stage)
        _, part = await timed_put(world, 5 * MI)
        assert (part.k, part.staged) == (3, 0b011011)

    run(work, THREE)


def test_a_very_large_body_fails_as_soon_as_a_node_is_known_to_be_silent(monkeypatch):
    """The next request succeeds."""
    size = 5 * MI
    monkeypatch.setattr(sharded_put, "_MAX_RECODED_BYTES", size - 1)

    async def work(world):
        usual, _ = await timed_put(world, size)
        begun = trio.current_time()
        with pytest.raises(QuorumError):
            await timed_put(world, size, happens=lambda: world.cut_off(world.nodes[2]))
        assert trio.current_time() - begun < 3
        took, part = await timed_put(world, size)
        assert (part.k, part.staged) == (3, 0b011011)
        assert took < usual + 0.1

    run(work, THREE)


def test_a_body_of_several_chunks_is_coded_again_if_a_node_was_silent_from_the_start():
    async def work(world):
        await timed_put(world, SMALL)
        world.cut_off(world.nodes[2])
        took, part = await timed_put(world, 5 * MI)
        assert (part.k, part.staged, took < 3) == (3, 0b011011, True)

    run(work, THREE)


@pytest.mark.parametrize("when", ["before", "in the middle"])
@pytest.mark.parametrize("profile", [Profile(4, 2), Profile(2, 1)])
def test_with_too_few_shards_nothing_is_proposed_and_nothing_left(when, profile):
    async def work(world):
        _, part = await timed_put(world, SMALL, key=b"other")
        proposed = []
        for drive in world.bare[0]:

            def submit(request, reply, inner=drive.submit):
                if isinstance(request, Accept):
                    proposed.append(request)
                inner(request, reply)

            drive.submit = submit

        def fail():
            for node in world.nodes[1:]:
                world.crash(node)

        if when == "before":
            fail()
            await trio.sleep(3)
        with pytest.raises(QuorumError):
            await timed_put(world, LARGE, happens=None if when == "before" else fail)
        assert not proposed
        await trio.sleep(1)
        shards = {key[0] for drive in world.bare[0] for key in drive.disk.index.shards}
        assert shards == {part.data_id}

    run(work, attrs.evolve(THREE, profile=profile))


def test_full_remote_drives_are_distinguished_from_dead_ones():
    async def work(world):
        await timed_put(world, SMALL)
        for node in world.nodes[1:]:
            for drive in world.drives_on(node):
                drive.faults.full = True
        await trio.sleep(2)
        with pytest.raises(StorageFullError):
            await timed_put(world, SMALL)

    run(work, THREE)


@pytest.mark.parametrize("ack", ["shards", "node"])
@pytest.mark.parametrize("seconds", [0.4, 5.0])
def test_the_acknowledgement_may_wait_until_a_node_can_be_lost(ack, seconds):
    async def work(world):
        usual, _ = await timed_put(world, 200_000)
        slow_down(
            world, world.nodes[2], seconds
        )  # the node has two drives, and k + 1 durable shards need one of them
        keep_quick(world.drives_on(world.nodes[2])[0])
        took, part = await timed_put(world, 200_000)
        if ack == "node" or seconds < SETTINGS.lag_seconds:
            assert part.staged == 0b111111
            assert took > seconds
            world.crash(world.nodes[0])
            store = world.processes[world.nodes[1]].store
            await read(store, await store.get_bucket("sim"), size=200_000)
        else:
            assert part.staged.bit_count() == 5
            assert took < usual + SETTINGS.lag_seconds + 0.2

    run(work, attrs.evolve(THREE, objects=attrs.evolve(SETTINGS, ack=ack)))


def test_processes_of_one_machine_are_lost_together():
    """Six processes, two on each of three machines: five shards survive the loss of a process, not of a machine."""

    async def work(world):
        await timed_put(world, 200_000)
        slow_down(world, world.nodes[5], 5)
        took, part = await timed_put(world, 200_000)
        assert part.staged == 0b111111
        assert took > 5

    machines = ("one", "two", "three") * 2
    objects = attrs.evolve(SETTINGS, ack="node")
    run(work, attrs.evolve(SIX, machines=machines, objects=objects))


def keep_quick(drive):
    del drive.open_stage


def test_a_put_does_not_wait_for_a_node_that_is_already_down():
    async def work(world):
        usual, _ = await timed_put(world, 200_000)
        world.crash(world.nodes[2])
        await trio.sleep(3)
        took, _ = await timed_put(world, 200_000)
        assert took < usual + 0.1

    run(work, attrs.evolve(THREE, objects=attrs.evolve(SETTINGS, ack="node")))
