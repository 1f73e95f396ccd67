"""What the console says about a bucket without CORS rules is what the node does."""

import pytest
from playwright.sync_api import expect

from tests.support.console.driver import ADMIN_LISTENER
from tests.support.e2e.node import running_node
from tests.support.identity.clients import aws_client

pytestmark = [pytest.mark.e2e, pytest.mark.long]


@pytest.mark.parametrize(
    ("extensions", "origins", "text"),
    [
        ("iam", "", "browsers do not let such scripts"),
        ("minio", "", "allows the scripts of all websites"),
        ("minio", "https://a.example", "allows the scripts of https://a.example"),
    ],
)
def test_the_page_names_the_default(console, tmp_path, monkeypatch, extensions, origins, text):
    monkeypatch.setenv("STORECTL_NODE_EXTENSIONS", extensions)
    monkeypatch.setenv("MINIO_API_CORS_ALLOW_ORIGIN", origins)
    with running_node(tmp_path, drives=1, arguments=ADMIN_LISTENER) as node:
        aws_client("s3", node, node.access_key, node.secret_key).create_bucket(Bucket="data")
        console.sign_in(node)
        console.visit("/buckets/data/permissions")
        expect(console.page.get_by_text("There are no rules")).to_contain_text(text)
