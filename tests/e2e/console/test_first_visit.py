"""A new user opens the S3 port in a browser, arrives at the console, and finds the documentation there."""

import pytest
from playwright.sync_api import expect

from tests.support.console.driver import ADMIN_LISTENER
from tests.support.e2e.node import running_node

pytestmark = pytest.mark.e2e


@pytest.fixture
def node(tmp_path):
    """Six directories on one disk, as after `make start`."""
    with running_node(tmp_path, arguments=ADMIN_LISTENER) as node:
        yield node


@pytest.mark.long
def test_the_s3_port_leads_to_the_console_and_that_to_the_docs(console, node):
    page = console.page
    page.goto(node.endpoint)
    assert page.url.startswith(node.admin_url)
    console.submit_password(node.access_key, node.secret_key)
    expect(page.get_by_text("But not a disk that they share", exact=True)).to_be_visible()
    console.save_picture("first-overview")

    with page.expect_popup() as opened:
        page.get_by_role("link", name="Documentation").click()
    docs = opened.value
    docs.get_by_role("link", name="Use the web console").click()
    expect(docs.get_by_role("heading", name="Replace a failed drive")).to_be_visible()
    expect(docs.get_by_role("img").first).not_to_have_js_property("naturalWidth", 0)
    docs.goto(f"{node.admin_url}/docs/")
    expect(docs.get_by_role("link", name="Use the web console")).to_be_visible()
    docs.close()
