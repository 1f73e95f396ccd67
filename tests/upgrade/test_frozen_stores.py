"""This version reads and changes the stores that earlier versions have made. See tests/upgrade/freeze.py."""

import http.server
import json

import pytest
from botocore.exceptions import ClientError

from cluster.layout.levels import OLDEST_LEVEL, SUPPORTED_LEVEL
from tests.support.upgrade.frozen_stores import assert_unchanged, running_frozen_store
from tests.support.upgrade.release import LAST_RELEASE, RELEASE_2_0
from tests.support.upgrade.sample_store import (
    ACCESS_LOG,
    CONTENTS,
    LOGGED,
    USER_KEYS,
    connect_s3,
    describe_store,
    pattern,
    point_webhook_at,
)

# The feature level of each store. Version 1.3 has made the upgraded one from the store of level 3.
LEVELS = {f"level-{level}": level for level in range(OLDEST_LEVEL, SUPPORTED_LEVEL + 1)}
LEVELS |= {"level-3-upgraded": 4, f"release-{RELEASE_2_0}": 4, f"release-{LAST_RELEASE}": 4}
pytestmark = [pytest.mark.e2e, pytest.mark.parametrize("store", LEVELS)]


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


def test_a_frozen_store_can_be_read_and_changed(tmp_path, store):
    with running_frozen_store(tmp_path, store) as node, connect_s3(node) as s3:
        assert receive_event(node)["s3"]["object"]["key"] == "pending"
        assert_unchanged(json.loads((tmp_path / CONTENTS).read_text()), describe_store(node))
        assert node.status()["feature_level"] == LEVELS[store]
        if not store.startswith(("level-3", "level-4")):  # these have no access log
            assert s3.get_bucket_logging(Bucket=LOGGED)["LoggingEnabled"] == ACCESS_LOG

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


@pytest.mark.long
def test_a_frozen_store_survives_the_loss_of_a_drive(tmp_path, store):
    with running_frozen_store(tmp_path, store, without_drive=1) as node:
        assert_unchanged(json.loads((tmp_path / CONTENTS).read_text()), describe_store(node))
