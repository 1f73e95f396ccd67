"""The server on which the tests keep their tiers."""

import pytest

from tests.support.e2e.cluster import free_port
from tests.support.e2e.node import running_node


@pytest.fixture(scope="module")
def remote(tmp_path_factory):
    arguments = ("--erasure=1+0", f"--listen=127.0.0.1:{free_port()}")
    with running_node(tmp_path_factory.mktemp("remote"), drives=1, arguments=arguments) as started:
        yield started
