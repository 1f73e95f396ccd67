"""Fixtures for the tests of clusters."""

import contextlib

import pytest

from tests.support.e2e.lan import NoNamespacesError, open_lan


@pytest.fixture
def lan():
    with contextlib.ExitStack() as made:
        try:
            network = made.enter_context(open_lan(3))
        except NoNamespacesError as error:
            pytest.skip(f"network namespaces cannot be made here: {error}")
        yield network
