"""One real node with two gateways and an admin listener, which the tests of one file share."""

import pytest

from tests.support.e2e.callers import LISTENING
from tests.support.identity.clients import aws_client
from tests.support.identity.iam_node import running_iam_node


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with running_iam_node(
        tmp_path_factory.mktemp("identity"), *LISTENING, "--workers", "2"
    ) as node:
        root = aws_client("s3", node, node.access_key, node.secret_key)
        root.create_bucket(Bucket="data")
        for key in ("open/1", "shut/1"):
            root.put_object(Bucket="data", Key=key, Body=b"hello")
        yield node
        assert " bug " not in node.log.read_text()
