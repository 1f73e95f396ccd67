"""Adding, changing and removing a role, and its inline policies."""

import pytest
from playwright.sync_api import expect

from cli.client import send_request
from cluster.admin.api import iam
from cluster.admin.api.inline_policies import GetInlinePolicy, SetInlinePolicy
from cluster.admin.api.roles import ListRoles
from tests.e2e.console.steps import choose, fill_form, submit
from tests.support.console.driver import ADMIN_LISTENER
from tests.support.e2e.node import running_node
from tests.support.identity.clients import allowing, policy_of, trusting

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def test_a_role_is_added_changed_and_removed(console, tmp_path):
    with running_node(tmp_path, drives=1, arguments=ADMIN_LISTENER) as node:
        page, row = console.page, console.page.get_by_role("row", name="auditor")
        send_request(node.state, iam.AddUser("ann"))
        console.sign_in(node)
        console.visit("/access/roles")
        console.press("Add role")
        fill_form(page, {"Name": "auditor", "Trust policy": policy_of(trusting("root:user/ann"))})
        submit(console, "Add role")
        expect(row).to_contain_text("user/ann")

        send_request(node.state, SetInlinePolicy("role", "auditor", "own", allowing("s3:*")))
        choose(page, "auditor", "Policies")
        page.get_by_role("checkbox", name="readonly").check()
        submit(console, "Save")
        expect(row).to_contain_text("own (inline)")
        expect(row).to_contain_text("readonly")
        console.check("roles")
        choose(page, "auditor", "Trust policy")
        fill_form(page, {"Trust policy": policy_of(trusting("root:root"))})
        submit(console, "Save")
        expect(row).not_to_contain_text("user/ann")

        choose(page, "auditor", "Inline policy own")
        fill_form(page, {"Policy document": allowing("s3:GetObject")})
        submit(console, "Save")
        stored = send_request(node.state, GetInlinePolicy("role", "auditor", "own"))
        assert stored.document == allowing("s3:GetObject")
        console.visit("/access/roles")
        choose(page, "auditor", "Inline policy own")
        page.get_by_role("checkbox", name="Delete this policy").check()
        submit(console, "Save")
        expect(row).not_to_contain_text("inline")

        choose(page, "auditor", "Delete")
        submit(console, "Delete")
        assert send_request(node.state, ListRoles()) == []
