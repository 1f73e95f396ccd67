"""An operator learns of a failing disk from any node, and damaged small files keep no node from starting."""

import json
import re

import pytest

from cluster.state.mirror import MIRROR
from tests.support.bit_rot import rot
from tests.support.e2e.client import client_of
from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.node import NO_RESERVE, running_node
from tests.support.metrics.scraping import ADMIN_LISTENER, Scraper, create_token
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e


def test_a_store_of_one_drive_starts_with_a_changed_digit_in_each_state_file(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        with client_of(node) as client:
            client.ask("PUT", "/bucket")
        node.stop()
        key, files = (node.state / "cluster.key").read_bytes(), list(node.state.glob("*.*"))
        for file in files:
            rot(file, re.sub(rb"\d", b"9", file.read_bytes()))
        (secret := tmp_path / "secret").write_bytes(bytes(65))
        node.arguments = ("--secret-file", str(secret))
        node.start()
        assert [drive["state"] for drive in node.status()["drives"]] == ["active"]
        assert (node.state / "cluster.key").read_bytes() == key
        for file in files:
            node.wait_logged(f"StateFileDamaged path={file}")
        node.wait_logged("JoinFileDamaged")
        rot(node.state / MIRROR / "cluster.key", b"")
        node.storectl("scrub", "start")
        block_until(lambda: key in (node.state / MIRROR / "cluster.key").read_bytes())


@pytest.mark.long
def test_errors_that_clients_encounter_lead_to_advice_that_works(tmp_path):
    place = Place(settings=NO_RESERVE | ADMIN_LISTENER)
    with running_cluster(
        tmp_path, nodes=3, drives=2, workers=2, place_of=lambda _: place
    ) as cluster:
        owner, other = cluster.nodes[:2]
        path, keys = str(owner.drive(1)), [f"/bucket/{number}" for number in range(12)]

        def errors():
            return json.loads(other.storectl("drive", "info", path, "--json").stdout)["disk_errors"]

        with client_of(owner) as client:
            client.ask("PUT", "/bucket")
            for number, key in enumerate(keys):
                client.ask("PUT", key, bytes(1_000_000 + number))
            owner.wait_for_shards(*keys)
            owner.storectl("heal", "pause")
            for shard in owner.drive(1).glob("shards/*/*"):
                rot(shard, shard.read_bytes().replace(bytes(1000), b"\1" * 1000, 1))
            for key in keys * 3:
                client.ask("GET", key)
        assert 0 < errors()["checksum"] <= 12
        owner.storectl("heal", "resume")
        owner.storectl("scrub", "start", "--wait")
        owner.stop()
        owner.start()
        cluster.wait_connected()
        assert "0/0/12" in other.storectl("drive", "list").stdout
        metrics = Scraper(owner, create_token(owner, "admin:GetMetrics"))
        metrics.has("drive_errors_total", 12, path=path, kind="checksum")
        metrics.has("drive_errors_growing", 1, path=path)
        (advice,) = (one for one in other.status()["warnings"] if "Replace the disk" in one)
        assert advice in other.storectl("doctor", "--json").stdout
        retire, clear = (one.split() for one in re.findall(r"run `storectl (.*?)`", advice))
        assert other.storectl(*clear).returncode == 0
        assert errors()["checksum"] == 0
        owner.drive(3).mkdir()
        assert owner.storectl("drive", "add", str(owner.drive(3)), "--yes").returncode == 0
        retired = other.storectl(*retire, "--yes")
        assert retired.returncode == 0, retired.stderr
