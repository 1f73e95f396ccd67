"""The methods of the gRPC API, against a node with gateways, and compared with what S3 shows."""

import contextlib
import hashlib
import json
import random
import re
import time
from functools import partial
from pathlib import Path
from urllib.parse import urlencode

import grpc
import httpx2
import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from cli.client import send_request
from cluster.admin.api.sessions import RevokeToken
from tests.support.e2e.client import Client
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.grpc.client import (
    GRPC_LISTENER,
    MIB,
    ObjectsClient,
    address_of,
    failing,
    new_token,
)
from tests.support.metrics.scraping import ADMIN_LISTENER, GRPC_FAMILIES, Scraper, becomes, rises
from tests.support.waiting import block_until, eventually

pytestmark = pytest.mark.e2e

DATA = random.Random(0).randbytes(11 * MIB + 5)
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    root = tmp_path_factory.mktemp("grpc")
    node = NodeProcess(
        root, 1, "AKGRPC", "some-secret-key", (*GRPC_LISTENER, "--workers=2"), is_backed_up=True
    )
    node.settings = NO_RESERVE | ADMIN_LISTENER | {
        "STORECTL_ADMIN_METRICS_PUBLIC": "true",
        "STORECTL_AUDIT_FILE": str(root / "audit.log"),
        "STORECTL_MEMORY_BUFFER_MIB": "32",
    }  # fmt: skip
    node.start()
    try:
        yield node
    finally:
        assert node.stop() == 0
    assert "Traceback" not in node.log.read_text()


@pytest.fixture(scope="module")
def client(node):
    with grpc.insecure_channel(address_of(node)) as channel:
        yield ObjectsClient(channel, new_token(node).token)


@pytest.fixture
def s3(node):
    with contextlib.closing(Client(node.endpoint, node.access_key, node.secret_key)) as s3:
        yield s3


@pytest.fixture
def bucket(client, request):
    name = hashlib.sha256(request.node.name.encode()).hexdigest()[:12]
    client.CreateBucket(bucket=name)
    return name


def wait_for_open_calls(node, count):
    Scraper(node).has("grpc_calls_in_flight", count)


def test_buckets(client, bucket):
    (listed,) = (one for one in client.ListBuckets().buckets if one.name == bucket)
    assert abs(listed.create_time.seconds - time.time()) < 600
    assert bucket not in {one.name for one in client.ListBuckets(page_token=bucket).buckets}
    client.put(bucket, "key", b"")
    with failing("FAILED_PRECONDITION", "BucketNotEmpty"):
        client.DeleteBucket(bucket=bucket)
    with pytest.raises(grpc.RpcError):
        client.DeleteBucket(bucket=f"{bucket}/key")
    assert client.read(bucket, "key") == b""
    client.Delete(bucket=bucket, key="key")
    with failing("INVALID_ARGUMENT", "empty"):
        client.Delete(bucket=bucket)
    client.DeleteBucket(bucket=bucket)
    with failing("NOT_FOUND", "NoSuchBucket"):
        client.Head(bucket=bucket, key="key")


def test_both_interfaces_show_the_same_object(client, s3, bucket):
    key, tags = "a b+ü/%41?\x01", [("x-amz-tagging", "team=blue")]
    stored = client.put(bucket, key, DATA, tags, content_type="a/b", metadata={"Owner": "Zoë"})
    assert (stored.etag, stored.size) == (hashlib.md5(DATA).hexdigest(), len(DATA))
    _, headers, body = s3.ask("GET", f"/{bucket}/{key}")
    assert (body == DATA, headers["x-amz-tagging-count"]) == (True, "1")
    found = client.Head(bucket=bucket, key=key).object
    assert (found.size, found.etag, found.content_type) == (len(DATA), stored.etag, "a/b")
    assert (dict(found.metadata), found.storage_class) == ({"owner": "Zoë"}, "STANDARD")
    assert next(client.Get(bucket=bucket, key=key, offset=9, length=1)).object == found
    copied = client.Copy(source_bucket=bucket, source_key=key, bucket=bucket, key=f"{key}2")
    assert (copied.etag, client.read(bucket, f"{key}2") == DATA) == (stored.etag, True)

    first = client.List(bucket=bucket, page_size=1)
    second = client.List(bucket=bucket, page_token=first.next_page_token)
    assert [one.key for one in (*first.objects, *second.objects)] == [key, f"{key}2"]
    assert (first.objects[0].size, second.next_page_token) == (len(DATA), "")
    assert client.List(bucket=bucket, start_after=key).objects == second.objects
    assert client.List(bucket=bucket, prefix="a ", delimiter="/").prefixes == ["a b+ü/"]


def test_ranges(client, bucket):
    data = DATA[:MIB]
    client.put(bucket, "key", data)
    for offset, length, expected in (
        (0, 1, data[:1]),
        (5, 0, data[5:]),
        (7, 300_000, data[7:300_007]),
        (MIB - 1, 2**64 - 1, data[-1:]),
        (-3, 0, data[-3:]),
    ):
        assert client.read(bucket, "key", offset=offset, length=length) == expected
    with failing("OUT_OF_RANGE"):
        client.read(bucket, "key", offset=MIB)
    with failing("INVALID_ARGUMENT"):
        client.read(bucket, "key", offset=-3, length=1)


def test_versions_and_conditions(client, s3, bucket):
    s3.ask("PUT", f"/{bucket}", VERSIONING, "versioning")
    old = client.put(bucket, "key", b"old", if_absent=True)
    new = client.put(bucket, "key", b"new", if_match=old.etag)
    source = {"source_bucket": bucket, "source_key": "key", "source_version_id": old.version_id}
    for refused in (
        lambda: client.put(bucket, "key", b"", if_absent=True),
        lambda: client.put(bucket, "key", b"", if_match=old.etag),
        lambda: client.put(bucket, "key", b"x", if_absent=True, part_size=5 * MIB),
        lambda: client.read(bucket, "key", if_match=old.etag),
        lambda: client.Delete(bucket=bucket, key="key", if_match=old.etag),
        lambda: client.Copy(**source, bucket=bucket, key="key", if_absent=True),
    ):
        with failing("FAILED_PRECONDITION", "PreconditionFailed"):
            refused()
    assert client.read(bucket, "key", version_id=old.version_id) == b"old"
    assert client.Copy(**source, bucket=bucket, key="key", if_match=new.etag).etag == old.etag
    marker = client.Delete(bucket=bucket, key="key")
    assert marker.delete_marker
    for key in "key", "never":
        for call in (
            partial(client.put, bucket, key, b"x"),
            partial(client.put, bucket, key, b"x", part_size=5 * MIB),
            partial(client.read, bucket, key),
            partial(client.Delete, bucket=bucket, key=key),
            partial(client.Copy, **source, bucket=bucket, key=key),
        ):
            with failing("NOT_FOUND", "NoSuchKey"):
                call(if_match=old.etag)
    with failing("NOT_FOUND", "NoSuchKey"):
        client.Head(bucket=bucket, key="key")
    client.Delete(bucket=bucket, key="key", version_id=marker.version_id)
    assert client.read(bucket, "key") == b"old"


@pytest.mark.parametrize("size", [0, 10 * MIB, len(DATA)])
def test_a_put_in_parts(client, bucket, size):
    headers = [("x-amz-server-side-encryption", "AES256")]
    headers += [("x-amz-checksum-algorithm", "SHA256")] if size else []
    stored = client.put(bucket, "key", DATA[:size], headers, part_size=5 * MIB, content_type="a/b")
    assert stored.etag.endswith(f"-{max(1, -(-size // (5 * MIB)))}")
    assert client.read(bucket, "key") == DATA[:size]
    assert client.Head(bucket=bucket, key="key").object.content_type == "a/b"


@pytest.mark.parametrize("part_size", [0, 5 * MIB])
def test_an_unfinished_put_leaves_nothing(node, client, s3, bucket, part_size):
    client.put(bucket, "key", b"old")
    header = {"bucket": bucket, "key": "key", "part_size": part_size}
    with client.open_put(**header) as (send, _):
        for _ in range(6):
            send(data=DATA[:MIB])
        wait_for_open_calls(node, 1)
    wait_for_open_calls(node, 0)
    for messages in (
        [{"header": header, "data": b"new"}],
        [{"header": header | {"size": 4}, "data": b"new", "last": True}],
        [{"header": header | {"size": 2}, "data": b"ne"}, {"data": b"w", "last": True}],
        [{"header": header | {"size": 0}}, {"data": b"new", "last": True}],
        [{"header": header | {"size": 3}, "data": b"new"}],
        [{"header": header, "data": b"new", "last": True}, {"data": b"more"}],
        [{"header": header}, {"header": header, "last": True}],
        [{"header": header | {"content_type": "a\r\nb: c"}, "last": True}],
        [{"header": header | {"metadata": {"a:b": "c"}}, "last": True}],
        [{"header": header | {"bucket": "b" * 20_000}, "last": True}],
        [{"data": b"new", "last": True}],
        [],
    ):
        with failing("INVALID_ARGUMENT"):
            client.start_put(messages).result()
    with failing("RESOURCE_EXHAUSTED"):
        client.start_put([{"header": header}, {"data": DATA[: 2 * MIB], "last": True}]).result()
    with failing("INVALID_ARGUMENT", "IncompleteBody"):  # and not EntityTooLarge
        client.put(bucket, "key", b"new", size=6 << 30, part_size=part_size)
    with failing("INVALID_ARGUMENT", "checksum"):
        client.put(
            bucket, "key", b"new", [("x-amz-checksum-crc32", "AAAAAA==")], part_size=part_size
        )
    with failing("INVALID_ARGUMENT", "cannot be used"):
        client.put(bucket, "key", b"", [("x-amz-copy-source", "some/key")])
    wait_for_open_calls(node, 0)
    assert client.read(bucket, "key") == b"old"
    assert b"<Upload>" not in s3.ask("GET", f"/{bucket}", query="uploads")[2]


def test_only_sessions_are_accepted_and_refusals_are_audited(node, client, bucket):
    token = new_token(node).token
    for wrong in "", node.secret_key, f"{node.access_key}.{node.secret_key}", token.split(".")[0]:
        with failing("UNAUTHENTICATED", "storectl token create"):
            ObjectsClient(client.channel, wrong).ListBuckets()
    with failing("PERMISSION_DENIED"):
        ObjectsClient(client.channel, new_token(node, "s3:Get*").token).put(bucket, "key", b"")

    def check_audit():
        text = (node.root / "audit.log").read_text()
        (denied,) = (one for one in text.splitlines() if "AccessDenied" in one and bucket in one)
        assert all(word in denied for word in ("PutObject", "grpc-python", "127.0.0.1"))
        assert (text.count("InvalidToken"), token[:40] in text) == (4, False)

    block_until(lambda: "AccessDenied" in (node.root / "audit.log").read_text())
    eventually(check_audit)


def test_a_session_of_sts_is_accepted_and_policies_see_the_client(node, client, bucket):
    def with_policy(condition):
        statement = {"Effect": "Allow", "Action": "s3:*", "Resource": "*", "Condition": condition}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        form = urlencode({"Action": "AssumeRole", "Policy": policy})
        request = AWSRequest("POST", f"{node.endpoint}/", data=form)
        SigV4Auth(Credentials(node.access_key, node.secret_key), "sts", "any").add_auth(request)
        answer = httpx2.post(
            request.url, headers=dict(request.headers), content=form, timeout=120, trust_env=False
        )
        token, secret = (
            re.search(f"<{name}>(.*?)<", answer.text)[1]
            for name in ("SessionToken", "SecretAccessKey")
        )
        return ObjectsClient(client.channel, f"{token}.{secret}")

    with_policy({"IpAddress": {"aws:SourceIp": "127.0.0.1"}}).List(bucket=bucket)
    with failing("PERMISSION_DENIED"):
        other = with_policy({"IpAddress": {"aws:SourceIp": "10.0.0.1"}})
        other.List(bucket=bucket, metadata=[("x-forwarded-for", "10.0.0.1")])
    with failing("PERMISSION_DENIED"):
        with_policy({"Bool": {"aws:SecureTransport": "true"}}).List(bucket=bucket)


def test_quotas_and_locks_apply(node, client, s3):
    s3.ask("PUT", "/locked", headers={"x-amz-bucket-object-lock-enabled": "true"})
    held = client.put("locked", "key", b"text", [("x-amz-object-lock-legal-hold", "ON")])
    with failing("PERMISSION_DENIED"):
        client.Delete(bucket="locked", key="key", version_id=held.version_id)
    assert node.storectl("bucket", "quota", "locked", "--bytes", "1K").returncode == 0
    with failing("RESOURCE_EXHAUSTED", "QuotaExceeded"):
        block_until(lambda: not client.put("locked", "large", DATA[:4096]), seconds=60)


def test_a_watch_sees_s3_writes_and_a_revocation_ends_open_calls(node, client, s3, bucket):
    token = new_token(node)
    other = ObjectsClient(client.channel, token.token)
    with failing("INVALID_ARGUMENT", "s3:ObjectCreated:*"):
        next(other.Watch(bucket=bucket, events=["created"]))
    with failing("PERMISSION_DENIED"):
        next(ObjectsClient(client.channel, new_token(node, "s3:Get*").token).Watch(bucket=bucket))
    watch = other.Watch(bucket=bucket, prefix="in/", suffix=".txt", events=["s3:ObjectCreated:*"])
    assert not next(watch).events
    s3.ask("DELETE", f"/{bucket}/in/a.txt")
    for key in "out/a.txt", "in/a.jpg", "in/a.txt":
        s3.ask("PUT", f"/{bucket}/{key}", b"text")
    (event,) = next(one.events for one in watch if one.events)
    assert (event.name, event.key, event.size) == ("s3:ObjectCreated:Put", "in/a.txt", 4)
    assert (event.etag, len(event.sequencer)) == (hashlib.md5(b"text").hexdigest(), 32)
    assert abs(event.time.seconds - time.time()) < 600

    with other.open_put(bucket=bucket, key="late", size=0) as (send, future):
        wait_for_open_calls(node, 2)
        send_request(node.state, RevokeToken(token.id))
        send(last=True)
        with failing("UNAUTHENTICATED"):
            future.result()
    client.put(bucket, "in/secret.txt", b"")
    with failing("UNAUTHENTICATED"):
        next(one for one in watch if one.events)


def test_metrics(node, client, bucket):
    metrics = Scraper(node)
    wait_for_open_calls(node, 0)
    with metrics.expecting(becomes("grpc_calls_in_flight", 1)):
        watch = client.Watch(bucket=bucket)
    with metrics.expecting(
        becomes("grpc_calls_in_flight", 0),
        rises("grpc_calls_total", 1, method="storectl.v1.Objects/Watch", code="CANCELLED"),
        rises("grpc_calls_total", 1, method="storectl.v1.Objects/List", code="OK"),
        rises("s3_requests_total", 1, operation="ListObjectsV2"),
    ):
        watch.cancel()
        client.List(bucket=bucket)
    assert metrics.checked >= GRPC_FAMILIES


@pytest.mark.long
def test_only_the_storage_process_loads_the_library_and_its_memory_is_bounded(node, client, bucket):
    main = json.loads((node.state / "endpoint.json").read_text())["pid"]
    children = Path(f"/proc/{main}/task/{main}/children").read_text().split()
    (storage,) = (
        one for one in (main, *children) if "cygrpc" in Path(f"/proc/{one}/maps").read_text()
    )

    def mib(field):
        return (
            int(re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{storage}/status").read_text())[1])
            >> 10
        )

    Path(f"/proc/{storage}/clear_refs").write_text("5")  # resets the peak
    before, header = mib("VmRSS"), {"bucket": bucket, "key": "large"}
    client.start_put([{"header": header}, *[{"data": DATA[:MIB]}] * 128, {"last": True}]).result()
    stalled = client.Get(**header)
    next(stalled)
    assert sum(len(one.data) for one in client.Get(**header)) == 128 * MIB
    assert mib("VmHWM") - before < 80
    stalled.cancel()
    client.Delete(**header)
