"""A first start of several workers can be repeated, wherever it has ended."""

import os
import socket
import time

import attrs
import pytest

from cli import exits
from cluster.state.directory import ADMISSION_FILE, CERTIFICATE_FILE, CERTIFICATE_KEY_FILE, KEY_FILE
from tests.e2e.node import NO_RESERVE, NodeProcess, lose_folder
from tests.e2e.test_growing import said, wait_for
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


def test_a_start_that_fails_again_and_again_leaves_no_more_each_time(new_node):
    node, missing, left = new_node, str(new_node.root / "missing.pem"), []
    node.settings = {"STORECTL_S3_TLS_CERTIFICATE": missing, "STORECTL_S3_TLS_KEY": missing}
    for _ in range(3):
        node.start(wait=False)
        assert node.process.wait(timeout=PATIENCE) != 0
        node.process = None
        left.append(sorted(node.state.iterdir()))
    assert left[1] == left[2]


def test_a_second_start_leaves_the_files_of_an_unfinished_one_alone(new_node):
    node, pipe = new_node, new_node.root / "certificate.pem"
    second = attrs.evolve(node, starts=10)
    os.mkfifo(pipe, 0o600)  # the workers wait for it before they use a drive
    node.settings = {"STORECTL_S3_TLS_CERTIFICATE": str(pipe), "STORECTL_S3_TLS_KEY": str(pipe)}
    node.start(wait=False)
    wait_for((node.state / ADMISSION_FILE).exists, PATIENCE)
    key = (node.state / KEY_FILE).read_bytes()
    second.start(wait=False)
    try:
        assert second.process.wait(timeout=PATIENCE) == exits.CONFIG
    finally:
        second.kill()
    assert "in use by another" in second.log.read_text()
    assert (node.state / KEY_FILE).read_bytes() == key


def test_a_store_that_is_formed_anew_may_have_fewer_workers(new_node):
    node = new_node
    node.start()
    assert node.stop() == 0
    for number in range(1, 7):
        lose_folder(node.drive(number))
    node.arguments = ("--bootstrap=1", "--workers=1")
    node.start()
    assert len(said(node, "drive", "list")) == 6
