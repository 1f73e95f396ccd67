"""Headless Chromium for the tests of the console. A module of tests provides the node or the cluster."""

import pytest

from tests.console.driver import DESKTOP, Console, running_browser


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
