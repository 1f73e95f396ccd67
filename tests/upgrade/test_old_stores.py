"""A store that is too old is refused before anything is written, with a message that names the way out."""

import hashlib
import os
import shutil

import pytest
from msgspec.structs import replace

from cli import exits
from cli.serve.directories import DEFAULT_DRIVE, DEFAULT_STATE
from cluster.layout.encoding import decode_layout, encode_layout
from cluster.layout.levels import SUPPORTED_LEVEL, FeatureLevelError
from cluster.state.directory import StateDirectory
from tests.support.e2e.forking import ForkedProcess
from tests.support.topology.layouts import make_layout
from tests.support.upgrade.frozen_stores import (
    unpack_frozen,
    unpack_frozen_store,
)

WAYS = {
    "level-1": "`storectl migrate`",
    "level-2": "`storectl migrate`",
    "level-3": "`storectl cluster upgrade`",
}

# These work on the files of a stopped node. So do `cluster backup` and `restore`, which have a test of their own.
COMMANDS = (
    "node start",
    "server",
    "salvage",
    "cluster fork",
    "cluster new-authority",
    "drive readmit",
    "node move-state",
)


def describe_tree(root):
    """Returns the digest of every file below a directory, and None for each other entry."""
    return {
        path: hashlib.sha256(path.read_bytes()).digest() if path.is_file() else None
        for path in root.rglob("*")
    }


def unpack_in_place(root, store):
    """Unpacks a frozen store, and lets its state directory name the drives where they are now."""
    node = unpack_frozen_store(root, store)
    state = StateDirectory(node.state)
    record = state.read_record()
    drives = {drive: root / path.name for drive, path in record.drives.items()}
    state.write_record(replace(record, drives=drives))
    return node


def run_command(node, directory, *arguments):
    """Returns the exit status of a command, and its output on one line."""
    output = directory / "output"
    output.write_text("")
    environment = os.environ | node.settings | {"STORECTL_PASSPHRASE": "correct horse battery"}
    status = ForkedProcess(arguments, environment, output, output).wait(120)
    return status, " ".join(output.read_text().split())


@pytest.mark.long
@pytest.mark.e2e
@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("store", WAYS)
def test_an_old_store_is_refused_and_stays_as_it_is(tmp_path, store, command):
    root = tmp_path / "store"
    node = unpack_in_place(root, store)
    drives = sorted(root.glob("drive?"))
    listed = [f"--drives={drive}" for drive in drives]
    state = f"--state={node.state}"
    arguments = {
        "node start": [*listed, state, "--listen=127.0.0.1:0"],
        "server": ["--address=127.0.0.1:0", *(f"{drive}-volume" for drive in drives)],
        "salvage": [*listed, f"--to={tmp_path / 'out'}"],
        "cluster fork": [*listed, state],
        "cluster new-authority": [str(drives[0]), f"--state={root / 'new-state'}"],
        "drive readmit": ["--all", state],
        "node move-state": [str(root / "new-state"), state],
    }[command]
    if command == "server":
        for drive in drives:
            volume = drive.with_name(f"{drive.name}-volume")
            volume.mkdir()
            drive.rename(volume / DEFAULT_DRIVE)
        node.state.rename(root / "drive1-volume" / DEFAULT_STATE)
    before = describe_tree(root)

    status, output = run_command(node, tmp_path, *command.split(), *arguments)

    assert status == exits.CONFIG, output
    assert WAYS[store] in output
    assert describe_tree(root) == before


@pytest.mark.long
@pytest.mark.e2e
@pytest.mark.parametrize("store", WAYS)
def test_the_secrets_of_an_old_store_are_backed_up_but_not_restored(tmp_path, store):
    root = tmp_path / "store"
    node = unpack_in_place(root, store)
    arguments = (str(tmp_path / "backup"), f"--state={node.state}")
    drives_before = [describe_tree(drive) for drive in sorted(root.glob("drive?"))]

    status, output = run_command(node, tmp_path, "cluster", "backup", *arguments)
    assert status == exits.OK, output
    assert [describe_tree(drive) for drive in sorted(root.glob("drive?"))] == drives_before

    state = StateDirectory(node.state)
    state.remove(state.key_path.name)
    before = describe_tree(root)
    status, output = run_command(node, tmp_path, "cluster", "restore", *arguments)
    assert status == exits.CONFIG, output
    assert WAYS[store] in output
    assert describe_tree(root) == before


@pytest.mark.e2e
def test_a_drive_that_has_missed_the_upgrade_does_not_stop_its_node(tmp_path):
    unpack_frozen("level-3", tmp_path / "before")
    node = unpack_frozen_store(tmp_path / "after", "level-3-upgraded")
    shutil.rmtree(node.drive(1))
    (tmp_path / "before/drive1").rename(node.drive(1))
    try:
        node.start()
        assert node.status()["feature_level"] == 4
    finally:
        node.kill()


def test_no_upgrade_makes_a_store_of_an_early_version_readable():
    layout = replace(make_layout(1, 1, 1, 0), feature_level=SUPPORTED_LEVEL, formed_level=0)
    with pytest.raises(FeatureLevelError, match="storectl migrate"):
        decode_layout(encode_layout(layout))
