"""The image works with its defaults, with volumes of any owner, and as deploy/compose.yaml uses it."""

import contextlib
import json
import secrets
from pathlib import Path

import pytest

from tests.interop.compose import Project
from tests.interop.containers import USER, Container, make_volume, open_engine
from tests.support.certificates import make_files
from tests.support.checkout import ROOT
from tests.support.e2e.client import Client

pytestmark = pytest.mark.interop
BODY = secrets.token_bytes(100_000)


def connect(container: Container, state: str) -> contextlib.closing[Client]:
    keys = json.loads(container.execute("cat", f"{state}/root-credentials.json").stdout)
    return contextlib.closing(Client(f"http://{container.host}:9000", **keys))


def as_docker_runs_it(data: Path, **more) -> Container:
    defaults = {
        "mounts": {"/data": data},
        "read_only": frozenset(),
        "user": 0,
        "has_capabilities": True,
    }
    return Container(names=["store"], **defaults | more)


def user_of(container: Container) -> int:
    """Returns the user of the node, which must have no way back to another."""
    assert container.process is not None
    pid = container.process.pid
    status = Path(
        "/proc", Path(f"/proc/{pid}/task/{pid}/children").read_text().strip(), "status"
    ).read_text()
    (user,) = set(status.partition("Uid:")[2].split()[:4])
    return int(user)


@pytest.mark.parametrize(
    ("arguments", "volumes", "state"),
    [
        (None, ["/data"], "/data/storectl-state"),
        (["node", "start", "--drives", "/drives/{1...2}"], ["/state", "/drives"], "/state"),
    ],
)
def test_the_image_keeps_a_store_in_its_volumes_and_gives_up_root(
    tmp_path, arguments, volumes, state
):
    node = as_docker_runs_it(
        tmp_path, arguments=arguments, mounts={path: tmp_path / path[1:] for path in volumes}
    )
    with open_engine(tmp_path, 2) as engine:
        engine.start(node)
        engine.wait_healthy(node)
        assert user_of(node) == USER
        assert node.get_status("http", 9001, "/") == 200
        with connect(node, state) as client:
            assert client.ask("PUT", "/bucket")[0] == client.ask("PUT", "/bucket/a", BODY)[0] == 200
        assert "bucket" in node.storectl("bucket", "list")
        assert "bucket/" in node.execute("mc", "ls", "local").stdout
        assert engine.stop(node) == 0
        assert node.execute(*engine.image.health_check).returncode == 1
        engine.start(node)
        engine.wait_healthy(node)
        with connect(node, state) as client:
            assert client.ask("GET", "/bucket/a")[2] == BODY


@pytest.mark.parametrize("owner", [0, 1234])
def test_the_node_becomes_the_owner_of_a_bind_mount(tmp_path, owner):
    data = make_volume(tmp_path / "data", owner=owner, mode=0o700)
    with open_engine(tmp_path, 1) as engine:
        engine.start(node := as_docker_runs_it(data))
        engine.wait_healthy(node)
        assert user_of(node) == owner
    assert {path.lstat().st_uid for path in (data, *data.rglob("*"))} == {owner}


def test_the_node_stays_root_for_a_key_that_only_root_can_read_and_afterwards(tmp_path):
    (certs := tmp_path / "certs").mkdir()
    make_files(certs)
    (certs / "cert.pem").rename(certs / "public.crt")
    (certs / "key.pem").rename(certs / "private.key").chmod(0o600)
    data = tmp_path / "data"
    with open_engine(tmp_path, 3) as engine:
        for mounts, user, scheme in (
            ({}, USER, "http"),
            ({"/root/.minio/certs": certs}, 0, "https"),
            ({}, 0, "http"),
        ):
            engine.start(node := as_docker_runs_it(data, mounts={"/data": data} | mounts))
            engine.wait_healthy(node)
            assert (user_of(node), node.get_status(scheme, 9000, "/minio/health/live")) == (
                user,
                200,
            )
            assert engine.stop(node) == 0
        assert "cannot read /root/.minio/certs/private.key" in engine.read_logs()


@pytest.mark.parametrize(
    ("restriction", "message"),
    [
        ({"user": 1000}, 'user: "1234:10001"'),
        ({"has_capabilities": False}, 'user: "1234:10001"'),
        ({"read_only": frozenset({"/data"})}, "/data is read-only"),
        ({"user": 1000, "arguments": ["server", "/absent"]}, "mount a volume there"),
    ],
)
def test_a_volume_that_cannot_be_written_is_explained(tmp_path, restriction, message):
    data = make_volume(tmp_path / "data", owner=1234)
    with open_engine(tmp_path, 1) as engine:
        engine.start(node := as_docker_runs_it(data, **restriction))
        assert node.process.wait(120) == 3
        assert message in engine.read_logs()
    assert list(data.iterdir()) == []


def test_the_nodes_of_the_compose_file_form_a_cluster_and_find_each_other_at_new_addresses(
    tmp_path,
):
    with open_engine(tmp_path, 6) as engine:
        secret = {"STORECTL_CLUSTER_SECRET": secrets.token_hex(32)}
        project = Project(engine, ROOT / "deploy/compose.yaml", tmp_path, secret)
        project.up()
        with connect(project.services["node1"], "/state") as client:
            assert client.ask("PUT", "/bucket")[0] == client.ask("PUT", "/bucket/a", BODY)[0] == 200
        assert set(project.down().values()) == {0}
        project.up()
        with connect(project.services["node3"], "/state") as client:
            assert client.ask("GET", "/bucket/a")[2] == BODY
