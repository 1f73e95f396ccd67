"""Lifecycle rules on a real node, with days that last one second."""

import pytest

from tests.support.e2e.client import Client
from tests.support.e2e.expiry_rules import RULES
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e


def test_objects_and_uploads_expire_on_time(tmp_path):
    short = NO_RESERVE | {"STORECTL_S3_LIFECYCLE_DAY_SECONDS": "1", "STORECTL_S3_UPLOAD_DAYS": "1"}
    node = NodeProcess(tmp_path, 1, "AKEXPIRY", "a-secret-for-expiry", settings=short)
    node.drive(1).mkdir()
    node.start()
    client = Client(node.endpoint, node.access_key, node.secret_key)
    try:
        assert client.ask("PUT", "/bucket")[0] == 200
        assert client.ask("PUT", "/bucket", RULES, "lifecycle")[0] == 200
        for name in ("tmp/gone", "stays"):
            assert client.ask("PUT", f"/bucket/{name}", b"x")[0] == 200
        assert client.ask("POST", "/bucket/big", b"", "uploads")[0] == 200
        block_until(lambda: client.ask("GET", "/bucket/tmp/gone")[0] == 404)
        block_until(lambda: b"<Upload>" not in client.ask("GET", "/bucket", b"", "uploads")[2])
        assert client.ask("GET", "/bucket/stays")[0] == 200
        node.wait_logged("Expired bucket=bucket")
        assert node.stop() == 0
    finally:
        client.close()
        if node.process is not None:
            node.kill()
