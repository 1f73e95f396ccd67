"""Takes the pictures of the console in docs/images, from a cluster whose drives are separate file systems."""

import contextlib
import os
import re
import subprocess
import tempfile
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.node import NO_RESERVE
from tests.support.load.clients import KIB, OK, Clients, Request, create_bucket

pytestmark = [pytest.mark.interop, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]
WINDOW = {"width": 1280, "height": 620}
TRAFFIC_SECONDS = 120  # of the five minutes that the charts show


def unmount(directory):
    subprocess.run(["umount", "--lazy", directory], check=False, capture_output=True)


@pytest.fixture
def cluster():
    def place_of(number):
        own = {"STORECTL_ADMIN_LISTEN": "127.0.0.1:0", "STORECTL_NODE_NAME": f"store{number + 1}"}
        return Place(settings=NO_RESERVE | own)

    with contextlib.ExitStack() as stack:
        root = Path(
            stack.enter_context(tempfile.TemporaryDirectory(prefix="", dir="/mnt"))
        )  # a picture shows it
        for node in range(3):
            for drive in 1, 2:
                directory = root / f"node{node}/drive{drive}"
                directory.mkdir(parents=True)
                subprocess.run(
                    ["mount", "-t", "tmpfs", "-o", "size=2T", "drive", directory], check=True
                )
                stack.callback(unmount, directory)
        yield stack.enter_context(running_cluster(root, place_of=place_of))


def test_the_console_shows_a_healthy_cluster_and_then_a_failed_drive(console, cluster, tmp_path):
    page = console.page
    page.set_viewport_size(WINDOW)
    first = cluster.nodes[0]
    (tmp_path / "passphrase").write_text("only for this test of the pictures")
    backup = (
        "cluster",
        "backup",
        str(tmp_path / "backup"),
        f"--passphrase-file={tmp_path}/passphrase",
    )
    first.storectl(*backup).check_returncode()  # or the overview would ask for it
    create_bucket(first)
    objects = [
        (f"photos/{number}.jpg", 100 * KIB * (1 + number % 7))
        for number in range(TRAFFIC_SECONDS * 2)
    ]
    requests = [Request(method, *one) for one in objects for method in ("PUT", "GET")]
    replies = Clients([first], [requests], pause_seconds=0.25).run_all()
    assert {reply.outcome for reply in replies} == {OK}

    console.sign_in(first)
    expect(
        page.get_by_text("All drives work, and the store can lose any 2 of them.")
    ).to_be_visible()
    expect(page.get_by_role("img", name=re.compile("Throughput.*highest [1-9]"))).to_be_visible()
    expect(page.get_by_text(f"{len(objects)} objects in 1 bucket")).to_be_visible()
    console.save_picture("console-overview", is_whole_page=False)

    failed = cluster.nodes[1].drive(2)
    unmount(failed)
    console.visit("/nodes")
    expect(page.get_by_title(f"{failed} of node store2")).to_contain_text("Missing")
    console.save_picture("console-drives", is_whole_page=False)
