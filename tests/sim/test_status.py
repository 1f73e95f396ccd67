"""Tests the status that a node reports for its own drives and those of its peers."""

import itertools
from functools import partial

import pytest
import trio
from msgspec.structs import replace

from cluster.admin.health_warnings import _warn_of_nodes
from cluster.admin.slow_drives import warn_of_slow_drives
from cluster.admin.unreadable import find_unreadable
from cluster.base.errors import UnavailableError
from cluster.base.ids import NO_DATA_ID, DataId
from cluster.drives.drive import Backlog, DriveState
from cluster.layout.partitions import SYSTEM
from cluster.node.recent_writes import RecentWrites, discount_late_records
from cluster.rpc.messages import Ping
from cluster.topology.changes.members import change_node
from cluster.topology.changes.system_set import begin_system_change
from cluster.topology.remaining import remaining_tolerance
from cluster.transport.base import PeerDownError
from tests.sim.reading import read
from tests.support.objects.local_store import put_request
from tests.support.sim.cluster import NODES
from tests.support.sim.quiet import quiet_world
from tests.support.sim.run import simulate
from tests.support.topology.drive_reports import status


def in_quiet_world(test):
    def run():
        async def main(rng, trace):
            async with quiet_world(rng, trace, delay=0.001, commit=0.001) as (world, _):
                await test(world, world.processes[NODES[0]].core)

        simulate(main, seed=1)

    run.__name__ = test.__name__
    return pytest.mark.sim(run)


@in_quiet_world
async def test_drives_of_all_nodes_are_shown_by_position(world, core):
    statuses = await core.drive_statuses()
    assert [status.drive for status in statuses] == [drive.drive_id for drive in world.drives]
    assert {status.state for status in statuses} == {DriveState.ACTIVE}
    assert core.describe_lost_quorum() == ""


@in_quiet_world
async def test_the_drives_of_a_node_that_is_down_are_missing(world, core):
    world.processes[NODES[1]].die()
    await trio.sleep(5)
    lost = [d for d in await core.drive_statuses() if d.state is DriveState.MISSING]
    assert {status.drive for status in lost} == {
        drive.drive_id for drive in world.drives if world.node_of(drive) == NODES[1]
    }
    assert all("node 2" in status.reason for status in lost)
    assert core.describe_lost_quorum() == ""
    world.processes[NODES[2]].die()
    await trio.sleep(5)
    assert (
        core.describe_lost_quorum() == "the store: read and write quorum lost (2 of 6 drives vote)"
    )


async def kill_between_pings(world, core, node):
    """Lets a failed dial mark a node as down, while the clock reading of the last ping is still there."""
    peer = core.peers.node(node)
    reading = peer.wall_clock
    while peer.wall_clock is reading:  # noqa: ASYNC110 - a simulator may poll
        await trio.sleep(0.1)
    world.processes[node].die()
    with pytest.raises(PeerDownError):
        await peer.ask(Ping({}))
    assert not peer.is_up
    assert peer.wall_clock is not None


@in_quiet_world
async def test_the_warning_of_a_node_that_has_just_died_has_advice(world, core):
    await kill_between_pings(world, core, NODES[1])
    (warning,) = _warn_of_nodes(core)
    assert "Check that it is running and reachable" in warning


@in_quiet_world
async def test_a_machine_that_has_just_died_gets_one_warning(world, core):
    for node in NODES[1:]:
        await core.agreement.propose(core.registers, partial(change_node, node=node, machine="big"))
    world.processes[NODES[1]].die()
    await trio.sleep(5)
    await kill_between_pings(world, core, NODES[2])
    (warning,) = set(_warn_of_nodes(core))
    assert warning.startswith("all 2 nodes of machine big are down")


@in_quiet_world
async def test_without_the_system_set_nothing_is_ready(world, core):
    """No bucket can be looked up, although every erasure set has its quorum."""
    await core.agreement.propose(core.registers, partial(begin_system_change, size=1))
    with trio.fail_after(30):
        while core.layout.system_set != SYSTEM or core.layout.system_previous:
            await core.agreement.wait_changed()
    assert core.describe_lost_quorum() == ""
    (ref,) = core.layout.system
    drive = next(drive for drive in world.drives if drive.drive_id == ref.drive)
    drive.fail("broken")
    await trio.sleep(5)
    assert (
        core.describe_lost_quorum()
        == "the cluster's configuration: read and write quorum lost (0 of 1 drives vote)"
    )


@in_quiet_world
async def test_a_drive_that_does_not_answer_holds_up_no_other(world, core):
    async def hang():
        await trio.sleep_forever()

    world.drives[0].status = hang
    begun = trio.current_time()
    statuses = await core.drive_statuses()
    assert trio.current_time() - begun < 6
    (late,) = (status for status in statuses if status.reason)
    assert (late.state, late.missing_shards) == (DriveState.ACTIVE, None)
    assert remaining_tolerance(core.layout, statuses).read_drives == 1


async def lose_shards_unnoticed(world, core):
    """Stores an object, and takes half of its shards from the drives, with all traces of them. Returns its bucket."""
    bucket = await core.store.create_bucket("lost", "me", b"")
    (part,) = (await core.store.put(bucket, b"key", put_request(bytes(200_000)))).parts
    await trio.sleep(60)
    for position in (0, 1, 2):
        disk = world.drives[position].disk
        del disk.shards[part.data_id, position]
        del disk.index.shards[part.data_id, position]
        world.drives[position].drop_caches()
    with pytest.raises(UnavailableError, match="unreadable"):
        await read(core.store, bucket, b"key", 200_000)
    await trio.sleep(0.1)
    return bucket


@pytest.mark.long
@in_quiet_world
async def test_a_failed_read_counts_the_object_although_no_drive_knew_of_its_shard(world, core):
    bucket = await lose_shards_unnoticed(world, core)
    assert remaining_tolerance(core.layout, await core.drive_statuses()).read_drives is None
    (lost,), _ = await find_unreadable(core, 3, with_shards=True)
    assert (lost.key, lost.shards) == ("key", 3)
    await core.store.put(bucket, b"key", put_request(bytes(200_000)))
    assert await find_unreadable(core, 3, with_shards=True) == ([], True)


@pytest.mark.long
@in_quiet_world
async def test_the_long_repair_queue_of_another_drive_hides_no_unreadable_object(world, core):
    await lose_shards_unnoticed(world, core)
    queue = world.drives[0].disk.index.heal
    ((owner, reason),) = queue.values()
    for number in range(1, 20_000):
        queue[DataId(number.to_bytes(len(NO_DATA_ID), "big")), 0] = owner, reason
    (lost,), is_complete = await find_unreadable(core, 0.1, with_shards=True)
    assert (lost.key, is_complete) == ("key", False)


@in_quiet_world
async def test_a_status_names_the_drives_that_have_missed_writes(world, core):
    world.processes[NODES[1]].die()
    await trio.sleep(5)
    await core.store.put(await core.store.get_bucket("sim"), b"key", put_request(bytes(5000)))
    await trio.sleep(5)
    recent = RecentWrites(core)
    statuses, _ = recent.apply(await recent.read_lag(), await core.drive_statuses())
    behind = {drive for status in statuses for drive in status.backlog.behind}
    assert behind == {d.drive_id for d in world.drives if world.node_of(d) == NODES[1]}


async def write_and_watch(world, core, seconds, size=5000):
    """Writes for some time.

    Returns whether the drives had a backlog, and what the status made of it, twice a second.
    """
    recent, seen = RecentWrites(core), []
    bucket = await core.store.get_bucket("sim")

    async def write():
        for number in itertools.count():
            await core.store.put(bucket, b"%d" % number, put_request(bytes(size)))
            await trio.sleep(0.5)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(recent.watch)
        await trio.sleep(5)
        nursery.start_soon(write)
        for _ in range(2 * seconds):
            await trio.sleep(0.5)
            lag, raw = await recent.read_lag(), await core.drive_statuses()
            shown, catching_up = recent.apply(lag, raw)
            seen.append((has_backlog(raw), has_backlog(shown), catching_up > 0))
        nursery.cancel_scope.cancel()
    return seen


def has_backlog(drives):
    return any(drive.holds_hints or drive.missing_shards for drive in drives)


@in_quiet_world
async def test_a_drive_that_lacks_no_shard_but_recent_records_is_only_catching_up(world, core):
    world.drives[3].faults.commit_seconds = 1.5
    seen = await write_and_watch(world, core, 8, size=100)
    assert seen.count((True, False, True)) > len(seen) / 2
    assert set(seen) <= {(True, False, True), (False, False, False)}


@in_quiet_world
async def test_a_shard_that_was_left_out_counts_at_once_on_every_node(world, core):
    recent, slow = RecentWrites(core), world.drives[2]
    writer = world.processes[NODES[1]].core.store
    bucket = await writer.get_bucket("sim")
    slow.faults.commit_seconds = 20
    await writer.put(bucket, b"key", put_request(bytes(5000)))
    lag = await recent.read_lag()
    statuses, _ = recent.apply(lag, await core.drive_statuses())
    assert remaining_tolerance(core.layout, statuses).read_nodes == 0
    (warning,) = warn_of_slow_drives(core.layout, statuses, lag.slow)
    assert warning.startswith(f"drive {slow.drive_id.hex()[:8]}")
    assert world.node_of(slow) != core.me
    assert "far slower" in (await core.stop_gate.check([core.me])).reason


@pytest.mark.long
@in_quiet_world
async def test_what_a_drive_has_missed_in_an_outage_counts_at_once(world, core):
    async def interrupt():
        await trio.sleep(7)
        world.processes[NODES[1]].die()
        await trio.sleep(5)
        world.start(NODES[1])

    async with trio.open_nursery() as nursery:
        nursery.start_soon(interrupt)
        seen = await write_and_watch(world, core, 14)
    after_return = seen[14:]
    assert after_return[0][1]
    assert all(has_backlog == is_shown for has_backlog, is_shown, _ in after_return)
    assert not after_return[-1][1]


@pytest.mark.parametrize(("hint_ms", "catching_up"), [(101, 1), (100, 0), (0, 0)])
def test_only_hints_for_writes_with_all_their_shards_are_discounted(hint_ms, catching_up):
    drive = replace(status(0, repair=7, hints=True), backlog=Backlog(1, hint_ms))
    (shown,), count = discount_late_records([drive], [drive.drive], lambda _: 100)
    assert (shown.missing_shards, shown.holds_hints, count) == (7, not catching_up, catching_up)
