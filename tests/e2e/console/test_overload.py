"""What clients and operators see when a node has more uploads than it can store, or a limping drive."""

import contextlib
import os
import resource

import pytest
from playwright.sync_api import expect

from cluster.base.fair_budget import MAX_WAITING_KEYS
from tests.support.console.driver import ADMIN_LISTENER
from tests.support.e2e.client import ask, client_of
from tests.support.e2e.node import running_node
from tests.support.load.clients import KIB, OK, Clients, Request, create_bucket
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]
BODY = os.urandom(60 * KIB)


@pytest.fixture
def node(tmp_path):
    settings = {"STORECTL_DRIVE_TIMEOUT_SECONDS": "120"}  # a drive that hangs stays in service
    with running_node(tmp_path, arguments=ADMIN_LISTENER, settings=settings) as node:
        create_bucket(node)
        yield node


def inject(node, fault, drives):
    for drive in drives:
        result = node.storectl("chaos", "drive", fault, drive["drive"], "--i-may-lose-data")
        assert result.returncode == 0, result.stderr


def test_a_full_queue_refuses_at_once_and_finishes_what_it_holds(node, page):
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    drives = node.status()["drives"][:3]
    inject(node, "hang", drives)
    with contextlib.ExitStack() as stack:
        uploads = [
            stack.enter_context(client_of(node)).begin("PUT", f"/load/{number}", BODY, len(BODY))
            for number in range(MAX_WAITING_KEYS + 200)
        ]

        def find_refusal():
            with client_of(node) as client, contextlib.suppress(TimeoutError):
                client.connection.timeout = 1
                return client.ask("PUT", "/load/refused", BODY)[2]

        assert b"<Code>SlowDown<" in block_until(find_refusal)
        assert "at capacity" in node.storectl("cluster", "status").stdout
        page.reload()
        expect(page.locator("main")).to_contain_text("at its capacity")

        inject(node, "heal", drives)
        answers = [upload.getresponse().read() for upload in uploads]
    assert answers.count(b"") > 100
    for number, answer in enumerate(answers):
        status, body = ask(node, "GET", f"/load/{number}")
        assert status == 404 if b"<Code>SlowDown<" in answer else (answer, body) == (b"", BODY)


def test_a_limping_drive_is_named(node, page):
    slow = node.status()["drives"][0]
    inject(node, "slow", [slow])
    puts = (Request("PUT", str(number), 256 * KIB) for number in range(10_000))
    clients = Clients([node], [puts], pause_seconds=0.05)
    with clients.running():
        block_until(lambda: node.status()["slow_drives"])
        (warning,) = (text for text in node.status()["warnings"] if "far slower" in text)
        assert slow["path"] in warning
        page.reload()
        expect(page.locator("main")).to_contain_text("1 drive is far slower")
    assert {reply.outcome for reply in clients.replies} == {OK}
