"""A node whose limit on tasks allows no gateway goes on serving, and says so."""

import os
from pathlib import Path

import pytest

from cli.chaos.faults import demand_gateways
from tests.support.e2e.client import ask, connect_to
from tests.support.e2e.gateways import start_gateways
from tests.support.e2e.node import running_node
from tests.support.waiting import block_until

pytestmark = [pytest.mark.interop, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]
CGROUPS = Path("/sys/fs/cgroup")


@pytest.fixture
def cgroup():
    is_unified = (CGROUPS / "cgroup.controllers").exists()
    parent = CGROUPS if is_unified else CGROUPS / "pids"
    cgroup = parent / f"storectl-test-{os.getpid()}"
    cgroup.mkdir()
    yield cgroup
    block_until(lambda: not (cgroup / "cgroup.procs").read_text())
    cgroup.rmdir()


def test_a_fork_that_fails_is_logged_and_repeated(cgroup, tmp_path):
    with running_node(tmp_path, drives=1, arguments=("--workers=2",), stays_quiet=True) as node:

        def connect():
            connection = connect_to(node.endpoint, timeout=60)
            connection.connect()
            return connection.sock

        def has_failed():
            demand_gateways(connect)
            return "GatewayNotStarted gateway=1" in node.log.read_text()

        (cgroup / "pids.max").write_text("1")
        (cgroup / "cgroup.procs").write_text(str(node.process.pid))  # only the supervisor
        block_until(has_failed)
        assert ask(node, "PUT", "/some")[0] == 200
        (cgroup / "pids.max").write_text("max")
        assert len(start_gateways(node)) == 1
        assert node.log.read_text().count("GatewayNotStarted") == 1
