"""Deduplication and copies without copying on a real node, and the commands of docs/how-to/deduplication.md."""

import base64
import contextlib
import hashlib
import random
import re
import shlex
import zlib

import pytest

from cli.client import send_request
from cluster.admin.api.buckets import ListBucketUsage, SetBucketDedup, SetBucketQuota
from cluster.admin.api.status import InspectObject
from tests.support.checkout import ROOT
from tests.support.e2e.client import Client
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.e2e.real_clients import in_environment, run
from tests.support.e2e.salvage import salvage
from tests.support.waiting import eventually

pytestmark = pytest.mark.e2e
MIB = 1 << 20
SSE = {"x-amz-server-side-encryption": "AES256"}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    settings = NO_RESERVE | {"STORECTL_DRIVE_READ_GRACE_SECONDS": "1"}
    root = tmp_path_factory.mktemp("dedup")
    node = NodeProcess(root, 3, "AKDEDUP", "a-secret-for-dedup", ("--erasure=2+1",), settings)
    for number in 1, 2, 3:
        node.drive(number).mkdir()
    node.start()
    yield node
    node.kill()


class Bucket:
    """A new bucket that deduplicates."""

    def __init__(self, node, client, name):
        self.node, self.client, self.name = node, client, name
        assert client.ask("PUT", f"/{name}")[0] == 200
        send_request(node.state, SetBucketDedup(name, enabled=True))

    def ask(self, method, key, body=b"", query="", headers=None, status=200):
        answer = self.client.ask(method, f"/{self.name}/{key}", body, query, headers)
        assert answer[0] == status, answer
        return answer

    def copy(self, source, key, query="", headers=None, status=200):
        headers = {"x-amz-copy-source": f"{self.name}/{source}", **(headers or {})}
        return self.ask("PUT", key, b"", query, headers, status)[2]

    def upload(self, key, parts, headers=None):
        """Each part is its bytes, or the key and the byte range to copy."""
        upload = re.search(rb"<UploadId>(\w+)", self.ask("POST", key, b"", "uploads", headers)[2])
        query, listed = f"uploadId={upload[1].decode()}", ""
        for number, part in enumerate(parts, 1):
            address = f"partNumber={number}&{query}"
            if isinstance(part, bytes):
                etag = self.ask("PUT", key, part, address)[1]["etag"]
            else:
                span = {"x-amz-copy-source-range": f"bytes={part[1]}-{part[2] - 1}"}
                etag = re.search(r"<ETag>(.*?)<", self.copy(part[0], key, address, span).decode())[
                    1
                ]
            listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
        body = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
        self.ask("POST", key, body, query)

    def data(self, key):
        """The ids of the shards that hold an object, with None for each part that is not shared."""
        parts = send_request(self.node.state, InspectObject(self.name, key)).parts
        return [part.data_id if part.shared else None for part in parts]


@pytest.fixture
def bucket(node, request):
    name = hashlib.sha256(request.node.name.encode()).hexdigest()[:20]
    with contextlib.closing(Client(node.endpoint, node.access_key, node.secret_key)) as client:
        yield Bucket(node, client, name)


def data_of(seed, size):
    return random.Random(seed).randbytes(size)


def shard_bytes(node):
    files = (path for number in (1, 2, 3) for path in node.drive(number).glob("*/*/*"))
    total = 0
    for path in files:
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_size
    return total


@pytest.mark.long
def test_the_commands_of_the_guide(tmp_path, node):
    guide = (ROOT / "docs/how-to/deduplication.md").read_text()
    (tmp_path / "image.tar").write_bytes(data_of(0, 9 * MIB))
    keys = {"AWS_ACCESS_KEY_ID": node.access_key, "AWS_SECRET_ACCESS_KEY": node.secret_key}
    before, output = shard_bytes(node), ""

    def is_stored_once():
        assert 13.5 * MIB <= shard_bytes(node) - before < 14 * MIB

    for line in re.findall(r"^    ((?:storectl|aws) .*)$", guide, re.MULTILINE):
        program, *words = shlex.split(line.replace(" image.tar", f" {tmp_path}/image.tar"))
        if program == "aws":
            run(in_environment("awscli", "aws"), "--endpoint-url", node.endpoint, *words, env=keys)
            continue
        done = node.storectl(*words)
        assert done.returncode == 0, done.stderr
        if "usage" in words:
            output = " ".join(done.stdout.split())
            eventually(is_stored_once)  # the files of a duplicate are removed in the background
    assert re.search(r"```text\n(.*)\n", guide)[1] in output

    def is_freed():
        assert shard_bytes(node) <= before

    eventually(is_freed)
    (usage,) = send_request(node.state, ListBucketUsage("builds"))
    assert (usage.dedup, usage.account_saved_bytes) == (False, 0)


def test_equal_content_is_shared_unless_it_is_small_or_encrypted_or_that_is_turned_off(bucket):
    body = data_of(1, 100_000)
    for key, headers in {"a": {}, "b": {"x-amz-meta-own": "b"}, "secret": SSE}.items():
        bucket.ask("PUT", key, body, headers=headers)
    bucket.ask("PUT", "other", body[:-1] + b"!")
    bucket.ask("PUT", "small", body[:4096])
    bucket.copy("a", "secret copy", headers=SSE)
    bucket.copy("secret", "plain copy")
    bucket.upload("secret parts", [("a", 0, len(body))], SSE)
    send_request(bucket.node.state, SetBucketDedup(bucket.name, enabled=False))
    bucket.ask("PUT", "late", body)
    bucket.copy("a", "late copy")
    assert bucket.data("a") == bucket.data("b") == bucket.data("plain copy") != bucket.data("other")
    assert bucket.data("small") == []
    for key in "secret", "secret copy", "secret parts", "late", "late copy":
        assert (bucket.data(key), bucket.ask("GET", key)[2]) == ([None], body)
    bucket.ask("DELETE", "a", status=204)
    _, headers, read = bucket.ask("GET", "b")
    assert (headers["x-amz-meta-own"], read) == ("b", body)


def test_a_claimed_digest_shares_nothing(bucket):
    body = data_of(2, 10_000)
    claim = {"x-amz-checksum-sha256": base64.b64encode(hashlib.sha256(body).digest()).decode()}
    bucket.ask("PUT", "a", body, headers=claim)
    bucket.ask("PUT", "stolen", bytes(len(body)), headers=claim, status=400)
    bucket.ask("GET", "stolen", status=404)


def test_copies_keep_the_parts_and_read_nothing(bucket):
    first, last = data_of(3, 5 * MIB), data_of(4, 70_000)
    size, mode = len(first + last), {"x-amz-checksum-mode": "ENABLED"}
    bucket.upload("source", [first, last])
    bucket.ask("PUT", "plain", last)
    shards = {path: path.stat().st_size for path in bucket.node.root.glob("drive[12]/*/*/*")}
    kept = {path: path.read_bytes() for path in shards if shards[path] > MIB}
    try:
        for path, content in kept.items():  # a copy that read the first part would now fail
            path.write_bytes(bytes(len(content)))
        bucket.copy(
            "source", "copy", headers={"x-amz-metadata-directive": "REPLACE", "x-amz-meta-new": "1"}
        )
        bucket.upload("parts", [("source", 0, len(first)), ("plain", 0, len(last))])
    finally:
        for path, content in kept.items():
            path.write_bytes(content)
    assert kept
    source = bucket.ask("HEAD", "source", headers=mode)[1]
    assert bucket.data("source") == bucket.data("copy") == bucket.data("parts")
    bucket.ask("DELETE", "source", status=204)
    for key in "parts", "copy":
        _, headers, read = bucket.ask("GET", key, headers=mode)
        assert read == first + last
        for name in "etag", "x-amz-checksum-crc64nvme":
            assert headers[name] == source[name]
    assert headers["x-amz-meta-new"] == "1"
    assert bucket.ask("GET", "copy", query="partNumber=2", status=206)[2] == last
    across = {"range": f"bytes={len(first) - 5}-{len(first) + 4}"}
    assert bucket.ask("GET", "copy", headers=across, status=206)[2] == first[-5:] + last[:5]

    bucket.upload("range", [("copy", 1, size)])
    assert bucket.ask("GET", "range")[2] == (first + last)[1:]
    crc = base64.b64encode(zlib.crc32(last).to_bytes(4, "big"))
    assert crc in bucket.copy("plain", "crc", headers={"x-amz-checksum-algorithm": "CRC32"})
    bucket.copy("copy", "parts", headers={"if-none-match": "*"}, status=412)
    assert b"<Upload>" not in bucket.client.ask("GET", f"/{bucket.name}", query="uploads")[2]


def test_quotas_count_logical_bytes(bucket):
    body = data_of(5, 10_000)
    send_request(bucket.node.state, SetBucketQuota(bucket.name, bytes=35_000))
    bucket.ask("PUT", "a", body)
    bucket.upload("b", [body])
    bucket.copy("b", "c")
    bucket.ask("PUT", "d", body, status=403)
    for source in "ab":
        bucket.copy(source, "d", status=403)


def test_salvage_reads_shared_bodies(bucket, tmp_path):
    body, node = data_of(6, 300_000), bucket.node
    bucket.ask("PUT", "a", body)
    bucket.upload("b", [body])
    bucket.copy("a", "c")
    bucket.ask("DELETE", "a", status=204)
    node.wait_for_shards(f"/{bucket.name}/b")
    node.stop()
    try:
        done = salvage(tmp_path, [node.drive(2), node.drive(3)], f"--bucket={bucket.name}")
    finally:
        node.start()
    assert done.bodies == {(bucket.name, key, "null"): body for key in "bc"}
