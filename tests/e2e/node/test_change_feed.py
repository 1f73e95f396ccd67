"""An extension follows the change feed of a real node: every kind of write, across a kill, and with its meters."""

import contextlib
import json
import re

import pytest

from tests.support.e2e.client import Client
from tests.support.e2e.feed_follower import install_follower
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.metrics.scraping import (
    ADMIN_LISTENER,
    FEED_FAMILIES,
    QUEUE_LIMIT_FAMILIES,
    Scraper,
    rises,
)
from tests.support.waiting import eventually, read_complete_lines

TAGS = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
COMPLETE = "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part></CompleteMultipartUpload>"


def follower_node(root, drives):
    """Returns a node with the extension above, which has not been started."""
    install_follower(root / "site")
    settings = {
        "STORECTL_NODE_EXTENSIONS": "follower",
        "STORECTL_ADMIN_METRICS_PUBLIC": "true",
        "PYTHONPATH": str(root / "site"),
        "CHANGES": str(root / "changes"),
    }
    node = NodeProcess(
        root, drives, "AKFEED", "a-secret-for-the-feed", (), NO_RESERVE | ADMIN_LISTENER | settings
    )
    for number in range(1, drives + 1):
        node.drive(number).mkdir()
    return node


def write_in_every_way(client):
    def ask(*request, status=200, **options):
        answer = client.ask(*request, **options)
        assert answer[0] == status, answer
        return answer

    ask("PUT", "/bucket")
    ask("PUT", "/bucket/before", b"unseen")
    ask("PUT", "/bucket", query="follow=")
    ask("PUT", "/bucket/a", b"12345", headers={"x-amz-server-side-encryption": "AES256"})
    ask("PUT", "/bucket/a", b"refused", headers={"if-none-match": "*"}, status=412)
    ask("PUT", "/bucket/b", headers={"x-amz-copy-source": "/bucket/a"})
    ask("PUT", "/bucket/b", TAGS, query="tagging=")
    ask("DELETE", "/bucket/b", query="tagging=", status=204)
    upload = re.search(rb"<UploadId>(.*?)<", ask("POST", "/bucket/c", query="uploads=")[2])[
        1
    ].decode()
    etag = ask("PUT", "/bucket/c", b"part", query=f"partNumber=1&uploadId={upload}")[1]["etag"]
    ask("POST", "/bucket/c", COMPLETE.format(etag).encode(), query=f"uploadId={upload}")
    for key in ("a", "b", "c", "before", "absent"):
        ask("DELETE", f"/bucket/{key}", status=204)
    ask("DELETE", "/bucket", status=204)
    return [
        ["CREATED", "put", "a", 5],
        ["CREATED", "copy", "b", 5],
        ["UPDATED", "put-tags", "b", 5],
        ["UPDATED", "delete-tags", "b", 5],
        ["CREATED", "multipart", "c", 4],
        *(["REMOVED", "delete", *one] for one in (("a", 5), ("b", 5), ("c", 4), ("before", 6))),
    ]


@pytest.mark.e2e
def test_changes_outlive_their_bucket_and_a_kill(tmp_path):
    node, changes = follower_node(tmp_path, 3), tmp_path / "changes"
    metrics = Scraper(node)
    node.start()
    try:
        with (
            metrics.expecting(
                rises("feed_queued_changes_total", by=9),
                rises("feed_offered_changes_total", consumer="follower", outcome="unavailable"),
            ),
            contextlib.closing(Client(node.endpoint, node.access_key, node.secret_key)) as client,
        ):
            expected = write_in_every_way(client)
        node.kill()
        node.start()
        with metrics.expecting(
            rises("feed_offered_changes_total", outcome="done"), rises("feed_lag_seconds")
        ):
            changes.touch()

        def check():
            lines = sorted(set(read_complete_lines(changes)))
            assert [json.loads(line)[1:] for line in lines] == expected

        eventually(check)
    finally:
        node.kill()
    assert metrics.checked == FEED_FAMILIES - QUEUE_LIMIT_FAMILIES
