"""One real node with two gateways and an admin listener, which the tests of this directory share."""

import pytest

from tests.admin.callers import LISTENING
from tests.e2e.node import running_node
from tests.identity.clients import aws_client


def running_iam_node(root, *arguments):
    """Returns a node with the extension iam, and with an audit log in `root`."""
    config = root / "storectl.toml"
    config.write_text(f'node.extensions = ["iam"]\naudit.file = "{root}/audit.jsonl"\n')
    return running_node(root, drives=1, arguments=(*arguments, "--config", str(config)))


@pytest.fixture(scope="package")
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
