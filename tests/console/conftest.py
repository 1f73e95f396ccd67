"""Headless Chromium for the tests of the console. Each module has a node of its own, and may define another."""

import pytest

from tests.console.driver import ADMIN_LISTENER, DESKTOP, Console, running_browser
from tests.e2e.node import running_node


@pytest.fixture(scope="module")
def browser():
    with running_browser() as browser:
        yield browser


@pytest.fixture
def console(browser, request):
    """A new browser profile. Any error in its JavaScript console, or a violation of the CSP, fails the test."""
    with browser.new_context(viewport=DESKTOP, locale="en-GB") as context:
        console = Console(context.new_page())
        yield console
        console.save_picture(f"end-of-{request.node.name}")
    assert not console.problems, "\n".join(console.problems)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with running_node(tmp_path_factory.mktemp("node"), drives=2, arguments=ADMIN_LISTENER) as node:
        yield node


@pytest.fixture
def page(console, node):
    """The page, with root signed in."""
    console.sign_in(node)
    return console.page
