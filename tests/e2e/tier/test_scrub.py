"""The scrub of a tier finds missing and corrupt copies, and every view of the store's health names them."""

import json
import random

import pytest

from cli import exits
from cli.client import send_request
from cluster.admin.api.healing import GetRepairStatus, GetScrubStatus, StartScrub
from cluster.admin.api.status import InspectObject
from cluster.base.ids import DataId
from cluster.objects.tier_health import MOST_LOST_COPIES
from ext.tier.scrubber import is_in_window
from tests.support.e2e.node import running_node
from tests.support.metrics.scraping import Scraper
from tests.support.replication.sites import Link, add_remote
from tests.support.tier.processes import QUICK, add_tier, ask, list_keys, move, run, transition_rule
from tests.support.waiting import block_until

DATA = random.Random(1).randbytes(600_000)


def start_node(root, settings=""):
    (root / "config.toml").write_text(
        f'{QUICK}{settings}\n[s3]\nlifecycle_day_seconds = 1e8\n[admin]\nlisten = "127.0.0.1:0"\n'
        "metrics_public = true\n"
    )
    return running_node(root, drives=1, arguments=(f"--config={root}/config.toml",))


def scrub(node):
    def find():
        return send_request(node.state, GetScrubStatus()).tiers[0]

    send_request(node.state, StartScrub())
    block_until(lambda: not (tier := find()).is_running or tier.problem)
    return find()


def lost_keys(node):
    return {one.key for one in send_request(node.state, GetRepairStatus()).lost_copies}


def output_of(node, *command, status=0):
    return " ".join(run(node, *command, status=status).split())


@pytest.mark.long
@pytest.mark.e2e
def test_losses_are_shown_everywhere_until_they_are_repaired_or_deleted(tmp_path, remote):
    with start_node(tmp_path) as node:
        add_tier(node, "COLD", remote, "scrubbed")
        ask(node, "PUT", "/data")
        for key in "deleted", "flipped", "intact", "read":
            ask(node, "PUT", f"/data/{key}", DATA)
        move(node, "data", "COLD")
        assert (scrub(node).copies, lost_keys(node)) == (4, set())
        paths = {
            key: "/scrubbed/" + send_request(node.state, InspectObject("data", key)).version.copy
            for key in ("deleted", "flipped", "read")
        }
        ask(remote, "DELETE", paths["read"])
        ask(node, "GET", "/data/read", status=(500,))
        block_until(lambda: lost_keys(node) == {"read"})
        ask(remote, "DELETE", paths["deleted"])
        assert "is lost: " in output_of(node, "object", "inspect", "data", "deleted")
        good = ask(remote, "GET", paths["flipped"])[1]
        ask(
            remote,
            "PUT",
            paths["flipped"],
            good[:300_000] + bytes([good[300_000] ^ 1]) + good[300_001:],
        )

        warning = "tier COLD has missing or corrupt copies (3)"
        assert warning in output_of(node, "scrub", "start", "--wait", status=exits.FAILED)
        assert warning in output_of(node, "tier", "list")
        for command in ("cluster", "status"), ("doctor",):
            assert warning in output_of(node, *command, status=exits.FAILED)
        assert "COLD data flipped null" in output_of(node, "heal", "status")
        assert "is lost: block 1" in output_of(node, "object", "inspect", "data", "flipped")
        assert "is present" in output_of(node, "object", "inspect", "data", "intact")
        Scraper(node).has("tier_lost_copies", 3, tier="COLD")
        node.wait_logged("TierCopyLost tier=COLD bucket=data key=deleted")

        ask(node, "DELETE", "/data/deleted")
        ask(node, "PUT", "/data/read", DATA)
        block_until(lambda: lost_keys(node) == {"flipped"})
        ask(remote, "PUT", paths["flipped"], good)
        assert scrub(node).lost == 0
        assert json.loads(run(node, "cluster", "status", "--json"))["tiers"][0]["warnings"] == []


@pytest.mark.long
@pytest.mark.e2e
def test_a_copy_that_the_tier_refuses_is_neither_intact_nor_lost(tmp_path, remote):
    with start_node(tmp_path) as node:
        add_tier(node, "COLD", remote, "refusing")
        ask(node, "PUT", "/data")
        ask(node, "PUT", "/data/key", DATA)
        move(node, "data", "COLD")
        copy = send_request(node.state, InspectObject("data", "key")).version.copy
        denial = {
            "Effect": "Deny",
            "Principal": "*",
            "Action": "s3:GetObject",
            "Resource": f"arn:aws:s3:::refusing/{copy}",
        }
        policy = json.dumps({"Version": "2012-10-17", "Statement": [denial]}).encode()
        ask(remote, "PUT", "/refusing", policy, "policy")
        output = run(node, "scrub", "start", "--wait", "--json", status=exits.UNAVAILABLE)
        report, _ = json.JSONDecoder().raw_decode(output)
        assert (report["tiers"][0]["unchecked"], report["verdict"]["outcome"]) == (1, "incomplete")
        ask(remote, "DELETE", "/refusing", b"", "policy")
        assert "no damage remains" in output_of(node, "scrub", "start", "--wait")

        node.stop()
        (tmp_path / "config.toml").write_text("")
        node.settings |= {"STORECTL_NODE_DISABLED_EXTENSIONS": "tier"}
        node.start()
        output = output_of(node, "scrub", "start", "--wait", status=exits.UNAVAILABLE)
        assert "the extension 'tier' is disabled" in output


@pytest.mark.e2e
@pytest.mark.long
def test_an_outage_is_not_a_loss_and_losses_beyond_the_list_limit_are_counted(tmp_path, remote):
    count, any_size = (
        MOST_LOST_COPIES + 5,
        {"x-amz-transition-default-minimum-object-size": "varies_by_storage_class"},
    )
    with start_node(tmp_path, "verify_gib = 0") as node, Link([remote]) as link:
        add_tier(node, "COLD", remote, "wiped")
        for bucket in "one", "two":
            ask(node, "PUT", f"/{bucket}")
            ask(node, "PUT", f"/{bucket}", transition_rule("COLD"), "lifecycle", any_size)
        for number in range(count):
            ask(node, "PUT", f"/{'two' if number % 2 else 'one'}/{number}", DATA[:20_000])
        for bucket in "one", "two":
            run(node, "tier", "run", bucket)
        add_remote(node, "wiped", link.endpoint, remote)
        link.cut()
        output = output_of(node, "scrub", "start", "--wait", status=exits.UNAVAILABLE)
        assert "are not being checked" in output
        assert "no damage remains" not in output
        assert lost_keys(node) == set()

        for key in list_keys(remote, "wiped"):
            ask(remote, "DELETE", f"/wiped/{key}")
        node.kill()
        link.is_cut = False
        node.start()  # the pass continues by itself
        block_until(lambda: not node.status()["tiers"][0]["is_running"])
        (tier,) = node.status()["tiers"]
        assert (tier["copies"], tier["lost"], tier["verified_bytes"]) == (count, count, 0)
        for one in send_request(node.state, GetRepairStatus()).lost_copies:
            ask(node, "DELETE", f"/{one.bucket}/{one.key}")
        block_until(lambda: (len(lost_keys(node)), node.status()["tiers"][0]["lost"]) == (5, 5))


def test_consecutive_windows_verify_every_copy_once():
    rng = random.Random(1)
    for copy_id in (DataId(rng.randbytes(16)) for _ in range(1000)):
        assert sum(is_in_window(copy_id, ((0.9 + turn / 4) % 1, 0.25)) for turn in range(4)) == 1
        assert not is_in_window(copy_id, (0.0, 0.0))
