"""This version reads and changes the stores that earlier versions have made. See tests/upgrade/freeze.py."""

import contextlib
import http.server
import json
import shutil
import tarfile

import pytest
from botocore.exceptions import ClientError

from cluster.layout.levels import FIRST_LEVEL, SUPPORTED_LEVEL
from tests.tier.processes import run
from tests.upgrade.freeze import FROZEN
from tests.upgrade.sample_store import (
    CONTENTS,
    USER_KEYS,
    connect_s3,
    describe_store,
    pattern,
    point_at_itself,
    point_webhook_at,
    sample_node,
)

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.parametrize("level", range(FIRST_LEVEL, SUPPORTED_LEVEL + 1)),
]


def unpack_frozen_store(root, level):
    with tarfile.open(FROZEN / f"level-{level}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # since Python 3.11.4
        archive.extractall(root)
    return sample_node(root)


@contextlib.contextmanager
def running_frozen_store(root, level, *, without_drive=None):
    node = unpack_frozen_store(root, level)
    if without_drive is not None:
        shutil.rmtree(node.drive(without_drive))
    try:
        node.start()
        run(node, "cluster", "promote", "--all", "--yes")  # the unpacked drives are copies
        point_at_itself(node)
        yield node
    finally:
        node.kill()


def assert_unchanged(then, now, path=""):
    """A later version may answer with more fields."""
    if isinstance(then, dict):
        for name, value in then.items():
            assert name in now, f"{path}/{name}"
            assert_unchanged(value, now[name], f"{path}/{name}")
    elif isinstance(then, list):
        assert len(now) == len(then), path
        for number, pair in enumerate(zip(then, now, strict=True)):
            assert_unchanged(*pair, f"{path}/{number}")
    else:
        assert now == then, path


def receive_event(node):
    bodies = []

    class Webhook(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            bodies.append(self.rfile.read(int(self.headers["content-length"])))
            self.send_response(204)
            self.end_headers()

    with http.server.HTTPServer(("127.0.0.1", 0), Webhook) as server:
        server.timeout = 120
        point_webhook_at(node, f"http://127.0.0.1:{server.server_port}")
        server.handle_request()
    return json.loads(bodies[0])["Records"][0]


def test_the_store_has_its_contents_and_takes_changes(tmp_path, level):
    with running_frozen_store(tmp_path, level) as node, connect_s3(node) as s3:
        assert receive_event(node)["s3"]["object"]["key"] == "pending"
        assert_unchanged(json.loads((tmp_path / CONTENTS).read_text()), describe_store(node))
        assert node.status()["feature_level"] == level

        with connect_s3(node, USER_KEYS) as ann:
            assert ann.get_object(Bucket="plain", Key="empty")["Body"].read() == b""
            with pytest.raises(ClientError, match="AccessDenied"):
                ann.get_object(Bucket="shared", Key="first")
        for version in s3.list_object_versions(Bucket="locked")["Versions"]:
            with pytest.raises(ClientError, match="AccessDenied"):
                s3.delete_object(
                    Bucket="locked", Key=version["Key"], VersionId=version["VersionId"]
                )

        (upload,) = s3.list_multipart_uploads(Bucket="plain")["Uploads"]
        named = {"Bucket": "plain", "Key": upload["Key"], "UploadId": upload["UploadId"]}
        (part,) = s3.list_parts(**named)["Parts"]
        parts = [{"PartNumber": 1, "ETag": part["ETag"]}]
        s3.complete_multipart_upload(**named, MultipartUpload={"Parts": parts})
        s3.put_object(Bucket="versions", Key="many", Body=pattern(50))
        s3.delete_object(Bucket="shared", Key="first")
        for bucket, key, size in (
            ("plain", "unfinished", 20_000),
            ("versions", "many", 50),
            ("shared", "second", 1_100_000),
            ("tiered", "cold", 200_000),
        ):
            assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == pattern(size)


def test_its_parity_replaces_a_drive(tmp_path, level):
    with running_frozen_store(tmp_path, level, without_drive=1) as node:
        assert_unchanged(json.loads((tmp_path / CONTENTS).read_text()), describe_store(node))
