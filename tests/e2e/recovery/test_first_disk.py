"""A store that keeps its state directory beside its first drive grows beyond that disk, and then loses it."""

import contextlib
import json
import os
import re
import shutil
import subprocess

import pytest
from msgspec.structs import replace

from cli import exits
from cluster.state.directory import StateDirectory
from tests.support.e2e.client import Client
from tests.support.e2e.cluster import free_port
from tests.support.e2e.forking import ForkedProcess, run_forked
from tests.support.e2e.identical_nodes import SECRET, identical_nodes, share, wait_for_one_cluster
from tests.support.e2e.moves import mounted
from tests.support.e2e.node import running_node
from tests.support.e2e.short_start import running_in
from tests.support.tier.processes import ask
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.mounts]
KEYS = "first-disk", "the-secret-of-the-first-disk"
BODY = b"x" * 100_000
ADVICE = "storectl node move-state"


@pytest.fixture
def environment(tmp_path):
    return {
        "STORECTL_NODE_LISTEN": "127.0.0.1:0",
        "STORECTL_ROOT_ACCESS_KEY": KEYS[0],
        "STORECTL_ROOT_SECRET_KEY": KEYS[1],
        "XDG_STATE_HOME": str(tmp_path / "home"),
    }


@contextlib.contextmanager
def three_disks(root):
    disks = [root / f"disk{number}" for number in (1, 2, 3)]
    with contextlib.ExitStack() as stack:
        for disk in disks:
            stack.enter_context(mounted(disk, 64))
        yield disks


def lose(disk):
    for entry in disk.iterdir():
        shutil.rmtree(entry) if entry.is_dir() else entry.unlink()


def run(node, *arguments, status=exits.OK):
    done = node.storectl(*map(str, arguments))
    assert done.returncode == status, done
    return done.stderr if status else done.stdout


def refusal(command, environment):
    done = run_forked(command, os.environ | environment)
    assert done.returncode == exits.CONFIG, done
    return done.stderr


def warnings(node):
    return "\n".join(json.loads(node.storectl("cluster", "status", "--json").stdout)["warnings"])


def store_object(node):
    with contextlib.closing(Client(node.endpoint, *KEYS)) as client:
        assert client.ask("PUT", "/kept")[0] == 200
        assert (
            client.ask(
                "PUT", "/kept/key", BODY, headers={"x-amz-server-side-encryption": "AES256"}
            )[0]
            == 200
        )


def read_object(node):
    with contextlib.closing(Client(node.endpoint, *KEYS)) as client:
        return client.ask("GET", "/kept/key")[2]


@pytest.mark.long
def test_the_same_command_starts_a_grown_store_without_its_first_disk(tmp_path, environment):
    with three_disks(tmp_path) as (first, second, third):
        start = ("node", "start", str(first))
        with running_in(first, start, environment) as node:
            store_object(node)
            assert ADVICE not in warnings(node)
            assert not any(tmp_path.glob("home/storectl/*/node.json"))
            assert ADVICE in run(node, "drive", "add", second, "--yes")
            assert "master key is lost" in run(
                node, "layout", "code", "1+1", "--yes", status=exits.CONFIG
            )
            run(node, "drive", "add", third, "--yes")
            assert ADVICE in run(node, "layout", "code", "2+1", "--yes")
            assert ADVICE in node.storectl("doctor").stdout
        shutil.rmtree(tmp_path / "home")  # as if version 1.1 had grown the store
        with running_in(first, start, environment) as node:
            block_until(lambda: any(tmp_path.glob("home/storectl/*/node.json")))
            assert ADVICE in warnings(node)

        lose(first)
        with running_in(first, start, environment) as node:
            assert read_object(node) == BODY
            block_until(lambda: "StateDirectoryLost" in node.output())
            assert "or mount another there" in warnings(node)
            (first / "storectl-drive").mkdir()
            assert ADVICE in run(node, "drive", "replace", "--yes", "--force", "--no-wait")

        for disk in first, second, third:
            lose(disk)
        assert "Mount the disks" in refusal(start, environment)
        assert not any(first.iterdir())


@pytest.mark.long
def test_the_first_disk_is_released_only_after_the_state_directory_has_moved(tmp_path, environment):
    state = tmp_path / "system/storectl-state"
    with three_disks(tmp_path) as (first, second, _):
        start, retire = (
            ("node", "start", str(first)),
            ("drive", "retire", first / "storectl-drive", "--yes"),
        )
        with running_in(first, start, environment) as node:
            store_object(node)
            run(node, "drive", "add", second, "--yes")
            assert ADVICE in run(node, *retire, status=exits.CONFIG)
            assert "in use" in run(node, "node", "move-state", state, status=exits.CONFIG)
        run(node, "node", "move-state", state)
        assert f"--state {state}" in refusal(start, environment)
        assert f"--state {state}" in run(node, "cluster", "status", status=exits.CONFIG)
        moved = (*start, "--state", str(state))
        with running_in(state.parent, moved, environment) as node:
            assert ADVICE not in warnings(node)
            assert "copied or moved" not in warnings(node)
            assert "can be taken out" in run(node, *retire)
        assert not [*first.rglob("cluster.key*"), *first.rglob("key-share*")]

        lose(first)
        assert f"--state {state}" in refusal(start, environment)
        with running_in(state.parent, moved, environment) as node:
            assert read_object(node) == BODY


@pytest.mark.long
def test_growth_stops_where_no_spare_record_can_be_kept(tmp_path, environment):
    environment["XDG_STATE_HOME"] = os.devnull
    with (
        three_disks(tmp_path) as (first, *others),
        running_in(first, ("node", "start", str(first)), environment) as node,
    ):
        add = ("drive", "add", *others, "--yes")
        assert ADVICE in run(node, *add, status=exits.CONFIG)
        run(node, *add, "--force")
        assert "new, empty store" in warnings(node)
        assert ADVICE in run(node, "layout", "code", "2+1", "--yes", status=exits.CONFIG)
        retired = run(node, "drive", "retire", first / "storectl-drive", "--yes", "--force")
        assert "still holds the state directory" in retired
        assert "can be taken out" not in retired
        assert "do not remove or erase that disk" in warnings(node)


@pytest.mark.long
def test_other_nodes_know_of_the_disk_and_no_empty_store_takes_the_place_of_a_member(
    tmp_path, environment
):
    with three_disks(tmp_path) as (first, second, third):
        address, other_address = (f"127.0.0.1:{free_port()}" for _ in range(2))
        start = ("node", "start", str(first), "--name", "a", "--peer-listen", address)
        join = (
            "node",
            "start",
            str(second / "b"),
            str(third),
            "--name",
            "b",
            "--peer-listen",
            other_address,
            "--seed",
            address,
        )
        with running_in(first, (*start, "--bootstrap", "1"), environment) as node:
            token = {"STORECTL_JOIN_TOKEN": run(node, "node", "token").strip()}
            with running_in(second / "b", join, environment | token):
                block_until(lambda: run(node, "drive", "list").count("storectl-drive") == 3)
                change = ("layout", "code", "2+1", "--yes")
                assert "of node b is on the same disk" in run(node, *change, status=exits.CONFIG)
                run(node, *change, "--force")
                assert "cluster restore" in warnings(node)
                block_until(lambda: len(list(tmp_path.glob("home/storectl/*/node.json"))) == 2)
        lose(first)
        assert "join it again" in refusal(start, environment)


@pytest.mark.long
def test_a_node_with_the_cluster_secret_fetches_its_keys_only_onto_a_disk(tmp_path, environment):
    first, second, peer_disk = (tmp_path / f"disk{number}" for number in (1, 2, 3))
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    environment |= share(SECRET)

    def command(number, *directories):
        own = f"--name=node{number}", f"--peer-listen={addresses[number]}"
        seeds = (f"--seed={address}" for address in addresses)
        return "node", "start", *map(str, directories), *own, *seeds

    start = command(0, first, second)
    with mounted(second, 64), mounted(peer_disk, 64), contextlib.ExitStack() as stack:
        log = tmp_path / "peer.log"
        peer = ForkedProcess(command(1, peer_disk), os.environ | environment, log, log)
        stack.callback(peer.wait)
        stack.callback(peer.kill)
        with mounted(first, 64), running_in(first, start, environment) as node:
            block_until(
                lambda: "fetches its keys" in warnings(node), describe=lambda: warnings(node)
            )
            assert "cluster restore" not in warnings(node)

        assert "--state NEW" in refusal(start, environment)
        assert not [*first.rglob("*.pem*"), *first.rglob("cluster.key*")]

        state = tmp_path / "system/storectl-state"
        with running_in(state.parent, (*start, f"--state={state}"), environment) as node:
            block_until(lambda: "StateFetched" in node.output())
        shutil.rmtree(first)
        with mounted(first, 64), running_in(first, start, environment) as node:
            block_until(lambda: "StateFetched" in node.output())


@pytest.mark.long
def test_nodes_that_all_start_without_their_disks_at_once_form_no_second_store(tmp_path):
    home = tmp_path / "home"
    with mounted(tmp_path / "disk", 128), identical_nodes(tmp_path, 3) as nodes:
        first = nodes[0]
        first.root = tmp_path / "disk"
        first.settings = {**first.settings, "XDG_STATE_HOME": str(home)}
        for node in nodes:
            node.start(wait=False)
        former = wait_for_one_cluster(*nodes)
        block_until(lambda: any(home.glob("storectl/*/node.json")))
        (spare,) = (home / "storectl").iterdir()

        for node in nodes:
            node.kill()
            node.root = tmp_path / f"misspelt-{node.root.name}"
            node.root.mkdir()
        for node in nodes:
            node.start(wait=False)
        assert first.wait_stopped() == exits.CONFIG
        assert f"first remove {spare}" in first.log.read_text()

        with_seeds = first.arguments
        with_secret = first.settings
        first.settings = {"XDG_STATE_HOME": str(home)}
        first.arguments = tuple(word for word in with_seeds if not word.startswith("--seed"))
        first.root = tmp_path / "without-seeds"
        first.root.mkdir()
        first.start(wait=False)
        assert first.wait_stopped() == exits.CONFIG
        assert f"first remove {spare}" in first.log.read_text()
        assert not list(tmp_path.glob("misspelt-*/drive*"))

        shutil.rmtree(spare)
        first.arguments = with_seeds
        first.settings = with_secret
        first.start(wait=False)
        assert wait_for_one_cluster(*nodes) != former


def put_encrypted(node):
    with contextlib.closing(Client(node.endpoint, *KEYS)) as client:
        client.ask("PUT", "/kept")
        encrypted = {"x-amz-server-side-encryption": "AES256"}
        return client.ask("PUT", "/kept/secret", BODY, headers=encrypted)[0]


@contextlib.contextmanager
def bound(disk, point):
    """Mounts a disk at a directory, which stays when it is unmounted."""
    point.mkdir(exist_ok=True)
    subprocess.run(["mount", "--bind", disk, point], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "-l", point], check=True)


def test_no_second_store_is_formed_while_the_only_disk_is_not_mounted(tmp_path, environment):
    disk = tmp_path / "disk"
    point = tmp_path / "data"
    start = ("node", "start", str(point))
    with mounted(disk, 64):
        with bound(disk, point), running_in(point, start, environment) as node:
            store_object(node)
        with (
            pytest.raises(AssertionError, match="is not mounted"),
            running_in(point, start, environment),
        ):
            pass
        assert not any(point.iterdir())

        lose(disk)
        with bound(disk, point), running_in(point, start, environment) as node:
            assert "kept" not in run(node, "bucket", "list")


@pytest.mark.long
def test_a_disk_that_is_mounted_at_the_drive_does_not_keep_the_master_key(tmp_path, environment):
    volume = tmp_path / "data"
    start = ("node", "start", str(volume))
    with mounted(volume / "storectl-drive", 64), running_in(volume, start, environment) as node:
        assert put_encrypted(node) != 200
        backup = ("cluster", "backup", str(tmp_path / "backup"), "--state", str(volume))
        assert run_forked(backup, {"STORECTL_PASSPHRASE": KEYS[1]}).returncode == exits.OK
        assert put_encrypted(node) == 200


@pytest.mark.long
@pytest.mark.parametrize("workers", ["1", "2"])
def test_commands_reach_a_node_whose_first_disk_is_mounted_late(tmp_path, environment, workers):
    environment["STORECTL_NODE_WORKERS"] = workers
    point = tmp_path / "data"
    with three_disks(tmp_path) as (first, second, third):
        start = ("node", "start", str(point), str(second), str(third), "--erasure=2+1")
        with bound(first, point), running_in(point, start, environment) as node:
            store_object(node)
        with contextlib.ExitStack() as mounts, running_in(point, start, environment) as node:
            assert "kept" in run(node, "bucket", "list")
            mounts.enter_context(bound(first, point))
            block_until((first / "storectl-state/endpoint.json").exists, 40)
            assert "kept" in run(node, "bucket", "list")
            unnamed = os.environ | {"STORECTL_SEARCH_ROOT": str(point)}
            assert "kept" in run_forked(("bucket", "list"), unnamed).stdout
            assert StateDirectory(first / "storectl-state").is_locked
            assert read_object(node) == BODY


@pytest.mark.long
def test_a_node_serves_although_a_full_volume_keeps_its_record_outdated(tmp_path):
    with mounted(tmp_path / "state", 4), running_node(tmp_path, drives=1) as node:
        ask(node, "PUT", "/kept")
        node.stop()
        state = StateDirectory(node.state)
        state.write_record(replace(state.read_record(), needs_key_backup=False))  # as of 2.0
        filler = node.state / "filler"
        with contextlib.suppress(OSError), filler.open("wb", buffering=0) as file:
            while True:
                file.write(bytes(4096))

        node.start(wait=False)
        block_until(lambda: "listening" in node.log.read_text() or node.process.poll() is not None)
        assert node.process.poll() is None, node.log.read_text()
        endpoint = re.search(r"listening endpoint=(\S+)", node.log.read_text())[1]
        with contextlib.closing(Client(endpoint, node.access_key, node.secret_key)) as client:
            assert client.ask("PUT", "/kept/plain", BODY)[0] == 200
            encrypted = {"x-amz-server-side-encryption": "AES256"}
            assert client.ask("PUT", "/kept/secret", BODY, headers=encrypted)[0] == 400
        filler.unlink()
        block_until(lambda: state.read_record().needs_key_backup)
