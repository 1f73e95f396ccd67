"""Tests whether a starting node formats, opens or ignores each directory."""

import contextlib
import errno
import os
import shutil

import pytest
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import NodeId
from cluster.drive_lifecycle.start_plan import find_drive, format_drives, mark_formed
from cluster.drives.drive import DriveState
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.format import (
    COPIES,
    DirectoryContent,
    inspect_directory,
    write_format,
)
from tests.support.drives.directories import FILES, form, plan_for


def states(plan):
    return [slot.state.value for slot in plan.slots]


def test_six_empty_directories_become_one_set(formed, ids):
    plan = plan_for(formed, ids)
    assert plan.code == "4+2"
    assert states(plan) == ["active"] * 6
    assert not plan.forming
    assert [slot.member.position for slot in plan.slots] == list(range(6))


def test_a_directory_that_is_gone_or_emptied_is_missing_and_untouched(formed, ids, tmp_path):
    formed[1].rename(tmp_path / "away")
    for path in sorted(formed[2].rglob("*"), reverse=True):
        path.rmdir() if path.is_dir() else path.unlink()
    plan = plan_for(formed, ids)
    format_drives(plan, FILES)
    assert states(plan) == ["active", "missing", "missing", "active", "active", "active"]
    assert not formed[1].exists()
    assert not any(formed[2].iterdir())


def test_a_directory_with_foreign_content_is_never_formatted(tmp_path, ids):
    (tmp_path / "a").mkdir()
    (tmp_path / "a" / "letter").touch()
    with pytest.raises(ConfigError, match="only formats empty directories"):
        plan_for([tmp_path / "a"], ids)


def test_lost_and_found_is_not_foreign(tmp_path, ids):
    (tmp_path / "a" / "lost+found").mkdir(parents=True)
    assert states(plan_for([tmp_path / "a"], ids)) == ["active"]


def test_drives_that_swapped_paths_are_recognised(formed, ids):
    formed[0].rename(formed[0].with_name("x"))
    formed[1].rename(formed[0])
    formed[0].with_name("x").rename(formed[1])
    plan = plan_for(formed, ids)
    assert states(plan) == ["active"] * 6
    assert plan.slots[0].path == formed[1]


def test_a_copy_is_ignored_and_the_drive_at_the_original_path_serves(formed, ids):
    shutil.rmtree(formed[0])
    shutil.copytree(formed[1], formed[0])
    plan = plan_for(formed, ids)
    assert states(plan) == ["wrong"] + ["active"] * 5
    assert plan.slots[0].path == formed[0]
    assert "copy" in plan.slots[0].reason


def test_the_copy_is_identified_from_the_last_known_paths(formed, ids, tmp_path):
    moved = [path.rename(tmp_path / f"new{n}") for n, path in enumerate(formed)]
    last = {inspect_directory(path).format.drive: path for path in moved}
    shutil.rmtree(moved[0])
    shutil.copytree(moved[1], moved[0])
    plan = plan_for(moved, ids)
    assert states(plan)[:2] == ["missing", "wrong"]
    assert "remove the copy" in plan.slots[1].reason
    assert states(plan_for(moved, ids, last_paths=last)) == ["wrong"] + ["active"] * 5


def test_a_drive_that_disappears_is_not_replaced_by_its_copy(formed, ids, tmp_path):
    """The running node searches for the drive, and must not write to the copy."""
    shutil.rmtree(formed[0])
    shutil.copytree(formed[1], formed[0])
    plan = plan_for(formed, ids)
    formed[1].rename(tmp_path / "away")
    assert find_drive(plan.slots[1], plan).state is DriveState.MISSING
    (tmp_path / "away").rename(formed[1])
    assert find_drive(plan.slots[1], plan) == plan.slots[1]


def test_directories_of_another_cluster_or_node_are_left_out(formed, ids, tmp_path):
    others = [tmp_path / "other1", tmp_path / "other2"]
    form(others, ids)
    node = replace(inspect_directory(formed[5]).format, node=NodeId(7))
    write_format(formed[5], node, FILES)
    plan = plan_for([others[0], *formed[1:]], ids)
    assert states(plan) == ["wrong", "active", "active", "active", "active", "wrong"]
    assert [slot.path for slot in plan.slots] == [others[0], *formed[1:]]
    assert "another cluster" in plan.slots[0].reason
    assert "another node" in plan.slots[5].reason


def test_drives_of_several_nodes_of_one_cluster_are_reported_as_such(formed, ids):
    own = inspect_directory(formed[0]).format
    for path in formed[3:]:
        write_format(path, replace(inspect_directory(path).format, node=own.node ^ 1), FILES)
    with pytest.raises(ConfigError, match=r"several nodes of one cluster.*its own drives"):
        plan_for(formed, ids)
    with pytest.raises(ConfigError, match=f"belongs to node {own.node}, and these drives do not"):
        plan_for(formed[3:], ids, owner=(own.cluster, own.node))


def test_the_cluster_of_a_node_is_determined_by_majority_or_by_stored_state(formed, ids, tmp_path):
    others = [tmp_path / f"other{n}" for n in range(3)]
    plan = form(others, ids)
    half = [*formed[:3], *others]
    with pytest.raises(ConfigError, match="different clusters"):
        plan_for(half, ids)
    mine = (plan.cluster, plan.node)
    assert plan_for(half, ids, owner=mine).cluster == plan.cluster
    assert plan_for([*formed, others[0]], ids, owner=mine).cluster == plan.cluster
    with pytest.raises(ConfigError, match="--state"):
        plan_for(formed, ids, owner=mine)


def test_surplus_directories_are_ignored(formed, ids, tmp_path):
    (tmp_path / "letters").mkdir()
    (tmp_path / "letters" / "dear").touch()
    shutil.copytree(formed[2], tmp_path / "copy")
    plan = plan_for([tmp_path / "copy", *formed, tmp_path / "letters"], ids)
    assert states(plan) == ["active"] * 6
    assert [found.path for found in plan.left_out] == [tmp_path / "copy", tmp_path / "letters"]
    (tmp_path / "empty").mkdir()
    (left,) = plan_for([*formed, tmp_path / "empty"], ids).left_out
    assert "add it with `storectl drive add`" in left.detail


def test_an_empty_directory_among_drives_that_were_all_moved_is_a_missing_drive(
    formed, ids, tmp_path
):
    moved = [path.rename(tmp_path / f"new{n}") for n, path in enumerate(formed)]
    shutil.rmtree(moved[3])
    plan = plan_for(moved, ids)
    assert states(plan) == ["active"] * 3 + ["missing"] + ["active"] * 2
    assert plan.slots[3].path == moved[3]


def test_an_unlisted_drive_is_not_adopted(formed, ids):
    plan = plan_for(formed[:5], ids)
    assert states(plan) == ["active"] * 5 + ["missing"]
    assert "was not named" in plan.slots[5].reason
    assert find_drive(plan.slots[5], plan) == plan.slots[5]


def test_an_unreadable_directory_does_not_stop_the_others_from_serving(formed, ids):
    shutil.rmtree(formed[4])
    formed[4].symlink_to(formed[4])
    plan = plan_for(formed, ids)
    assert states(plan) == ["active"] * 4 + ["wrong", "active"]
    assert os.strerror(errno.ELOOP) in plan.slots[4].reason


def test_a_first_start_syncs_the_directories_in_which_it_creates_others(tmp_path, ids):
    synced = set()

    class Recording(FileOps):
        def sync_directory(self, path):
            synced.add(path)

    format_drives(plan_for([tmp_path / "new" / "drive"], ids), Recording())
    assert synced >= {tmp_path, tmp_path / "new"}
    assert tmp_path.parent not in synced


def test_a_first_start_that_was_interrupted_at_any_step_is_completed(tmp_path, ids):
    class Cut(FileOps):
        def __init__(self, after):
            self.left = after

        def sync_directory(self, path):
            self.left -= 1
            if self.left < 0:
                raise KeyboardInterrupt
            super().sync_directory(path)

    for after in range(0, 40, 3):
        paths = [tmp_path / f"{after}-{n}" for n in range(6)]
        plan = plan_for(paths, ids)
        with contextlib.suppress(KeyboardInterrupt):
            format_drives(plan, Cut(after))
            mark_formed(plan, Cut(after))
        again = plan_for(paths, ids)
        format_drives(again, FILES)
        mark_formed(again, FILES)
        assert states(plan_for(paths, ids)) == ["active"] * 6
        assert all((path / "shards" / "ff").is_dir() for path in paths)


def test_without_a_good_copy_the_directory_is_damaged_and_left_alone(formed, ids):
    for name in COPIES:
        (formed[0] / name).write_bytes(b"junk")
    assert inspect_directory(formed[0]).content is DirectoryContent.DAMAGED
    assert states(plan_for(formed, ids))[0] == "wrong"
