"""Runs the commands of the tutorial, which include those of the README, as they are written but on other ports."""

import re
import socket
import subprocess

import httpx2
import pytest

from tests.support.checkout import ROOT
from tests.support.docs.tutorials import SECONDS, move, settings, shell, started
from tests.support.e2e.callers import CONSOLE
from tests.support.e2e.cluster import free_port

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def commands_of(page: str) -> list[str]:
    """Returns the commands that a reader would type, which follow a dollar sign."""
    return re.findall(r"^    \$ (.*)$", (ROOT / page).read_text(), re.MULTILINE)


TUTORIAL = commands_of("docs/tutorial.md")
CLUSTER_BEGINS = TUTORIAL.index("make cluster")


def sign_in_as_printed(printed: str) -> None:
    url = re.findall(r"console +(http://\S+)", printed)[-1]
    user, password = re.search(r"sign in as (\S+) with the password (\S+)", printed).groups()
    form = {"user": user, "password": password}
    response = httpx2.post(
        f"{url}/api/v1/session", json=form, headers=CONSOLE, timeout=SECONDS, trust_env=False
    )
    assert "admin:ReplaceDrive" in response.json()["actions"]


def test_the_commands_of_the_readme_are_steps_of_the_tutorial():
    commands, remaining = commands_of("README.md"), iter(TUTORIAL)
    assert {"make start", "make cluster"} <= set(commands)
    assert [command for command in commands if command not in remaining] == []


def test_the_readme_says_how_to_run_the_tests():
    assert "`make test`" in (ROOT / "README.md").read_text()


def test_the_single_node_tutorial_works(clone):
    start, *others = TUTORIAL[:CLUSTER_BEGINS]
    environment = settings(STORECTL_NODE_LISTEN="127.0.0.1:0")
    with started(start, clone, environment) as printed:
        sign_in_as_printed(printed.read_text())
        output = shell("\n".join(others), clone, environment)
        assert (
            "writes: yes; can tolerate the loss of 2 more directories, but not of a shared disk"
            in output
        )
        assert "the object is intact" in output
        assert "the new drive has all its data" in output


@pytest.mark.long
def test_the_cluster_tutorial_works(clone):
    start, *others = TUTORIAL[CLUSTER_BEGINS:]
    s3 = free_port(6)
    peers = s3 + 3
    environment = settings(STORECTL_FIRST_PORT=str(s3), STORECTL_FIRST_PEER_PORT=str(peers))
    script = move(move("\n".join(others), "900", s3), "400", peers)
    script = move(script, "990", int(environment["STORECTL_FIRST_ADMIN_PORT"]))
    (restart,) = re.findall(r"^(.* node start .*) &$", script, re.MULTILINE)
    with started(start, clone, environment) as printed:
        sign_in_as_printed(printed.read_text())
        pids = {path: path.read_text() for path in clone.glob("storectl-cluster/node*/pid")}
        second = shell(f"! {start} 2>&1", clone, environment)
        assert "already running (node1, node2, node3)" in second
        assert {path: path.read_text() for path in pids} == pids
        reported = shell(script, clone, environment)
        assert reported.endswith("node 2 has not seen this\n")
        assert "node 2 was killed" in printed.read_text()
        assert f"\n  {restart}\n" in printed.read_text()
        assert httpx2.get(f"http://127.0.0.1:{s3}/minio/health/live", trust_env=False).is_success
    with started(start, clone, environment):  # reuses the existing data
        again = f". storectl-cluster/env\naws --endpoint-url http://127.0.0.1:{s3 + 1} s3 cp s3://story/news -"
        assert shell(again, clone, environment) == "node 2 has not seen this\n"


@pytest.mark.long
def test_a_port_in_use_stops_the_whole_cluster_and_is_reported(clone):
    s3 = free_port(6)
    environment = settings(STORECTL_FIRST_PORT=str(s3), STORECTL_FIRST_PEER_PORT=str(s3 + 3))
    with socket.create_server(("127.0.0.1", s3 + 1)):
        reported = subprocess.run(
            ["make", "cluster"], cwd=clone, env=environment, timeout=SECONDS, capture_output=True,
            text=True, check=False,
        )  # fmt: skip
    assert reported.returncode != 0
    assert "node 2 did not start" in reported.stderr
    assert f"cannot listen at 127.0.0.1, port {s3 + 1}" in reported.stderr
    assert "STORECTL_FIRST_PORT=" in reported.stderr
    assert not list(clone.glob("storectl-cluster/**/endpoint.json")), "a node still runs"
