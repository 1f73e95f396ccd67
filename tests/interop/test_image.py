"""The entry point, environment and health check of the image work, alone and as the compose file uses them."""

import contextlib
import json
import secrets
import subprocess

import pytest

from tests.e2e.client import Client
from tests.interop.containers import (
    DEFAULT_ARGUMENTS,
    HEALTH_CHECK,
    IMAGE,
    ROOT,
    Container,
    Engine,
    find_program,
    make_volume,
    open_engine,
    wait_until,
)

pytestmark = pytest.mark.interop


def wait_healthy(engine: Engine) -> None:
    for one in engine.running:
        wait_until(lambda one=one: one.execute(*HEALTH_CHECK).returncode == 0, engine.read_logs)


def connect(container: Container) -> "contextlib.closing[Client]":
    keys = json.loads(container.execute("cat", "/state/root-credentials.json").stdout)
    return contextlib.closing(Client(f"http://{container.host}:9000", **keys))


def test_the_image_starts_with_its_defaults(tmp_path):
    mounts = {path: make_volume(tmp_path / path[1:]) for path in IMAGE["VOLUME"].split()}
    node = Container(names=["store"], arguments=DEFAULT_ARGUMENTS, environment={}, mounts=mounts)
    body = secrets.token_bytes(100_000)
    with open_engine(tmp_path, 2) as engine:
        engine.start(node)
        wait_healthy(engine)
        assert node.execute("id", "-u").stdout == "10001\n"
        assert "Read-only file system" in node.execute("mkdir", "/etc/new").stderr
        with connect(node) as client:
            assert client.ask("PUT", "/bucket")[0] == client.ask("PUT", "/bucket/a", body)[0] == 200
        assert engine.stop(node) == 0
        assert node.execute(*HEALTH_CHECK).returncode == 1
        engine.start(node)
        wait_healthy(engine)
        with connect(node) as client:
            assert client.ask("GET", "/bucket/a")[2] == body


def test_the_nodes_of_the_compose_file_form_a_cluster_and_find_each_other_at_new_addresses(
    tmp_path,
):
    command = [
        find_program("docker-compose"),
        "-f",
        "deploy/compose.yaml",
        "config",
        "--format=json",
    ]
    environment = {"STORECTL_CLUSTER_SECRET": secrets.token_hex(32)}
    services = json.loads(subprocess.check_output(command, cwd=ROOT, env=environment))["services"]
    nodes = [
        Container(
            names=[name],
            arguments=service["command"],
            environment=service["environment"],
            mounts={v["target"]: make_volume(tmp_path / v["source"]) for v in service["volumes"]},
        )
        for name, service in services.items()
    ]
    body = secrets.token_bytes(100_000)
    with open_engine(tmp_path, 2 * len(nodes)) as engine:
        for node in reversed(nodes):
            engine.start(node)
        wait_healthy(engine)
        with connect(nodes[0]) as client:
            assert client.ask("PUT", "/bucket")[0] == client.ask("PUT", "/bucket/a", body)[0] == 200
        assert [engine.stop(node) for node in nodes] == [0] * len(nodes)
        for node in nodes:
            engine.start(node)
        wait_healthy(engine)
        with connect(nodes[-1]) as client:
            assert client.ask("GET", "/bucket/a")[2] == body
