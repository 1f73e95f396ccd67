"""The console of a fork or a copy says on every page that it is not the original."""

import pytest
from playwright.sync_api import expect

from tests.support.console.driver import ADMIN_LISTENER
from tests.support.e2e.node import running_node
from tests.support.e2e.node_copies import copy_of, fork, running
from tests.support.tier.processes import run

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def test_a_fork_has_a_notice_until_it_is_promoted(console, tmp_path):
    with running_node(tmp_path, drives=1, arguments=ADMIN_LISTENER) as node:
        parent = node.status()["cluster"]
        assert node.stop() == 0
        fork(node, parent, "--same-paths")
        node.start()
        console.sign_in(node)
        console.visit("/buckets")
        notice = console.page.get_by_role("note").filter(has_text=f"Fork of cluster {parent[:8]}")
        expect(notice).to_contain_text("Turned off: replication, tiers, notifications")
        console.check("fork")
        run(node, "cluster", "promote", "--all", "--yes")
        console.visit("/overview")
        expect(notice).to_be_hidden()
        console.page.goto("about:blank")  # it would poll the stopped node


def test_a_copy_that_was_not_forked_has_a_notice(console, tmp_path):
    with running_node(tmp_path / "original", drives=1, arguments=ADMIN_LISTENER) as node:
        assert node.stop() == 0
    copy = copy_of(node, tmp_path / "copy")
    with running(copy):
        console.sign_in(copy)
        console.visit("/buckets")
        notice = console.page.get_by_role("note").filter(has_text="This store may be a copy")
        expect(notice).to_contain_text("Turned off: replication, tiers, notifications")
        console.page.goto("about:blank")
