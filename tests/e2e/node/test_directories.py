"""How a start treats unmounted, foreign and copied drives, and when it forms a new store."""

import json
import shutil

import pytest

from cli import exits
from tests.support.e2e.client import Client, ask
from tests.support.e2e.node import NodeProcess, running_node
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e


def refused(node: NodeProcess) -> str:
    """Returns the output of a start that must exit with a configuration error."""
    node.start(wait=False)
    status = node.process.wait(timeout=120)
    node.process = None
    assert status == exits.CONFIG, node.log.read_text()
    return node.log.read_text()


def unmount(node: NodeProcess) -> None:
    """Leaves an empty directory where each drive was."""
    for number in range(1, node.drives + 1):
        node.drive(number).rename(node.root / f"unmounted{number}")
        node.drive(number).mkdir()


def mount(node: NodeProcess) -> None:
    for number in range(1, node.drives + 1):
        shutil.rmtree(node.drive(number))
        (node.root / f"unmounted{number}").rename(node.drive(number))


def status_of(node: NodeProcess):
    return json.loads(node.storectl("cluster", "status", "--json").stdout)


def test_unmounted_drives_do_not_become_a_new_store(tmp_path):
    with running_node(tmp_path, drives=2) as node:
        ask(node, "PUT", "/kept")
        ask(node, "PUT", "/kept/key", b"value")
        node.stop()
        secrets = {path: path.read_bytes() for path in node.state.rglob("*") if path.is_file()}
        unmount(node)
        log = refused(node)
        assert str(node.drive(1)) in log
        assert str(node.drive(2)) in log
        assert "--bootstrap 1" in log
        assert not any(any(node.drive(number).iterdir()) for number in (1, 2))
        assert {
            path: path.read_bytes() for path in node.state.rglob("*") if path.is_file()
        } == secrets
        mount(node)
        node.start()
        assert ask(node, "GET", "/kept/key") == (200, b"value")


def test_an_unmounted_single_drive_does_not_become_a_new_store(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        node.stop()
        shutil.rmtree(node.drive(1))
        assert str(node.drive(1)) in refused(node)


@pytest.mark.long
def test_a_new_store_is_formed_on_request_and_the_former_one_stays_intact(tmp_path):
    with running_node(tmp_path, drives=2) as node:
        ask(node, "PUT", "/kept")
        ask(node, "PUT", "/kept/key", b"value")
        node.stop()
        unmount(node)
        node.arguments = ("--bootstrap", "1")
        node.start()
        assert ask(node, "GET", "/kept/key")[0] == 404
        node.stop()
        mount(node)
        node.arguments = ()
        assert "--state" in refused(node)
        node.arguments = ("--state", str(node.state / "former"))
        node.start(wait=False)
        endpoint = node.state / "former" / "endpoint.json"
        block_until(endpoint.exists)
        client = Client(json.loads(endpoint.read_text())["s3"], node.access_key, node.secret_key)
        assert client.ask("GET", "/kept/key")[2] == b"value"
        client.close()


def test_a_surplus_directory_is_reported_and_not_touched(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        node.stop()
        (tmp_path / "letters").mkdir()
        (tmp_path / "letters" / "dear").write_text("you")
        node.arguments = ("--drives", str(tmp_path / "letters"))
        node.start()
        assert any(str(tmp_path / "letters") in text for text in status_of(node)["warnings"])
        node.wait_logged(str(tmp_path / "letters"))
        assert [path.name for path in (tmp_path / "letters").iterdir()] == ["dear"]


@pytest.mark.long
@pytest.mark.parametrize("what", ["of another cluster", "a copy"])
def test_one_wrong_directory_is_left_alone_and_the_others_serve(tmp_path, what):
    with running_node(tmp_path, drives=4) as node:
        ask(node, "PUT", "/kept")
        ask(node, "PUT", "/kept/key", b"x" * 100_000)
        node.stop()
        shutil.rmtree(node.drive(1))
        if what == "a copy":
            shutil.copytree(node.drive(2), node.drive(1))
        else:
            with running_node(tmp_path / "other", drives=1) as other:
                other.stop()
                other.drive(1).rename(node.drive(1))
        before = {p: p.stat().st_mtime_ns for p in (node.drive(1), *node.drive(1).rglob("*"))}
        node.start()
        assert ask(node, "GET", "/kept/key") == (200, b"x" * 100_000)
        assert ask(node, "PUT", "/kept/more", b"y" * 100_000)[0] == 200
        states = {drive["path"]: drive["state"] for drive in status_of(node)["drives"]}
        assert states.pop(str(node.drive(1))) == "wrong"
        assert set(states.values()) == {"active"}
        assert len(states) == 3
        node.wait_logged(str(node.drive(1)))
        node.stop()
        assert {
            p: p.stat().st_mtime_ns for p in (node.drive(1), *node.drive(1).rglob("*"))
        } == before
