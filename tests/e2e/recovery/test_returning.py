"""A store whose disks all stall or fail for a while returns to service, and `drive readmit` needs no running node."""

import shutil

import pytest

from cli import exits
from cli.client import send_request
from cluster.admin.api.drives import ListDrives
from cluster.engine.local.index_damage.journal.entries import JOURNAL_FILE
from tests.e2e.recovery.failing_disks import BODY, break_disks, fail_disks, states, write
from tests.support.e2e.client import client_of
from tests.support.e2e.cluster import is_ready
from tests.support.e2e.commands import json_output, refused
from tests.support.e2e.live_index import read_live_index
from tests.support.e2e.node import NO_RESERVE, running_node
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def check(node, key):
    with client_of(node) as client:
        assert client.ask("GET", f"/kept/{key}")[::2] == (200, BODY)


def read_rows(node, number):
    """Returns the keys in a drive's index. The status does not tell whether a drive lacks a system register."""
    return read_live_index(
        node.drive(number), lambda index: set(index._db.execute("SELECT row FROM head"))
    )


def outcomes(node, *named):
    return {row["outcome"] for row in json_output(node, "drive", "readmit", *named)}


def test_a_node_of_two_workers_survives_a_stall_and_errors_of_all_disks(tmp_path):
    with running_node(tmp_path, drives=3, arguments=("--workers", "2")) as node:
        assert write(node, "before") == 200
        fail_disks(node, 1, 2, 3)
        answer = node.storectl("drive", "readmit", "--all")
        assert (answer.returncode, "stays out" in answer.stdout) == (exits.FAILED, True)
        assert node.stop() == exits.OK
        assert refused(node, "drive", "readmit")[0] == exits.USAGE
        assert refused(node, "drive", "readmit", "/nowhere")[0] == exits.NOT_FOUND
        assert "readmitted" in outcomes(node, "--all")
        assert outcomes(node, str(node.drive(1))) == {"healthy"}

        # With a short timeout, a busy machine would make healthy drives count as hung.
        node.settings = NO_RESERVE | {"STORECTL_DRIVE_TIMEOUT_SECONDS": "15"}
        node.start()
        break_disks(node, "hang", 1, 2, 3)
        assert write(node, "meanwhile") == 503
        block_until(lambda: "hung" in states(node))
        break_disks(node, "none", 1, 2, 3)
        block_until(lambda: set(states(node)) == {"active"})
        block_until(lambda: is_ready(node))  # which includes the gateway, once it has heard of that
        check(node, "before")
        assert write(node, "after") == 200


@pytest.mark.long
def test_a_faulty_drive_is_rebuilt_in_its_directory_only_while_the_others_can_fill_it(tmp_path):
    with running_node(tmp_path, drives=3) as node:
        assert write(node, "before") == 200
        fail_disks(node, 1, 2)
        status, message = refused(node, "drive", "replace", str(node.drive(1)), "--yes")
        assert (status, "storectl drive readmit" in message) == (exits.UNAVAILABLE, True)
        break_disks(node, "none", 2)
        block_until(lambda: states(node).count("active") == 2)
        json_output(node, "drive", "replace", str(node.drive(1)), "--yes")
        assert states(node) == ["active"] * 3
        check(node, "before")


@pytest.mark.long
def test_a_store_of_one_drive_says_how_to_recover_when_index_and_journal_are_damaged(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        assert write(node, "before") == 200
        fail_disks(node, 1)
        node.stop()
        shutil.copytree(node.drive(1), tmp_path / "intact")
        for file in *node.drive(1).glob("meta.db*"), node.drive(1) / JOURNAL_FILE:
            file.write_bytes(b"no database" * 1000)
        node.start(wait=False)
        assert node.process.wait(120) == exits.CONFIG
        node.process = None
        assert "the index is damaged" in node.log.read_text()
        assert "storectl salvage" in node.log.read_text()
        assert refused(node, "drive", "readmit", "--all")[0] == exits.FAILED
        shutil.rmtree(node.drive(1))
        (tmp_path / "intact").rename(node.drive(1))
        assert outcomes(node, "--all") == {"readmitted"}
        node.start()
        check(node, "before")


@pytest.mark.long
def test_objects_are_readable_again_after_more_indexes_were_damaged_than_the_code_has_parity(
    tmp_path,
):
    def count_damaged():
        rows = send_request(node.state, ListDrives())
        return sum("the index is damaged" in row.reason for row in rows)

    with running_node(tmp_path, drives=3) as node:
        assert write(node, "before") == 200
        node.wait_for_shards("/kept/before")
        # A forced recovery keeps only what the survivor has, which may have missed the root key pair a moment ago.
        block_until(lambda: read_rows(node, 1) | read_rows(node, 2) <= read_rows(node, 3))
        fail_disks(node, 1, 2)
        for number in (1, 2):
            for file in node.drive(number).glob("meta.db*"):
                file.unlink()
            (node.drive(number) / "meta.db").write_bytes(b"no database" * 1000)
        break_disks(node, "none", 1, 2)
        block_until(lambda: count_damaged() == 2)
        json_output(node, "cluster", "recover", "--old-members-stopped")
        json_output(node, "drive", "replace", "--yes", "--no-wait")
        block_until(lambda: states(node) == ["active"] * 3)
        check(node, "before")
