"""A state directory moves completely, and at most one of its locations can start a node."""

import os
import re
import shutil

import pytest

from cluster.base.errors import ConfigError
from cluster.drive_lifecycle.recorded_paths import is_beside_original
from cluster.drive_lifecycle.spare_record import SpareRecord
from cluster.node.preparation import open_state_directory
from cluster.state.directory import NodeRecord, StateDirectory
from cluster.state.relocation import move_state
from tests.support.checkout import ROOT

KEY = bytes(range(32))


def make_state(root):
    state = open_state_directory(root / "state")
    drives = {b"d" * 16: root / "drive"}
    state.write_record(
        NodeRecord(
            cluster=b"c" * 16, node=1, drives=drives, bootstrapped=False, directory=state.locate()
        )
    )
    state.write_key(KEY)
    return state


def test_all_documented_files_move_and_those_of_the_operator_stay(tmp_path):
    old, new = make_state(tmp_path).path, tmp_path / "new"
    table = (ROOT / "docs/formats/state-directory.md").read_text().split("\n## ")[0]
    names = set(re.findall(r"`(.+?)`", " ".join(re.findall(r"(?m)^\|(.*?)\|", table))))
    names -= {"admin.sock", "endpoint.json", "fork.json", "import/", "moved-to", "moving-from"}
    names = {name.removesuffix("/") for name in names}
    make_state(old / "former")
    for name in *names, "storectl.toml":
        (old / name).touch()
    move_state(old, new)
    assert {path.name for path in new.iterdir()} == names
    assert {path.name for path in old.iterdir()} == {"moved-to", "storectl.toml"}
    assert StateDirectory(new / "former/state").read_key() == KEY
    with pytest.raises(ConfigError, match=f"--state {new}"):
        open_state_directory(old)
    move_state(new, old)
    assert open_state_directory(old).read_key() == KEY


def test_a_move_that_is_interrupted_before_its_commit_leaves_the_old_directory_in_force(tmp_path):
    old, new = make_state(tmp_path).path, tmp_path / "new"
    (old / "moved-to.new").mkdir()
    with pytest.raises(IsADirectoryError):
        move_state(old, new)
    with pytest.raises(ConfigError, match="interrupted"):
        open_state_directory(new)
    open_state_directory(old).write_key(KEY[::-1])
    (old / "moved-to.new").rmdir()
    move_state(old, new)
    assert open_state_directory(new).read_key() == KEY[::-1]


def test_a_move_that_is_interrupted_after_its_commit_must_be_finished(tmp_path):
    old, new = make_state(tmp_path).path, tmp_path / "new"
    move_state(old, new)
    (new / "moving-from").write_text(f"{old}\n")
    StateDirectory(old).write_key(KEY)
    for path in old, new:
        with pytest.raises(ConfigError, match="interrupted"):
            open_state_directory(path)
    with pytest.raises(ConfigError, match="interrupted"):
        move_state(old, tmp_path / "third")
    move_state(old, new)
    assert open_state_directory(new).read_key() == KEY
    assert not StateDirectory(old).has_key


@pytest.mark.parametrize("name", ["state", "state/inner", "drive/inner", "other/state"])
def test_an_unsuitable_target_is_refused(tmp_path, name):
    old = make_state(tmp_path).path
    make_state(tmp_path / "other")
    with pytest.raises(ConfigError, match="choose"):
        move_state(old, tmp_path / name)
    assert open_state_directory(old).read_key() == KEY


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_a_move_by_root_preserves_file_ownership(tmp_path):
    old, new = make_state(tmp_path).path, tmp_path / "new"
    for path in old.iterdir():
        os.chown(path, 1234, 1234)
    move_state(old, new)
    assert {path.stat().st_uid for path in (new, *new.iterdir())} == {1234}


def test_a_moved_copy_is_still_a_copy_and_a_moved_original_is_not(tmp_path):
    shutil.copytree(make_state(tmp_path).path, tmp_path / "copy")
    for name, is_copy in ("copy", True), ("state", False):
        moved = StateDirectory(tmp_path / f"moved-{name}")
        move_state(tmp_path / name, moved.path)
        assert is_beside_original(moved.read_record(), moved) == is_copy


def test_a_copy_of_a_node_neither_finds_nor_changes_the_spare_record_of_the_original(tmp_path):
    home = {"XDG_STATE_HOME": str(tmp_path / "home")}
    original, copy = (SpareRecord.locate([tmp_path / name / "drive"], home) for name in "ab")
    record = make_state(tmp_path / "a").read_record()
    original.keep(record, (), is_needed=True)
    assert copy.recall(tmp_path / "b/state", may_join=False) is None
    copy.keep(make_state(tmp_path / "b").read_record(), (), is_needed=True)
    assert StateDirectory(original.path).read_record() == record
