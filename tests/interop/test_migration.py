"""`storectl migrate` from a real MinIO."""

import os
import random
import subprocess
import time
from contextlib import closing

import pytest

from tests.support.e2e.node import running_node
from tests.support.migrate.stores import connect, fill, migrate, migration, put_parts, snapshot
from tests.support.minio.server import KMS_KEY, running_minio

pytestmark = pytest.mark.interop
OF_EVERY_MIGRATION = ["acl of every bucket", "keys of every bucket", "policy of every bucket"]


@pytest.fixture
def servers(tmp_path):
    with running_minio(tmp_path / "minio") as minio, running_node(tmp_path / "node") as node:
        yield minio, node


def test_a_migration_that_is_killed_three_times_ends_with_equal_stores(servers):
    minio, node = servers
    with closing(connect(minio)) as old, closing(connect(node)) as new:
        fill(old)
        node.storectl("encryption-key", "create", KMS_KEY).check_returncode()
        named = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": KMS_KEY}
        old.put_object(Bucket="plain", Key="kms", Body=b"secret", **named)
        put_parts(old, "plain", "kms-parts", [5 << 20, 9], **named)
        old.create_bucket(Bucket="many")
        old.put_bucket_versioning(Bucket="many", VersioningConfiguration={"Status": "Enabled"})
        for number in range(1300):  # the versions of a key span two pages of the listing
            old.put_object(
                Bucket="many", Key=f"key-{number % 9}", Body=random.randbytes(number * 9)
            )
        put_parts(old, "many", "a-large-one", [20 << 20, 20 << 20, 1])

        for count in (10, 300, 700):
            with subprocess.Popen(**migration(minio, node)) as process:
                while count_versions(new) < count:
                    assert process.poll() is None
                    time.sleep(0.05)
                process.kill()
        counts = migrate(minio, node, "--verify")["counts"]
        assert counts["present_versions"] >= 700
        assert counts["copied_versions"] > 0
        for bucket in old.list_buckets()["Buckets"]:
            assert snapshot(new, bucket["Name"]) == snapshot(old, bucket["Name"])
        first = new.head_object(Bucket="many", Key="a-large-one", PartNumber=1)
        assert (first["PartsCount"], first["ContentLength"]) == (3, 20 << 20)
        assert "Uploads" not in new.list_multipart_uploads(Bucket="many")
        report = migrate(minio, node)
        assert report["counts"]["copied_versions"] == 0
        # The policy from `fill` stays as it is, so that it also applies to signed requests.
        assert subjects(report) == sorted([*OF_EVERY_MIGRATION, "policy"])


def subjects(report):
    return sorted(one["subject"] for group in report["findings"] for one in group["examples"])


def count_versions(s3):
    try:
        return len(s3.list_object_versions(Bucket="many").get("Versions", ()))
    except s3.exceptions.ClientError:
        return 0


def test_an_empty_last_part_is_not_mistaken_for_corruption(servers):
    minio, node = servers
    with closing(connect(minio)) as old, closing(connect(node)) as new:
        old.create_bucket(Bucket="streamed")
        put_parts(old, "streamed", "key", [5 << 20, 0])
        assert subjects(migrate(minio, node)) == OF_EVERY_MIGRATION
        assert snapshot(new, "streamed") == snapshot(old, "streamed")
        assert new.head_object(Bucket="streamed", Key="key", PartNumber=1)["PartsCount"] == 2


@pytest.mark.parametrize("is_versioned", [False, True])
def test_the_copy_of_a_key_that_minio_serves_but_does_not_list_is_not_deleted(
    servers, is_versioned
):
    minio, node = servers
    with closing(connect(minio)) as old, closing(connect(node)) as new:
        old.create_bucket(Bucket="hiding")
        if is_versioned:
            old.put_bucket_versioning(
                Bucket="hiding", VersioningConfiguration={"Status": "Enabled"}
            )
        old.put_object(Bucket="hiding", Key="reports/kept", Body=b"data")
        gone = old.put_object(Bucket="hiding", Key="other/gone", Body=b"data")
        migrate(minio, node)
        old.delete_object(
            Bucket="hiding", Key="other/gone", VersionId=gone.get("VersionId", "null")
        )
        if is_versioned:
            old.delete_object(Bucket="hiding", Key="reports/kept")
        cover = old.put_object(Bucket="hiding", Key="reports", Body=b"")
        report = migrate(minio, node, "--delete", status=1)
        (loss,) = (group for group in report["findings"] if group["is_loss"])
        assert [one["key"] for one in loss["examples"]] == ["reports/kept"]
        versions = new.list_object_versions(Bucket="hiding")["Versions"]
        assert [version["Key"] for version in versions] == ["reports", "reports/kept"]
        old.delete_object(Bucket="hiding", Key="reports", VersionId=cover.get("VersionId", "null"))
        migrate(minio, node, "--delete")
        assert snapshot(new, "hiding") == snapshot(old, "hiding")


def test_the_copy_of_a_key_whose_metadata_is_damaged_in_minio_is_not_deleted(servers, tmp_path):
    minio, node = servers
    with closing(connect(minio)) as old, closing(connect(node)) as new:
        old.create_bucket(Bucket="damaged")
        old.put_object(Bucket="damaged", Key="key", Body=b"data")
        migrate(minio, node)
        os.truncate(tmp_path / "minio/data/damaged/key/xl.meta", 40)
        report = migrate(minio, node, "--delete", status=1)
        (loss,) = (group for group in report["findings"] if group["is_loss"])
        assert [one["key"] for one in loss["examples"]] == ["key"]
        assert new.get_object(Bucket="damaged", Key="key")["Body"].read() == b"data"
