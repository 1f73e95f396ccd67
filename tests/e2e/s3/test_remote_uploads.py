"""The S3 client finds the open uploads of any key."""

import time
from contextlib import aclosing

import pytest

from s3.remote import RemoteObject, RemoteRequest, RemoteS3
from tests.support.e2e.node import running_node

pytestmark = pytest.mark.e2e


async def test_the_upload_of_a_key_with_a_control_character_is_aborted(tmp_path):
    key = "a\x01 b+c"
    with running_node(tmp_path, drives=1) as node:
        client = RemoteS3(node.endpoint, node.access_key, node.secret_key, now=time.time)
        async with aclosing(client):
            await client.call(RemoteRequest("PUT", "data"))
            remote = RemoteObject(client, "data", key)
            await client.call(remote.request("POST", {"uploads": ""}))
            await remote.abort_uploads()
            listing = RemoteRequest("GET", "data", query={"uploads": "", "encoding-type": "url"})
            assert not (await client.document(listing)).all("Upload")
