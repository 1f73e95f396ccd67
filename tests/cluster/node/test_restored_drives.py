"""Real nodes in one process: the drives of a mirror reveal that one of them was restored with the state directory."""

import fcntl
import json
import os
import shutil
from random import Random

import pytest
import trio

from cluster.admin.forced_recovery import force_recovery, prepare_recovery
from cluster.admin.replacement import plan_replacement, start_replacement
from cluster.base.errors import ConfigError, NotFoundError
from cluster.drive_lifecycle.spare_record import SpareRecord
from cluster.drives.drive import DriveState
from cluster.node.startup import open_node
from cluster.standing.drive_notes import read_standing
from cluster.standing.rule import NO_TESTIMONY
from cluster.state.config import Config
from cluster.state.directory import CLOCK_JUMP_FILE, STANDING_FILE, NodeRecord, StateDirectory
from cluster.state.mirror import MIRROR
from tests.support.node.shifted_clock import ShiftedRuntime
from tests.support.sim.content import put_request
from tests.support.waiting import until

ACTIVE, FAULTY, MISSING = DriveState.ACTIVE, DriveState.FAULTY, DriveState.MISSING


def start(root, disks=(1, 2), environment=None):
    config = Config(
        drives=tuple(f"{root}/disk{number}/drive" for number in disks),
        state=f"{root}/disk1/state",
        min_free_mib=0,
        min_free_ratio=0,
    )
    return open_node(config, ShiftedRuntime(), environment or {})


async def wait_for_states(node, *states):
    await until(lambda: tuple(drive.state for drive in node.drives) == states)


async def is_key_visible(node):
    try:
        await node.store.get(await node.store.get_bucket("bucket"), b"key")
    except NotFoundError:
        return False
    return True


@pytest.fixture
async def restored(tmp_path):
    """A stopped mirror whose first disk lacks the document "later", and the deletion of a key."""
    async with start(tmp_path) as node:
        bucket = await node.store.create_bucket("bucket", "root", b"")
        await node.store.put(bucket, b"key", put_request((1, 100), Random(1)))
    shutil.copytree(tmp_path / "disk1", tmp_path / "backup")
    async with start(tmp_path) as node:
        await node.registers.write_document(b"later", b"content")
        await node.store.delete(bucket, b"key")
    shutil.rmtree(tmp_path / "disk1")
    (tmp_path / "backup").rename(tmp_path / "disk1")
    return tmp_path


async def test_the_current_disk_is_served_and_a_recovery_takes_nothing_from_the_other(restored):
    async with start(restored) as node:
        outdated = node.drives[0]
        await wait_for_states(node, FAULTY, ACTIVE)
        assert (await node.registers.read_document(b"later"))[0] == b"content"
        await until(lambda: node.drives[0].layout is not None)  # it is in quarantine
        planned, _ = await prepare_recovery(node.core)
        await force_recovery(node.core, planned)
        assert node.layout.given_up == {outdated.drive_id}
        await start_replacement(node, await plan_replacement(node, outdated.drive_id.hex()))
        await wait_for_states(node, ACTIVE, ACTIVE)
    async with start(restored) as node:
        await wait_for_states(node, ACTIVE, ACTIVE)


@pytest.mark.long
async def test_a_disk_that_is_mounted_late_reveals_a_copy_that_has_caught_up_in_numbers(restored):
    (restored / "disk2").rename(restored / "away")
    for _ in range(12):  # each start makes some commits
        async with start(restored):
            pass
    async with start(restored) as node:
        await wait_for_states(node, ACTIVE, MISSING)
        assert await is_key_visible(node)  # the node cannot know better yet, and caches that
        (restored / "away").rename(restored / "disk2")
        await wait_for_states(node, FAULTY, ACTIVE)
        assert "other commits since" in node.drives[0].reason
        assert not await is_key_visible(node)


async def test_a_disk_that_a_forced_recovery_has_given_up_is_no_witness(restored):
    (restored / "disk2").rename(restored / "away")
    async with start(restored) as node:
        given_up = node.drives[1].drive_id
        await force_recovery(node.core, (await prepare_recovery(node.core))[0])
    (restored / "away").rename(restored / "disk2")
    async with start(restored) as node:
        assert node.drives[0].state is ACTIVE
        await start_replacement(node, await plan_replacement(node, given_up.hex()))
        await wait_for_states(node, ACTIVE, ACTIVE)


async def test_the_time_of_a_forced_recovery_survives_a_crash_without_the_drives(restored):
    (restored / "disk2").rename(restored / "away")
    async with start(restored) as node:
        planned, _ = await prepare_recovery(node.core)
        await force_recovery(node.core, planned)
        stored = json.loads((restored / "disk1/state" / CLOCK_JUMP_FILE).read_text())
        assert stored["sample"]["hybrid_ms"] >= planned.layout.epoch


async def test_a_stalled_state_directory_does_not_hold_up_a_forced_recovery(restored):
    (restored / "disk2").rename(restored / "away")
    async with start(restored) as node:
        planned, _ = await prepare_recovery(node.core)
        mirror = os.open(restored / "disk1/state" / MIRROR, os.O_RDONLY)
        async with trio.open_nursery() as nursery:
            try:
                # Every write to a mirrored file waits for this lock.
                await trio.to_thread.run_sync(fcntl.flock, mirror, fcntl.LOCK_EX)
                nursery.start_soon(force_recovery, node.core, planned)
                await until(lambda: node.layout.recovery is not None)
            finally:
                os.close(mirror)


async def test_a_damaged_note_condemns_no_drive(tmp_path):
    async with start(tmp_path):
        pass
    note = tmp_path / "disk2/drive" / STANDING_FILE
    note.write_bytes(note.read_bytes()[:-1] + b"\x7f")  # a commit that was never made
    async with start(tmp_path) as node:
        assert [drive.state for drive in node.drives] == [ACTIVE, ACTIVE]


async def test_no_note_is_written_to_a_mount_point_whose_disk_has_gone(tmp_path):
    async with start(tmp_path) as node:
        second = tmp_path / "disk2/drive"
        await node.registers.write_document(b"later", b"content")
        second.rename(tmp_path / "away")
        second.mkdir()
        await node.slots.store_watermarks()
        assert not list(second.iterdir())


async def test_the_spare_record_names_a_drive_that_was_added_after_the_backup(tmp_path):
    first, added = tmp_path / "disk1/drive", tmp_path / "disk2/drive"
    async with start(tmp_path) as node:
        identity = {"cluster": node.plan.cluster, "node": node.plan.node, "bootstrapped": False}
    spare = SpareRecord(tmp_path / "spare", [first])
    spare.keep(
        NodeRecord(**identity, drives={}, added=(added, tmp_path / "gone")),
        NO_TESTIMONY,
        is_needed=True,
    )
    state = StateDirectory(tmp_path / "disk1/state")
    spare.restore_added_drives(state)
    assert added in state.read_record().added


async def test_the_spare_record_tells_a_disk_with_its_own_state_that_it_was_given_up(tmp_path):
    environment = {"XDG_STATE_HOME": str(tmp_path / "home")}
    first = tmp_path / "disk1"
    async with start(tmp_path, environment=environment) as node:
        spare = SpareRecord.locate([first / "drive"], environment)
        spare.keep(node.keyring.directory.read_record(), NO_TESTIMONY, is_needed=True)
    first.rename(tmp_path / "unmounted")
    shutil.copytree(tmp_path / "unmounted/state", first / "state")
    async with start(tmp_path, environment=environment) as node:
        planned, _ = await prepare_recovery(node.core)
        await force_recovery(node.core, planned)
        await until(lambda: spare.read_fates().fates)
    shutil.rmtree(first)
    (tmp_path / "unmounted").rename(first)
    shutil.rmtree(tmp_path / "disk2")
    async with start(tmp_path, environment=environment) as node:
        await wait_for_states(node, FAULTY, MISSING)


def swap(one, other):
    one.rename(one.with_name("swapped"))
    other.rename(one)
    one.with_name("swapped").rename(other)


@pytest.mark.long
@pytest.mark.parametrize("is_restarted", [True, False])
async def test_the_real_disk_serves_again_after_its_old_copy(tmp_path, is_restarted):
    async with start(tmp_path):
        pass
    shutil.copytree(tmp_path / "disk2", tmp_path / "copy")
    async with start(tmp_path) as node:
        await node.registers.write_document(b"later", b"content")
    swap(tmp_path / "disk2", tmp_path / "copy")
    async with start(tmp_path) as node:
        await wait_for_states(node, ACTIVE, FAULTY)
        if not is_restarted:
            swap(tmp_path / "disk2", tmp_path / "copy")
            await wait_for_states(node, ACTIVE, ACTIVE)
    if is_restarted:
        swap(tmp_path / "disk2", tmp_path / "copy")
    async with start(tmp_path) as node:
        assert [drive.state for drive in node.drives] == [ACTIVE, ACTIVE]


@pytest.mark.parametrize("witness", ["the state directory", "the disk"])
async def test_a_drive_that_has_left_does_not_return_alone(tmp_path, witness):
    disks = (2, 3, 4)
    async with start(tmp_path, disks) as node:
        shutil.copytree(
            tmp_path / "disk1", tmp_path / "old-state", ignore=shutil.ignore_patterns("*.sock")
        )
        await node.node_drives.remove(node.drives[2].drive_id)
    for number in 2, 3:
        shutil.rmtree(tmp_path / f"disk{number}")
    if witness == "the disk":
        swap(tmp_path / "disk1", tmp_path / "old-state")
    else:
        (tmp_path / "disk4/drive" / STANDING_FILE).unlink()
    async with start(tmp_path, disks) as node:
        assert node.drives[2].state is FAULTY
        assert "retired or replaced" in node.drives[2].reason


async def test_two_disks_that_have_given_each_other_up_stop_and_ask(tmp_path):
    async with start(tmp_path, (2, 3)):
        pass
    shutil.copytree(tmp_path / "disk1", tmp_path / "other-state")
    for absent in tmp_path / "disk2", tmp_path / "disk3":
        absent.rename(tmp_path / "away")
        async with start(tmp_path, (2, 3)) as node:
            await force_recovery(node.core, (await prepare_recovery(node.core))[0])
        (tmp_path / "away").rename(absent)
        swap(tmp_path / "disk1", tmp_path / "other-state")
    with pytest.RaisesGroup(
        pytest.RaisesExc(ConfigError, match="without the other"), flatten_subgroups=True
    ):
        async with start(tmp_path, (2, 3)):
            pass
    (tmp_path / "disk2").rename(tmp_path / "away")
    async with start(tmp_path, (2, 3)) as node:
        assert node.drives[1].state is ACTIVE
        await node.registers.write_document(b"later", b"content")


async def test_a_copy_that_has_only_served_reads_does_not_condemn_the_real_disk(tmp_path):
    async with start(tmp_path, (2, 3)):
        pass
    shutil.copytree(tmp_path / "disk2", tmp_path / "copy")
    async with start(tmp_path, (2, 3)) as node:
        await node.registers.write_document(b"later", b"content")
    (tmp_path / "disk1/state" / STANDING_FILE).unlink()
    swap(tmp_path / "disk2", tmp_path / "copy")
    (tmp_path / "disk3").rename(tmp_path / "away")
    async with start(tmp_path, (2, 3)) as node:
        node.is_confirmed = True
        await until(lambda: node.waits is None)
    swap(tmp_path / "disk2", tmp_path / "copy")
    (tmp_path / "away").rename(tmp_path / "disk3")
    async with start(tmp_path, (2, 3)) as node:
        assert [drive.state for drive in node.drives] == [ACTIVE, ACTIVE]


async def test_a_disk_that_was_given_up_and_mounted_again_reveals_an_old_copy(tmp_path):
    async with start(tmp_path):
        pass
    shutil.copytree(tmp_path / "disk1", tmp_path / "copy")
    (tmp_path / "disk2").rename(tmp_path / "away")
    async with start(tmp_path) as node:
        await force_recovery(node.core, (await prepare_recovery(node.core))[0])
    (tmp_path / "away").rename(tmp_path / "disk2")
    async with start(tmp_path) as node:
        survivor = node.drives[0].drive_id
        last = node.slots.witnesses.acknowledged(survivor)
        await until(
            lambda: (
                read_standing(tmp_path / "disk2/drive").watermarks.get(survivor, (0, 0))[1] >= last
            )
        )
    swap(tmp_path / "disk1", tmp_path / "copy")
    async with start(tmp_path) as node:
        assert [drive.state for drive in node.drives] == [FAULTY, FAULTY]
