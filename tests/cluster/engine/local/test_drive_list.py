"""A running node can change its list of drives, and an interruption never leaves the list ambiguous."""

import contextlib
import shutil

import pytest

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.drive_lifecycle.drive_list import (
    check_new_directory,
    drop_from_list,
    format_added_drive,
    store_list,
)
from cluster.drive_lifecycle.start_plan import format_drives
from cluster.engine.index.sqlite import CHECKSUM_VFS
from cluster.engine.local.directory import DriveDirectory
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.format import inspect_directory
from tests.support.drives.directories import FILES, form, plan_for

NEW = DriveId(b"n" * 16)


class PowerCutError(Exception):
    """A simulated power cut, which stops all further writes."""


def drives_of(plan):
    return [slot.member.drive for slot in plan.slots]


def states(plan):
    return [slot.state.value for slot in plan.slots]


@pytest.fixture
def empty(tmp_path):
    (tmp_path / "new").mkdir()
    return tmp_path / "new"


def test_a_new_drive_is_known_to_the_next_start_and_an_old_one_forgotten(formed, ids, empty):
    before = plan_for(formed, ids)
    plan = format_added_drive(before, empty, NEW, formed, FILES)
    assert drives_of(plan_for([*formed, empty], ids)) == [*drives_of(before), NEW]
    plan = drop_from_list(plan, drives_of(before)[2], [*formed[:2], *formed[3:], empty], FILES)
    again = plan_for([*formed, empty], ids)
    assert drives_of(again) == drives_of(plan)
    assert states(again) == ["active"] * 6
    (left,) = again.left_out
    assert (left.path, left.detail) == (formed[2], "holds a drive that has left this node")
    assert inspect_directory(formed[2]).format is not None  # and nobody has touched it
    with pytest.raises(ConfigError, match="has left this node"):
        check_new_directory(plan, formed[2])


def test_an_interruption_leaves_the_old_list_or_the_new_one(formed, ids, tmp_path):
    class Cut(FileOps):
        def __init__(self, after):
            self.left = after

        def sync_directory(self, path):
            self.left -= 1
            if self.left < 0:
                raise PowerCutError
            super().sync_directory(path)

    for after in range(25):
        path, drive = tmp_path / f"new{after}", DriveId(bytes([after]) * 16)
        path.mkdir()
        before = plan_for(formed, ids)
        with contextlib.suppress(PowerCutError):
            format_added_drive(before, path, drive, formed[:2], Cut(after))
        again = plan_for([*formed, path], ids)
        format_drives(again, FILES)
        store_list(again, formed, FILES)
        assert states(again) == ["active"] * len(again.slots)
        if drive in drives_of(again):
            opened = DriveDirectory(path, drive, FILES, CHECKSUM_VFS, ballast_bytes=0)
            opened.close()
            opened.release()
            assert (path / "shards" / "ff").is_dir()
            drop_from_list(again, drive, formed, FILES)
        else:
            assert [found.path for found in again.left_out] == [path]
            assert "storectl drive add" in again.left_out[0].detail


def test_a_drive_that_was_away_gets_the_list(formed, ids, empty):
    plan = plan_for(formed, ids)
    plan = format_added_drive(plan, empty, NEW, formed[1:3], FILES)
    assert store_list(plan, formed[:1], FILES)
    form = inspect_directory(formed[0]).format
    assert [member.drive for member in form.members] == drives_of(plan)
    assert not store_list(plan, [empty.with_name("gone")], FILES)


def test_a_directory_in_use_is_refused_with_the_reason(formed, ids, empty, tmp_path):
    plan = plan_for(formed, ids)
    (tmp_path / "letters").mkdir()
    (tmp_path / "letters" / "dear").touch()
    (tmp_path / "file").touch()
    form([tmp_path / "other"], ids)
    cases = {
        tmp_path / "absent": "does not exist",
        tmp_path / "letters": "holds 'dear'",
        tmp_path / "file": "is not a directory",
        tmp_path / "other": "another store",
        formed[1]: "of this node already",
        tmp_path: "are nested",
        formed[1] / "shards": "are nested",
    }
    for path, reason in cases.items():
        with pytest.raises(ConfigError, match=reason):
            format_added_drive(plan, path, NEW, formed, FILES)
    check_new_directory(plan, empty)
    shutil.rmtree(formed[4])
    formed[4].mkdir()
    check_new_directory(plan, formed[4])  # an empty disk in a drive's place
