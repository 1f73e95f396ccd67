"""A first start of several workers can be repeated, wherever it has ended."""

import socket
import time

import pytest

from cluster.state_folder import ADMISSION_FILE, CERTIFICATE_FILE, CERTIFICATE_KEY_FILE, KEY_FILE
from tests.e2e.node import NO_RESERVE, NodeProcess
from tests.e2e.test_growing import said
from tests.e2e.test_workers import PATIENCE, TWO, check, fill

pytestmark = pytest.mark.e2e


@pytest.fixture
def new_node(tmp_path):
    node = NodeProcess(tmp_path, 6, "AKSOME", "some-secret-key", TWO)
    yield node
    if node.process is not None:
        node.kill()


@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.parametrize("mistake", ["port", "certificate"])
def test_after_a_mistake_the_operator_may_choose_other_drives_and_workers(
    new_node, mistake, workers
):
    node = new_node
    with socket.create_server(("127.0.0.1", 0)) as taken:
        node.arguments = ("--workers", "3")
        if mistake == "port":
            node.arguments += ("--listen", f"127.0.0.1:{taken.getsockname()[1]}")
        else:
            missing = str(node.root / "missing.pem")
            node.settings = {"STORECTL_S3_TLS_CERTIFICATE": missing, "STORECTL_S3_TLS_KEY": missing}
        node.start(wait=False)
        assert node.process.wait(timeout=PATIENCE) != 0
    node.process, node.settings = None, NO_RESERVE
    node.drives, node.arguments = 4, ("--workers", str(workers))
    node.start()
    assert len(said(node, "drive", "list")) == 4 * workers


@pytest.mark.parametrize(
    "last_file",
    [
        f"state/{KEY_FILE}",
        f"state/{CERTIFICATE_FILE}",
        f"state/worker1/{CERTIFICATE_KEY_FILE}",
        f"state/worker1/{ADMISSION_FILE}",
        "drive1/format.json",
        "drive3/worker1",
        "drive6/meta.db",
    ],
)
def test_after_a_kill_the_same_command_forms_the_store(new_node, last_file):
    node, deadline = new_node, time.monotonic() + PATIENCE
    node.start(wait=False)
    # No pauses: the steps follow each other within a millisecond.
    while not ((node.root / last_file).exists() or (node.state / "endpoint.json").exists()):
        assert time.monotonic() < deadline
    node.kill()
    node.start()
    fill(node, "bucket")
    check(node, "bucket")
    assert len(said(node, "drive", "list")) == 12
