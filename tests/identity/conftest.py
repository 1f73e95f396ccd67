"""One real node with two gateways and an admin listener, which the tests of this directory share."""

import pytest

from tests.admin.callers import LISTENING
from tests.e2e.node import running_node
from tests.identity.clients import aws_client


@pytest.fixture(scope="package")
def node(tmp_path_factory):
    arguments = (*LISTENING, "--workers", "2")
    with running_node(tmp_path_factory.mktemp("identity"), drives=1, arguments=arguments) as node:
        root = aws_client("s3", node, node.access_key, node.secret_key)
        root.create_bucket(Bucket="data")
        for key in ("open/1", "shut/1"):
            root.put_object(Bucket="data", Key=key, Body=b"hello")
        yield node
        assert " bug " not in node.log.read_text()
