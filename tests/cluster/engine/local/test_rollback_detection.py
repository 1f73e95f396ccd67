"""A drive that has lost durable commits goes out of service, because they may have contained votes."""

import copy

import pytest
import trio
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.drives.drive import CommitWatermark, DriveState
from cluster.layout.encoding import encode_layout
from cluster.register.keys import object_row
from cluster.register.messages import Accept, Accepted, Failed
from cluster.topology.changes.forced_recovery import Survivors, plan_recovery
from tests.support.drives.benches import BUCKET, LocalBench, accept, ask, at, expect, live, query
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.cluster import NODES
from tests.support.sim.content import put_request
from tests.support.sim.quiet import quiet_world
from tests.support.sim.run import simulate
from tests.support.topology.layouts import make_layout
from tests.support.transport.pair import ask as call, between_two_nodes


def put(number):
    """Writes a new register."""
    ballot = Ballot(number, 0, 1)
    return Accept(
        row=object_row(BUCKET, b"%d" % number), ballot=ballot, epoch=1, bucket_epoch=1, base=BALLOT_ZERO,
        state=live(ballot),
    )  # fmt: skip


async def write(bench, drive, count, incarnation=1):
    """Makes `count` commits, at a ballot above the promises of the former incarnation."""
    ballot = at(bench, incarnation)
    for number in range(count):
        row = object_row(BUCKET, b"%d" % number)
        await expect(drive, accept(ballot, live(ballot), row), Accepted)


async def test_a_drive_with_all_its_commits_stays_in_service(tmp_path):
    bench = LocalBench(tmp_path)
    async with bench.open() as drive:
        await write(bench, drive, 3)
        watermark = drive.watermark
        assert watermark.durable >= 3
        bench.crash()
    async with bench.open() as drive:
        assert drive.watermark.incarnation != watermark.incarnation
        drive.check_rollback(watermark)
        await write(bench, drive, 3, incarnation=2)
        drive.check_rollback(drive.watermark)
        drive.check_rollback(CommitWatermark(watermark.incarnation, 0))
        assert drive.state is DriveState.ACTIVE


async def test_a_drive_that_lost_commits_leaves_service(tmp_path):
    bench = LocalBench(tmp_path)
    async with bench.open() as drive:
        await write(bench, drive, 2)
        bench.crash()  # a copy of what is there now is opened next
        await write(bench, drive, 5)
        watermark = drive.watermark
    async with bench.open() as drive:
        await write(bench, drive, 20, incarnation=2)  # with more commits than there were, too
        drive.check_rollback(watermark)
        with trio.fail_after(60):
            await drive.health.out_of_service.wait()
        assert drive.state is DriveState.FAULTY
        assert "were lost" in drive.reason
        assert await ask(drive, query()) == Failed(drive.reason)
        reason = drive.reason
    async with bench.open() as drive:  # the witness may be gone
        assert (drive.state, drive.reason) == (DriveState.FAULTY, reason)


@pytest.mark.parametrize("was_rolled_back", [False, True])
async def test_a_forced_recovery_accepts_only_the_rollbacks_known_at_that_time(
    tmp_path, was_rolled_back
):
    """A drive that was rebuilding refills, too. If it forgets commits afterwards, that must still be noticed."""
    bench, layout = LocalBench(tmp_path), make_layout(1, 6, 4, 2)
    async with bench.open() as drive:
        first, *others = layout.partitions[0].positions
        own = replace(
            first, drive=drive.drive_id, voting=was_rolled_back, data_complete=was_rolled_back
        )
        layout = replace(
            layout, partitions=(replace(layout.partitions[0], positions=(own, *others)),)
        )
        survivors = Survivors(
            nodes=frozenset(layout.members),
            drives=frozenset({own.drive, others[0].drive}),
            rolled_back=frozenset({own.drive} if was_rolled_back else ()),
        )
        forced = plan_recovery(layout, survivors, bench.started_ms, bench.started_ms).layout
        await drive.layout.keep(forced.epoch, encode_layout(forced))
        remembered = CommitWatermark(drive.watermark.incarnation, drive.watermark.durable + 100)
    async with bench.open() as drive:
        drive.check_rollback(remembered)
        assert bool(drive.directory.rollback) is not was_rolled_back


@between_two_nodes()
async def test_a_peer_remembers_what_every_drive_has_committed(pair):
    forgetful, sound = pair.bare

    async def restart(**changes):
        """Restarts the process before its peers notice."""
        for name, index in changes.items():
            {"forgetful": forgetful, "sound": sound}[name].disk.index = index
        for drive in pair.bare:
            drive.crash()
        pair.node.monitor.stay_alert()  # as when its connection ends
        await trio.sleep(2)

    early = copy.deepcopy(forgetful.disk.index)
    for drive in pair.drives:
        for number in range(1, 4):
            assert isinstance(await call(drive, put(number)), Accepted)
    await trio.sleep(2)
    await restart()
    assert [drive.state for drive in pair.drives] == [DriveState.ACTIVE] * 2
    await restart(forgetful=early)
    assert [drive.state for drive in pair.drives] == [DriveState.FAULTY, DriveState.ACTIVE]
    assert "were lost" in forgetful.reason


@between_two_nodes()
async def test_a_rollback_is_detected_after_every_restart(pair):
    early = copy.deepcopy(pair.bare[0].disk.index)
    for number in range(1, 4):
        assert isinstance(await call(pair.drives[0], put(number)), Accepted)
    await trio.sleep(2)
    for incarnation in range(2, 5):
        again = MemoryDrive(pair.bare[0].drive_id, pair.there, pair.nursery)
        again.disk.index = copy.deepcopy(early)
        for _ in range(incarnation):
            again.crash()
        pair.bare[0] = again
        pair.node.monitor.stay_alert()  # as when its connection ends
        await trio.sleep(2)
        assert again.state is DriveState.FAULTY


def test_a_cluster_continues_without_a_rolled_back_drive():
    async def main(rng, trace):
        async with quiet_world(rng, trace, delay=0.001, commit=0.001) as (world, bucket):
            drive = world.drives[0]
            early = copy.deepcopy(drive.disk.index)
            store = world.processes[NODES[1]].store
            for number in range(5):
                await store.put(bucket, b"%d" % number, put_request((number, 1), rng))
            await trio.sleep(2)
            node = world.node_of(drive)
            drive.disk.index = early
            world.processes[node].die()
            world.start(node)
            await trio.sleep(5)
            states = [drive.state for drive in world.drives]
            assert states == [DriveState.FAULTY] + [DriveState.ACTIVE] * 5
            for number in range(5):
                await store.get(bucket, b"%d" % number)
            await store.put(bucket, b"later", put_request((9, 1), rng))

    simulate(main, seed=1)
