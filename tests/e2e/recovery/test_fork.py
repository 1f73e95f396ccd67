"""Runs docs/how-to/rehearse-a-restore.md beside the running original. See tests.support.e2e.runbook."""

import contextlib
import shutil

import pytest

from cli import exits
from tests.e2e.recovery.outbound import DATA, connect_to_others
from tests.support.e2e.cluster import ClusterOfProcesses, running_cluster
from tests.support.e2e.node import NodeProcess, running_node
from tests.support.e2e.runbook import Runbook, read_entries
from tests.support.e2e.runbook_store import BACK_UP, fill, verify
from tests.support.notifications.receivers import Receiver
from tests.support.tier.processes import QUICK, ask, list_keys, run
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

FORK, START, PROMOTE = filter(None, read_entries("rehearse-a-restore.md").values())


def copy_drives(original: ClusterOfProcesses, copies: ClusterOfProcesses) -> None:
    for node in original.nodes:
        assert node.stop() == 0
    for node, copy in zip(original.nodes, copies.nodes, strict=True):
        for number in (1, 2):
            shutil.copytree(node.drive(number), copy.root / f"copy{number}")


def kill_all(cluster: ClusterOfProcesses) -> None:
    for node in cluster.nodes:
        if node.process is not None:
            node.kill()


@pytest.mark.long
def test_a_fork_runs_beside_the_original_and_neither_affects_the_other(tmp_path):
    (tmp_path / "quick.toml").write_text(QUICK)
    with (
        running_cluster(tmp_path) as original,
        running_node(tmp_path / "remote", drives=1) as remote,
        Receiver() as webhook,
        contextlib.ExitStack() as stack,
    ):
        first = original.nodes[0]
        keys, parent = (first.access_key, first.secret_key), first.status()["cluster"]
        fork = ClusterOfProcesses([NodeProcess(tmp_path / f"new{n}", 2, *keys) for n in "012"], [])
        stack.callback(kill_all, fork)
        fill(original)
        connect_to_others(first, remote, webhook)
        Runbook(original, tmp_path / "usb").run(BACK_UP)
        copy_drives(original, fork)

        mistake = "cluster", "fork", f"--drives={first.root}/drive{{1...2}}", f"--confirm={parent}"
        mistake += (f"--write-identity={tmp_path}/unused",)
        assert "may be the original itself" in run(first, *mistake, status=exits.CONFIG)
        for node in original.nodes:
            node.start(wait=False)
        original.wait_connected()
        assert "in use" in run(first, *mistake, "--same-paths", status=exits.CONFIG)

        runbook = Runbook(fork, tmp_path / "usb", names={"3f9a1c2e": parent[:8]})
        for command in FORK:
            runbook.run_command(command)
        assert "nothing was changed" in runbook.run_command(FORK[0])
        options = f" --workers 2 --config {tmp_path}/quick.toml"
        seed = f" --seed 127.0.0.1:{original.peer_ports[0]}"  # as a reused configuration has it
        for command in START:
            runbook.run_command(command._replace(line=command.line + options + seed))
        fork.wait_connected()
        copy = fork.nodes[0]
        verify(fork.client(2))
        assert ask(copy, "GET", "/warm/key")[1] == DATA
        assert copy.status()["cluster"] != parent
        assert copy.status()["fork"]["parent"] == parent
        assert len({(node.state / "authority.pem").read_text() for node in (first, copy)}) == 2

        ask(copy, "PUT", "/data/plain600000", DATA)
        ask(copy, "DELETE", "/data/plain100")
        ask(copy, "DELETE", "/warm/key")
        ask(copy, "PUT", "/sent/of-the-fork", DATA)
        assert "cluster promote tiers" in run(copy, "tier", "run", "warm", status=exits.CONFIG)
        ask(first, "PUT", "/sent/of-the-original", DATA)
        block_until(lambda: list_keys(remote, "replicas") and webhook.accepted)
        kill_all(fork)
        for command in START:
            runbook.run_command(command._replace(line=command.line + options))
        fork.wait_connected()
        assert ask(fork.nodes[1], "GET", "/data/plain600000")[1] == DATA
        assert list_keys(copy, "sent") == ["of-the-fork"]
        assert list_keys(first, "sent") == list_keys(remote, "replicas") == ["of-the-original"]
        assert set(webhook.keys()) == {"of-the-original"}
        verify(original.client(1))
        assert ask(first, "GET", "/warm/key")[1] == DATA
        status = first.status()
        assert status["fork"] is None
        assert [drive["state"] for drive in status["drives"]] == ["active"] * 6

        kill_all(original)
        assert "turned off: nothing" in runbook.run_command(*PROMOTE)
        ask(copy, "PUT", "/sent/promoted", DATA)
        block_until(lambda: "promoted" in set(webhook.keys()))
        block_until(lambda: not list_keys(remote, "cold"))
        block_until(lambda: {"of-the-fork", "promoted"} < set(list_keys(remote, "replicas")))
