"""`storectl node start DIR` needs no other argument."""

import json
import os
import re
import shutil
import socket

import httpx2
import pytest

from cli.serve.directories import launch_in, link_state
from cluster.state.config import Config
from tests.support.e2e.forking import run_forked
from tests.support.e2e.short_start import running_in
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
ANY_PORT = {"STORECTL_NODE_LISTEN": "127.0.0.1:0"}


def test_a_directory_is_enough_and_the_node_prints_its_addresses(tmp_path):
    store, elsewhere = tmp_path / "store", tmp_path / "elsewhere"
    elsewhere.mkdir()
    named = {"STORECTL_STATE": str(elsewhere)}
    with running_in(
        store, ("node", "start", str(store)), ANY_PORT | named | {"MINIO_REGION": "eu"}
    ) as node:
        block_until(lambda: "root keys" in node.output())
        assert f"endpoint   {node.endpoint}\n  console    {node.admin_url} " in node.output()
        block_until(lambda: "MinioSettingUnused name=MINIO_REGION" in node.output())
        assert "<title>" in httpx2.get(node.admin_url).text
        node.storectl("bucket", "create", "photos").check_returncode()
        # The start of another node neither redirects commands, nor writes to this state directory.
        for environment in named, {"STORECTL_STATE": str(store / "storectl-state")}:
            (warning,) = link_state(tmp_path / "copy/storectl-state", environment)
            assert f"--state {tmp_path}/copy/storectl-state" in warning.advice
            assert not link_state(store / "storectl-state", environment)
        assert not (store / "storectl-state/storectl-state").is_symlink()
        assert "photos" in run_forked(("bucket", "list"), os.environ | named).stdout
    assert sorted(path.name for path in store.iterdir()) == ["storectl-drive", "storectl-state"]

    def refusal(*arguments, **environment):
        done = run_forked(
            ("node", "start", *map(str, arguments)), os.environ | ANY_PORT | environment
        )
        assert done.returncode == 3
        return done.stderr

    assert "is a drive" in refusal(store / "storectl-drive")
    assert "not both" in refusal(store, "--drives", tmp_path / "other")
    # No empty store takes the place of the one that STORECTL_STATE belongs to.
    refused = refusal(tmp_path / "new", STORECTL_STATE=str(store / "storectl-state"))
    assert "its drives were at" in refused
    assert "to create another store, unset it" in refused


@pytest.mark.long
def test_a_new_disk_is_replaced_by_the_name_of_its_directory(tmp_path):
    first, second, third = (tmp_path / f"disk{number}" for number in (1, 2, 3))
    command = ("node", "start", str(first), str(second), str(third))
    with running_in(first, command, ANY_PORT) as node:
        node.storectl("bucket", "create", "photos").check_returncode()
    shutil.rmtree(third)
    with running_in(first, command, ANY_PORT) as node:
        assert "mount the new disk" in node.storectl("drive", "replace", str(third), "--yes").stderr
        third.mkdir()
        done = node.storectl("drive", "replace", str(third), "--yes")
        assert done.returncode == 0, done.stderr
    assert (third / "storectl-drive/format.json").exists()


@pytest.mark.long
def test_a_disk_may_be_added_before_or_after_the_command_names_it(tmp_path):
    first, second, third = disks = [tmp_path / f"disk{number}" for number in (1, 2, 3)]
    command = ("node", "start", *map(str, disks))
    for disk in disks:
        disk.mkdir()
    with running_in(first, ("node", "start", str(first)), ANY_PORT) as node:
        node.storectl("drive", "add", str(second), "--yes", "--force").check_returncode()
    with running_in(first, command, ANY_PORT) as node:
        node.storectl("drive", "add", str(third), "--yes", "--force").check_returncode()
        assert "does not exist" not in node.storectl("cluster", "status").stdout
        node.storectl("layout", "code", "2+1", "--yes", "--force").check_returncode()
    shutil.rmtree(second)
    second.mkdir()
    with running_in(first, command, ANY_PORT) as node:
        node.storectl("drive", "replace", str(second), "--yes").check_returncode()
    with running_in(first, command, ANY_PORT) as node:
        drives = json.loads(node.storectl("cluster", "status", "--json").stdout)["drives"]
    paths = first / "storectl-drive", second, third / "storectl-drive"
    assert {drive["path"] for drive in drives} == set(map(str, paths))


def test_a_copy_uses_its_own_state_directory_rather_than_a_link_to_that_of_the_original(tmp_path):
    original, copy = tmp_path / "original", tmp_path / "copy"
    for name in "a/storectl-state", "b":
        (original / name).mkdir(parents=True)
    link_state(original / "a/storectl-state", {"STORECTL_STATE": str(original / "b")})
    shutil.copytree(original, copy, symlinks=True)
    config = launch_in([f"{copy}/b", f"{copy}/a"]).adjust(Config())
    assert config.state == f"{copy}/a/storectl-state"


def test_the_default_port_of_the_console_is_only_a_preference(tmp_path):
    assert launch_in([str(tmp_path)]).adjust(Config()).admin_listen == "127.0.0.1:9900,0"


def test_a_node_avoids_a_console_port_that_is_taken_and_commands_find_it(tmp_path):
    store, environment = tmp_path / "store", os.environ | {
        "STORECTL_SEARCH_ROOT": str(tmp_path), "XDG_CONFIG_HOME": str(tmp_path),
    }  # fmt: skip
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        start = ("node", "start", str(store), "--workers=2", f"--admin-listen={address},0")
        with running_in(store, start, {}) as node:
            assert node.admin_url != f"http://{address}"
            assert "admin:*" in run_forked(("whoami",), environment).stdout
            status = run_forked(("cluster", "status"), environment).stdout
            (drive,) = re.findall(r"^([0-9a-f]{8}) ", status, re.MULTILINE)
            for command in ("drive", "info", drive), ("layout", "show"), ("layout", "history"):
                done = run_forked(command, environment)
                assert done.returncode == 0, done.stderr
                assert not re.search(r"(?<!erasure )\bsets?\b", done.stdout)
