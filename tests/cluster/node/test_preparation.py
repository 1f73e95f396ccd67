"""Tests which drives a starting node opens, and when it forms a new store."""

import random
import shutil

import pytest
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.drive_lifecycle.drive_list import check_new_directory, format_added_drive
from cluster.drive_lifecycle.readmission import readmit_stopped
from cluster.drive_lifecycle.start_plan import mark_formed
from cluster.drives.drive import DriveState
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.node.preparation import prepare_drives, write_node_record
from cluster.state.config import Config, expand_drives
from cluster.state.directory import NODE_FILE, StateDirectory
from tests.support.objects.local_store import ThreadRuntime


class Machine:
    """Two drive directories and a state directory. `start` runs a node's startup up to the point of serving."""

    def __init__(self, root):
        self.root, self.files = root, FileOps()
        self.config = Config(drives=(f"{root}/d{{1...2}}",))
        self.use_state("state")

    def use_state(self, name):
        self.state = StateDirectory(self.root / name)
        self.state.path.mkdir(exist_ok=True)

    def start(self, *, bootstrap=0, cut=False):
        paths, runtime = expand_drives(self.config.drives), ThreadRuntime()
        plan = prepare_drives(self.config, paths, self.state, bootstrap, runtime, self.files)
        if not cut:
            if not self.state.has_key:
                self.state.write_key(random.randbytes(32))
            write_node_record(plan, self.state, bootstrap)
            mark_formed(plan, self.files)
        return plan

    def unmount(self):
        for path in expand_drives(self.config.drives):
            shutil.rmtree(path)

    def refused(self, **how):
        with pytest.raises(ConfigError) as error:
            self.start(**how)
        return str(error.value)


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


def test_a_new_state_directory_and_empty_drives_become_a_store_once(machine):
    plan = machine.start()
    assert plan.is_new
    assert machine.start().cluster == plan.cluster
    machine.unmount()
    text = machine.refused()
    assert str(machine.root / "d1") in text
    assert "storectl node start --bootstrap 1" in text
    assert not (machine.root / "d1").exists()


def test_a_master_key_alone_shows_that_a_store_existed(machine):
    machine.start()
    (machine.state.path / NODE_FILE).unlink()
    machine.unmount()
    assert "belongs to a store" in machine.refused()


def test_a_start_with_other_drive_paths_is_refused_and_names_the_previous_ones(machine):
    machine.start()
    machine.config = Config(drives=(f"{machine.root}/e{{1...2}}",))
    assert f"its drives were at {machine.root}/d1, {machine.root}/d2" in machine.refused()


def test_bootstrapping_a_new_store_archives_the_state_directory_of_the_former_one(machine):
    old, key = machine.start(), machine.state.read_key()
    for path in expand_drives(machine.config.drives):
        path.rename(machine.root / f"{path.name}-old")
    new = machine.start(bootstrap=1)
    assert new.cluster != old.cluster
    assert machine.state.read_key() != key
    machine.use_state("state/former")
    machine.config = Config(drives=(f"{machine.root}/d{{1...2}}-old",))
    assert machine.state.read_key() == key
    assert machine.start().cluster == old.cluster


def test_bootstrap_may_stay_on_the_command_line(machine):
    plan = machine.start(bootstrap=1)
    assert machine.start(bootstrap=1).cluster == plan.cluster
    machine.unmount()
    assert "will not replace it" in machine.refused(bootstrap=1)
    machine.use_state("state2")
    assert machine.start(bootstrap=1).cluster != plan.cluster


def test_bootstrap_does_not_form_a_store_over_another(machine):
    machine.start()
    assert "start without --bootstrap" in machine.refused(bootstrap=1)
    machine.use_state("state2")
    assert "start without --bootstrap" in machine.refused(bootstrap=1)


def test_an_interrupted_first_start_is_finished_whatever_the_arguments_of_the_next(machine):
    cut = machine.start(bootstrap=1, cut=True)
    assert machine.start(bootstrap=1, cut=True).cluster == cut.cluster
    assert machine.start().cluster == cut.cluster


def test_a_lost_state_directory_is_recreated_from_the_drives(machine):
    plan = machine.start()
    machine.use_state("state2")
    machine.start()
    assert machine.state.read_record().cluster == plan.cluster


def test_a_state_directory_of_another_cluster_is_refused(machine):
    machine.start()
    machine.config = Config(drives=(f"{machine.root}/e{{1...2}}",))
    machine.use_state("state2")
    machine.start()
    machine.use_state("state")
    assert "pass the state directory of these drives with --state" in machine.refused()


def test_no_store_is_formed_if_the_node_record_is_unreadable(machine):
    (machine.state.path / NODE_FILE).write_text("{}")
    assert NODE_FILE in machine.refused()
    assert not (machine.root / "d1").exists()


def test_the_path_of_an_absent_drive_is_remembered(machine):
    machine.start()
    (machine.root / "d2").rename(machine.root / "away")
    places = set(machine.state.read_record().drives.values())
    machine.start()
    assert set(machine.state.read_record().drives.values()) == places


@pytest.fixture
def original(tmp_path):
    """A node to which a command has added the drive `added`, which is outside its directory."""
    added = tmp_path / "added"
    for path in added, tmp_path / "original":
        path.mkdir()
    machine = Machine(tmp_path / "original")
    plan = machine.start()
    write_node_record(plan, machine.state, adding=added)
    drive = DriveId(random.randbytes(16))
    plan = format_added_drive(plan, added, drive, plan.directories, machine.files)
    write_node_record(plan, machine.state)
    return machine


def copy_of(machine):
    return Machine(shutil.copytree(machine.root, machine.root.with_name("copy")))


def opened_by(machine):
    slots, top = machine.start().slots, machine.root.parent
    return [str(slot.path.relative_to(top)) for slot in slots if slot.state is DriveState.ACTIVE]


@pytest.fixture(params=["1.0", "1.1"])
def _either_release(request, original):
    if request.param == "1.0":
        original.state.write_record(replace(original.state.read_record(), directory=None))


@pytest.mark.usefixtures("_either_release")
def test_a_copy_never_opens_a_drive_that_was_added_to_the_original(original):
    copy = copy_of(original)
    for _ in range(2):
        assert opened_by(copy) == ["copy/d1", "copy/d2"]
    assert opened_by(original) == ["original/d1", "original/d2", "added"]


def test_a_copy_opens_its_own_copy_of_an_added_drive(original, tmp_path):
    copy = copy_of(original)
    shutil.copytree(tmp_path / "added", copy.root / "d3")
    copy.config = Config(drives=(f"{copy.root}/d{{1...3}}",))
    assert opened_by(copy) == ["copy/d1", "copy/d2", "copy/d3"]


def test_a_copy_does_not_reformat_a_damaged_drive_of_the_original(original, tmp_path):
    plan = copy_of(original).start()
    added, drive = tmp_path / "added", plan.slots[-1].member.drive
    with pytest.raises(ConfigError, match="was not named"):
        check_new_directory(plan, added, damaged={drive})
    assert check_new_directory(original.start(), added, damaged={drive}) == drive


@pytest.mark.usefixtures("_either_release")
def test_a_copy_whose_drives_are_not_mounted_does_not_start(original):
    copy = copy_of(original)
    copy.unmount()
    assert "no drives found" in copy.refused()


async def test_the_state_directory_of_a_copy_readmits_no_drive_of_the_original(original):
    copy, drives = copy_of(original), [one.hex() for one in original.state.read_record().drives]
    with pytest.raises(ConfigError, match="is a copy"):
        await readmit_stopped(copy.state, drives, print)
    copy.start()
    verified = [one.path for one in await readmit_stopped(copy.state, drives, print)]
    assert verified == [f"{copy.root}/d1", f"{copy.root}/d2"]


@pytest.mark.parametrize("has_successor", [False, True])
def test_a_node_that_was_moved_keeps_its_added_drive(original, has_successor):
    moved = copy_of(original)
    shutil.rmtree(original.root)
    if has_successor:
        original.root.mkdir()
        Machine(original.root).start()
    for _ in range(2):
        assert opened_by(moved) == ["copy/d1", "copy/d2", "added"]


@pytest.mark.usefixtures("_either_release")
def test_a_node_keeps_its_added_drive_if_a_link_has_taken_its_place(original, tmp_path):
    moved = Machine(original.root.rename(tmp_path / "moved"))
    original.root.symlink_to(moved.root)
    for _ in range(2):
        assert opened_by(moved) == ["moved/d1", "moved/d2", "added"]


def test_a_node_keeps_its_added_drive_if_only_its_state_moves(original):
    original.state = copy_of(original).state
    for _ in range(2):
        assert "added" in opened_by(original)


@pytest.mark.parametrize("remedy", ["unmount the old drives", "name the added drive"])
def test_copied_drives_join_an_added_drive_only_if_they_replace_their_originals(original, remedy):
    copy = copy_of(original)
    copy.state = original.state
    assert "--state" in copy.refused()
    if remedy == "unmount the old drives":
        original.unmount()
    else:
        copy.config = Config(drives=(*copy.config.drives, str(copy.root.with_name("added"))))
    for _ in range(2):
        assert opened_by(copy) == ["copy/d1", "copy/d2", "added"]
