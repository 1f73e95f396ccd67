"""`storectl layout code` on a real node refuses invalid changes, and clients see no difference in a recoded object."""

import base64
import hashlib
from contextlib import closing

import pytest

from cli import exits
from tests.support.certificates import make_files
from tests.support.e2e.client import Client
from tests.support.e2e.commands import json_output, refused
from tests.support.e2e.ledger import filled_ledger
from tests.support.e2e.node import running_node
from tests.support.e2e.retries import body
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
KEY = bytes(range(32))
CUSTOMER_KEY = {
    "x-amz-server-side-encryption-customer-algorithm": "AES256",
    "x-amz-server-side-encryption-customer-key": base64.b64encode(KEY).decode(),
    "x-amz-server-side-encryption-customer-key-md5": base64.b64encode(
        hashlib.md5(KEY, usedforsecurity=False).digest()
    ).decode(),
}
LOCKED = {
    "x-amz-object-lock-mode": "COMPLIANCE",
    "x-amz-object-lock-retain-until-date": "2100-01-01T00:00:00Z",
    "content-md5": base64.b64encode(
        hashlib.md5(body(200_000), usedforsecurity=False).digest()
    ).decode(),
}
# By key: the headers of its PUT and of its GET.
OBJECTS = {
    "plain": ({"x-amz-meta-colour": "blue"}, {}),
    "locked": (LOCKED, {}),
    "encrypted": ({"x-amz-server-side-encryption": "AES256"}, {}),
    "customer": (CUSTOMER_KEY, CUSTOMER_KEY),
}


def connect(node):
    return closing(Client(node.endpoint, node.access_key, node.secret_key))


def describe(node):
    """Returns all that a client sees of the bucket."""
    with connect(node) as client:
        seen = [client.ask("GET", "/kept", query="versions")[2]]
        for key, (_, headers) in OBJECTS.items():
            status, received, content = client.ask("GET", f"/kept/{key}", headers=headers)
            assert (status, content) == (200, body(200_000))
            seen.append(
                {
                    n: v
                    for n, v in received.items()
                    if n != "date" and "-id-2" not in n and "request" not in n
                }
            )
    return seen


def code_of(node, key):
    return json_output(node, "object", "inspect", "kept", key)["parts"][0]["code"]


def refusal(node, *arguments):
    status, text = refused(node, "layout", "code", *arguments, "--yes")
    assert status == exits.CONFIG
    return " ".join(text.split())


@pytest.mark.long
def test_a_change_of_the_code_is_planned_paused_resumed_after_a_crash_and_unseen_by_clients(
    tmp_path, monkeypatch
):
    make_files(tmp_path)  # SSE-C needs TLS
    monkeypatch.setenv("STORECTL_S3_TLS_CERTIFICATE", str(tmp_path / "cert.pem"))
    monkeypatch.setenv("STORECTL_S3_TLS_KEY", str(tmp_path / "key.pem"))
    with running_node(tmp_path, drives=3, arguments=("--erasure=3+0",)) as node:
        with connect(node) as client:
            client.ask("PUT", "/kept", headers={"x-amz-bucket-object-lock-enabled": "true"})
            for key, (headers, _) in OBJECTS.items():
                assert client.ask("PUT", f"/kept/{key}", body(200_000), headers=headers)[0] == 200
        before = describe(node)
        assert node.status()["code_advice"]["code"] == "2+1"
        assert "needs 3 more drives" in refusal(node, "4+2")
        assert "has the code 3+0 already" in refusal(node, "3+0")
        assert "is not an erasure code" in refusal(node, "six")
        plan = json_output(node, "layout", "code", "2+1", "--dry-run")
        assert [plan[one]["tolerates_drives"] for one in ("before", "after")] == [0, 1]
        assert plan["rewritten_bytes"] >= len(OBJECTS) * 200_000
        assert node.status()["code_change"] is None

        json_output(node, "heal", "pause")
        json_output(node, "layout", "code", "2+1", "--yes", "--no-wait")
        block_until(lambda: node.status()["code"] == "2+1")
        status = node.status()
        assert status["code_change"]["progress"]["waits_because"] == "background work is paused"
        assert (status["tolerates"]["drives"], status["has_parity"]) == (0, False)
        node.kill()
        node.start()  # with the code of its first start
        assert code_of(node, "plain") == "3+0"
        json_output(node, "heal", "resume")
        block_until(lambda: node.status()["code_change"] is None)

        assert {code_of(node, key) for key in OBJECTS} == {"2+1"}
        status = node.status()
        assert (status["tolerates"]["drives"], status["code_advice"]) == (1, None)
        assert "--force" in refusal(node, "3+0")
        node.drive(1).rename(tmp_path / "away")
        assert describe(node) == before


def test_a_start_with_another_code_names_the_command_that_changes_it(tmp_path):
    with running_node(tmp_path, drives=3) as node:
        node.stop()
        node.arguments = ("--erasure=1+1",)
        node.start(wait=False)
        assert node.wait_stopped() == exits.CONFIG
        assert "`storectl layout code 1+1`" in " ".join(node.log.read_text().split())


def test_the_advice_does_not_count_a_new_drive_that_has_failed(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        for number in 2, 3:
            node.drive(number).mkdir()
            json_output(node, "drive", "add", str(node.drive(number)), "--yes", "--force")
        assert node.status()["code_advice"]["code"] == "2+1"
        node.drive(3).rename(tmp_path / "away")
        block_until(lambda: any(one["state"] == "missing" for one in node.status()["drives"]))
        assert node.status()["code_advice"]["code"] == "1+1"


@pytest.mark.long
def test_the_advice_for_a_drive_that_blocks_a_change_is_not_to_wait_for_that_change(tmp_path):
    with running_node(tmp_path, drives=4, arguments=("--erasure=3+1",)) as node:
        json_output(node, "heal", "pause")
        json_output(node, "layout", "code", "2+1", "--yes", "--no-wait")
        retire = "drive", "retire", str(node.drive(4)), "--yes"
        assert "has ended" in refused(node, *retire)[1]
        node.drive(4).rename(tmp_path / "away")
        block_until(lambda: any(one["state"] == "missing" for one in node.status()["drives"]))
        assert refused(node, *retire)[1].endswith("the store needs 1 more drive.\n")


@pytest.mark.long
def test_a_change_under_load_sends_no_event_and_keeps_listings_and_usage_exact(tmp_path):
    with (
        running_node(tmp_path / "node", drives=4, arguments=("--erasure=2+1",)) as node,
        filled_ledger([node]) as ledger,
    ):
        with ledger.working():
            json_output(node, "layout", "code", "3+1", "--yes")
        assert not ledger.failures
        ledger.check()
        ledger.check_events()
