"""The first overview of a working store does not read like a fault."""

import pytest
from playwright.sync_api import expect

from tests.support.console.driver import ADMIN_LISTENER
from tests.support.e2e.node import running_node

pytestmark = [pytest.mark.e2e, pytest.mark.long]


@pytest.mark.parametrize(("drives", "label"), [(1, "One drive"), (6, "Shared disk")])
def test_the_verdict_of_a_new_store_is_blue(console, tmp_path, drives, label):
    with running_node(tmp_path, drives=drives, arguments=ADMIN_LISTENER) as node:
        console.sign_in(node)
        console.visit("/overview")
        verdict = console.page.get_by_role("region", name="Verdict")
        expect(verdict).to_contain_text(label)
        expect(verdict).to_contain_class("info")
        console.page.goto("about:blank")  # it would poll the stopped node
