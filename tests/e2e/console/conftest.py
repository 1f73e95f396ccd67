"""Headless Chromium for the tests of the console. Each module has a node of its own, and may define another."""

import pytest

from tests.support.console.driver import ADMIN_LISTENER
from tests.support.e2e.node import running_node


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with running_node(tmp_path_factory.mktemp("node"), drives=2, arguments=ADMIN_LISTENER) as node:
        yield node


@pytest.fixture
def page(console, node):
    """The page, with root signed in."""
    console.sign_in(node)
    return console.page
