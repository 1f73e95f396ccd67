"""Tests the detection of drives that were copied or moved."""

import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from cluster.engine.local.opened_mark import OPENED_FILE
from cluster.engine.local.whereabouts import (
    WHEREABOUTS_FILE,
    Whereabouts,
    find_move,
    list_hardware_addresses,
    observe_drive,
    read_whereabouts,
    write_whereabouts,
)

RECORDED = {
    Path(f"/d{n}"): Whereabouts(path=f"/d{n}", inode=n, changed_ns=n, hardware=("a", "b"))
    for n in (1, 2, 3)
}


@pytest.mark.parametrize(
    ("change", "sign"),
    [
        pytest.param({}, "", id="reboot"),
        pytest.param({"inode": 9}, "", id="file system that renumbers its inodes"),
        pytest.param({"changed_ns": 9}, "", id="chown"),
        pytest.param({"hardware": ("b", "c")}, "", id="one new adapter"),
        pytest.param({"hardware": ()}, "", id="into a container"),
        pytest.param({"path": "/d2"}, "", id="swapped mount points"),
        pytest.param({"inode": 9, "changed_ns": 9}, "are copies", id="cp"),
        pytest.param({"path": "/snapshot"}, "was at /d1", id="mounted snapshot"),
        pytest.param({"hardware": ("c",)}, "other network adapters", id="cloned machine"),
    ],
)
def test_signs_of_a_copy_or_a_move_are_detected(change, sign):
    found = find_move(RECORDED, {root: replace(one, **change) for root, one in RECORDED.items()})
    assert sign in found if sign else not found


def test_copying_one_drive_to_a_new_disk_does_not_count_as_a_copied_store():
    first = Path("/d1")
    copied = replace(RECORDED[first], inode=9, changed_ns=9)
    assert not find_move(RECORDED, {**RECORDED, first: copied})


def test_a_copy_is_recognized_at_the_path_of_its_original(tmp_path):
    root, original = tmp_path / "drive", tmp_path / "original"
    root.mkdir()
    (root / OPENED_FILE).touch()
    write_whereabouts(root, observe_drive(root, ()))
    recorded = {root: read_whereabouts(root)}
    (root / OPENED_FILE).chmod(0o640)
    assert not find_move(recorded, {root: observe_drive(root, ())})
    shutil.copytree(root.rename(original), root)
    while observe_drive(root, ()).changed_ns == recorded[root].changed_ns:  # the clock is coarse
        (root / OPENED_FILE).chmod(0o640)
    assert "are copies" in find_move(recorded, {root: observe_drive(root, ())})
    (root / WHEREABOUTS_FILE).write_bytes(b'{"path": "\xff')
    assert read_whereabouts(root) is None


def test_only_the_permanent_addresses_of_a_whole_machine_identify_it(tmp_path):
    for name, kind in ("eth0", 0), ("wlan0", 1), ("docker0", 0):
        adapter = tmp_path / "sys/class/net" / name
        (adapter if name == "docker0" else adapter / "device").mkdir(parents=True)
        (adapter / "addr_assign_type").write_text(f"{kind}\n")
        (adapter / "address").write_text(f"of {name}\n")
    (tmp_path / "sys/class/net/bonding_masters").touch()
    assert list_hardware_addresses(tmp_path) == ()
    (tmp_path / "run/systemd/system").mkdir(parents=True)
    assert list_hardware_addresses(tmp_path) == ("of eth0",)
