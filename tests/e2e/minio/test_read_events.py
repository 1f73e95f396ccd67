"""The events of reads, on a real node. tests/interop/test_like_minio.py compares their messages with MinIO's."""

import contextlib
import hashlib

import pytest

from cli.client import send_request
from ext.notifications.api import AddTarget, TargetSettings, WatchBucket
from tests.support.e2e.client import Client
from tests.support.e2e.short_start import running_in
from tests.support.notifications.receivers import Receiver, rules_xml
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
ROOT = {"MINIO_ROOT_USER": "the-root", "MINIO_ROOT_PASSWORD": "the-root-password"}
GET, HEAD = "s3:ObjectAccessed:Get", "s3:ObjectAccessed:Head"


@contextlib.contextmanager
def serving(data):
    line = ("server", str(data), "--address=127.0.0.1:0", "--console-address=127.0.0.1:0")
    with (
        running_in(data, line, ROOT | {"MINIO_DEFAULT_BUCKETS": "files"}) as node,
        contextlib.closing(Client(node.endpoint, *ROOT.values())) as s3,
    ):
        yield s3


def subscribe(data, s3, hook, *events):
    settings = TargetSettings(kind="webhook", url=hook.url)
    send_request(data / "storectl-state", AddTarget("hook", settings))
    rules = rules_xml("hook:webhook", events=events).replace(b"arn:storectl", b"arn:minio")
    assert s3.ask("PUT", "/files", rules, "notification")[0] == 200


def test_targets_and_watchers_get_the_reads_that_they_name(tmp_path):
    data, state = tmp_path / "data", tmp_path / "data/storectl-state"
    with Receiver() as hook, serving(data) as s3:
        subscribe(data, s3, hook, GET)
        encrypted = {"x-amz-server-side-encryption": "AES256", "content-type": "a/b"}
        etag = s3.ask("PUT", "/files/a", b"hello", headers=encrypted)[1]["etag"].strip('"')
        assert etag == hashlib.md5(b"hello").hexdigest()
        cursor = send_request(state, WatchBucket("files", events=(HEAD,))).cursor
        assert s3.ask("GET", "/files/missing")[0] == 404
        assert s3.ask("GET", "/files/a", headers={"if-none-match": etag})[0] == 304
        assert s3.ask("HEAD", "/files/a")[0] == 200
        assert s3.ask("GET", "/files/a", headers={"range": "bytes=0-1"})[0] == 206

        (record,) = hook.records(1)
        assert record["eventName"] == GET
        described = {"key": "a", "size": 5, "eTag": etag, "contentType": "a/b"}
        assert record["s3"]["object"].items() > described.items()
        watched = send_request(state, WatchBucket("files", events=(HEAD,), cursor=cursor))
        assert [(one.name, one.key, one.size) for one in watched.events] == [(HEAD, "a", 5)]
        assert send_request(state, WatchBucket("files", cursor=cursor)).events == []


@pytest.mark.long
def test_the_last_reads_before_a_stop_are_sent(tmp_path):
    data = tmp_path / "data"
    with Receiver() as hook:
        with serving(data) as s3:
            subscribe(data, s3, hook, "s3:ObjectAccessed:*")
            s3.ask("PUT", "/files/a", b"hello")
            requests = {s3.ask("GET", "/files/a")[1]["x-amz-request-id"] for _ in range(300)}

        def find_announced():
            return {one["responseElements"]["x-amz-request-id"] for one in hook.records(0)}

        with serving(data):
            block_until(lambda: find_announced() == requests)
