"""A node finds and repairs damage, reports what it cannot repair, and keeps the operator's settings across restarts."""

import random
import signal
import subprocess

import pytest

from cli import exits
from cli.client import send_request
from cluster.admin.api.drives import ListDrives
from cluster.admin.api.healing import GetRepairStatus, GetScrubStatus
from tests.support.e2e.client import Client
from tests.support.e2e.commands import json_output
from tests.support.e2e.index_damage import ask
from tests.support.e2e.node import UNFORKED, lose_directory, running_node
from tests.support.e2e.shard_damage import damage
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
SIZES = (300_000, 5 << 20)


def check_all(node):
    """Scrubs all drives, waits for the end, and returns the number of corruptions found."""

    def read_scrubs():
        return {row.drive: row.scrub for row in send_request(node.state, ListDrives())}

    def has_ended():
        scrubs = read_scrubs().items()
        return all(
            one.progress == 1 and one.begun_ms != before[drive].begun_ms for drive, one in scrubs
        )

    before = read_scrubs()
    json_output(node, "scrub", "start")
    block_until(has_ended, describe=read_scrubs)
    return json_output(node, "scrub", "status")["corruptions"]


def wait_healed(node):
    block_until(lambda: send_request(node.state, GetRepairStatus()).missing_shards == 0)


@pytest.mark.long
def test_damage_that_no_client_has_read_is_found_and_repaired(tmp_path):
    with running_node(tmp_path) as node:
        client = Client(node.endpoint, node.access_key, node.secret_key)
        client.ask("PUT", "/bucket")
        bodies = {f"/bucket/{size}": random.Random(size).randbytes(size) for size in SIZES}
        for path, body in bodies.items():
            assert client.ask("PUT", path, body)[0] == 200
        assert check_all(node) == 0
        damage(node, bodies, 1)  # with more drives, a repair may find damage before the check does
        assert check_all(node) == len(SIZES)
        wait_healed(node)
        damage(node, bodies, 1, 2)
        assert check_all(node) >= len(SIZES)
        wait_healed(node)
        assert check_all(node) == 0
        damage(node, bodies, 3, 4)  # now the repaired shards are needed
        for path, body in bodies.items():
            assert client.ask("GET", path)[2] == body
        shown = node.storectl("cluster", "status").stdout
        assert "all data was scrubbed within the last" in shown
        client.close()


@pytest.mark.long
def test_an_unrepairable_object_is_reported_until_it_is_readable_again(tmp_path):
    with running_node(tmp_path, drives=3) as node:
        client = Client(node.endpoint, node.access_key, node.secret_key)
        client.ask("PUT", "/photos")
        body = random.Random(1).randbytes(300_000)
        assert client.ask("PUT", "/photos/summer/1.jpg", body)[0] == 200
        intact = damage(node, ["/photos/summer/1.jpg"], 1, 2)
        check_all(node)
        (lost,) = block_until(lambda: json_output(node, "heal", "status")["lost"])
        assert lost == {
            "bucket": "photos", "key": "summer/1.jpg", "shards": 1, "needed": 2, "version_id": "null",
            "upload_id": "", "part": 0, "metadata": False, "holds_up": [],
        }  # fmt: skip
        assert "summer/1.jpg" in node.storectl("heal", "status").stdout
        for path, data in intact.items():
            path.write_bytes(data)
        wait_healed(node)
        assert client.ask("GET", "/photos/summer/1.jpg")[2] == body
        client.close()


def test_a_pause_survives_a_restart(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        assert json_output(node, "heal", "speed", "50") == {
            "paused": False,
            "mib_per_second": 50,
            "scrub_window": None,
        }
        assert json_output(node, "heal", "pause")["paused"] is True
        assert node.storectl("heal", "speed", "fast").returncode == 3
        assert node.stop() == 0
        node.start()
        block_until(lambda: json_output(node, "heal", "status")["paused"] is not None)
        status = json_output(node, "heal", "status")
        assert (status["paused"], status["mib_per_second"]) == (True, 50)
        assert "heal resume" in node.storectl("scrub", "start").stdout
        assert json_output(node, "heal", "speed", "max") == {
            "paused": True,
            "mib_per_second": None,
            "scrub_window": None,
        }
        assert json_output(node, "heal", "resume")["paused"] is False


@pytest.mark.long
def test_the_scrub_window_is_exported_applied_and_reported_if_it_is_too_short(
    tmp_path, monkeypatch
):
    def is_too_short():
        return any(
            "scrub window" in one for one in json_output(node, "cluster", "status")["warnings"]
        )

    monkeypatch.setenv("STORECTL_HEALING_SCRUB_DAYS", "2")
    with running_node(tmp_path, drives=1) as node:
        assert "22:00-06:00" in node.storectl("scrub", "window", "nights").stderr
        assert json_output(node, "scrub", "window", "sat-sun 1:00-5:00") == {
            "window": "Sat,Sun 01:00-05:00"
        }
        assert "Widen" in node.storectl("scrub", "start", "--wait").stdout
        block_until(is_too_short)
        (file := tmp_path / "store.yaml").write_text(node.storectl("export").stdout)
        assert json_output(node, "scrub", "window", "always") == {"window": None}
        block_until(lambda: not is_too_short())
        assert "+ scrub_window" in node.storectl("apply", str(file)).stdout
        assert "nothing to change" in node.storectl("apply", str(file)).stdout
        assert json_output(node, "scrub", "window") == {"window": "Sat,Sun 01:00-05:00"}


@pytest.mark.long
def test_the_wait_for_a_scrub_ends_if_the_quorum_is_lost_meanwhile(tmp_path):
    with running_node(tmp_path, drives=2) as node:
        ask(node, "PUT")
        assert ask(node, "PUT", "key", body=bytes(5 << 20))[0] == 200
        json_output(node, "heal", "speed", "1")
        command = [*UNFORKED, "scrub", "start", "--wait", "--state", str(node.state)]
        scrub = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        try:
            assert "being scrubbed" in scrub.stdout.readline()
            scrub.send_signal(signal.SIGSTOP)
            lose_directory(node.drive(2))
            block_until(lambda: send_request(node.state, GetScrubStatus()).tiers is None)
            scrub.send_signal(signal.SIGCONT)
            _, errors = scrub.communicate(timeout=120)
        finally:
            scrub.kill()
            scrub.wait()
        assert scrub.returncode == exits.UNAVAILABLE
        assert "without a quorum" in errors


def test_a_scrub_reports_only_what_it_has_verified(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        ask(node, "PUT")
        assert ask(node, "PUT", "key", body=bytes(600_000))[0] == 200
        assert "no object was decoded" in node.storectl("scrub", "start", "--wait").stdout

        json_output(node, "heal", "pause")
        damage(node, ["/bucket/key"], 1)
        json_output(node, "scrub", "start")
        report = json_output(node, "scrub", "status")
        assert (report["progress"], report["verdict"]["outcome"]) == (0, "scrubbing")
        json_output(node, "heal", "resume")

        # The second scrub finds the shard in the repair queue, and then in its file.
        assert [check_all(node), check_all(node)] == [1, 1]
        assert ask(node, "DELETE", "key")[0] == 204
        wait_healed(node)
        assert check_all(node) == 0

        node.stop()
        node.start()
        assert "repaired: not known" in node.storectl("scrub", "status").stdout
