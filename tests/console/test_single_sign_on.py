"""Signing in to the console through a real provider, which is another site than the node."""

import pytest
from playwright.sync_api import expect

from cli.client import send_request
from cluster.admin.api.providers import PolicyGrant, ProviderSettings, SetProvider
from tests.console.driver import ADMIN_LISTENER
from tests.e2e.node import running_node
from tests.identity.provider import running_provider

pytestmark = pytest.mark.e2e
FORM = """<link rel="icon" href="data:,"><form method="post">
<button name="sub" value="ann">ann</button><button name="sub" value="bob">bob</button></form>"""


def test_a_provider_signs_in_those_whom_a_grant_matches(console, tmp_path):
    page = console.page

    def sign_in(subject):
        page.get_by_role("link", name="Continue with Example Corp").click()
        page.get_by_role("button", name=subject).click()

    with (
        running_node(tmp_path, drives=1, arguments=ADMIN_LISTENER) as node,
        running_provider(tmp_path) as provider,
    ):
        grants = (PolicyGrant("consoleAdmin", {"groups": "ops"}),)
        settings = ProviderSettings(
            provider.issuer, grants=grants, client_id="console", label="Example Corp"
        )
        send_request(node.state, SetProvider("corp", settings, "secret"))
        # The provider's own page links to a style sheet on the internet.
        page.route(
            f"{provider.issuer}/oauth2/authorize?*",
            lambda route: (
                route.continue_()
                if route.request.method == "POST"
                else route.fulfill(content_type="text/html", body=FORM)
            ),
        )
        provider.set_claims("ann", groups=["ops"])
        page.goto(node.admin_url.replace("127.0.0.1", "localhost"))
        sign_in("bob")
        expect(page.get_by_role("alert").first).to_contain_text("you have no permissions here")
        console.check("single-sign-on")
        sign_in("ann")
        expect(page.locator(".shell h1")).to_be_visible()
        expect(page.get_by_text("oidc:corp:ann").first).to_be_attached()
