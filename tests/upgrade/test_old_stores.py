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


def describe_tree(root):
    """Returns the digest of every file below a directory, and None for each other entry."""
    return {
        path: hashlib.sha256(path.read_bytes()).digest() if path.is_file() else None
        for path in root.rglob("*")
    }


@pytest.mark.e2e
@pytest.mark.parametrize("command", ["node start", "server", "salvage", "cluster fork"])
@pytest.mark.parametrize("store", WAYS)
def test_an_old_store_is_refused_and_stays_as_it_is(tmp_path, store, command):
    root = tmp_path / "store"
    node = unpack_frozen_store(root, store)
    drives = sorted(root.glob("drive?"))
    listed = [f"--drives={drive}" for drive in drives]
    arguments = {
        "node start": [*listed, f"--state={node.state}", "--listen=127.0.0.1:0"],
        "server": ["--address=127.0.0.1:0", *(f"{drive}-volume" for drive in drives)],
        "salvage": [*listed, f"--to={tmp_path / 'out'}"],
        "cluster fork": [*listed, f"--state={node.state}"],
    }[command]
    if command == "server":
        for drive in drives:
            volume = drive.with_name(f"{drive.name}-volume")
            volume.mkdir()
            drive.rename(volume / DEFAULT_DRIVE)
        node.state.rename(root / "drive1-volume" / DEFAULT_STATE)
    before = describe_tree(root)

    output = tmp_path / "output"
    process = ForkedProcess(
        [*command.split(), *arguments], os.environ | node.settings, output, output
    )

    assert process.wait(120) == exits.CONFIG, output.read_text()
    assert WAYS[store] in " ".join(output.read_text().split())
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
