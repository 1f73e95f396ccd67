"""`storectl migrate` from the sample volumes into a real node. tests/interop/test_migrated_volume.py runs MinIO."""

import json
import shutil
from contextlib import closing

import pytest

from cli.minio.volume_reader import gaps
from tests.support.e2e.client import Client
from tests.support.e2e.node import running_node
from tests.support.migrate.stores import connect, migrate, migration, run_to_end
from tests.support.minio.volumes import (
    as_source,
    contents,
    expected_contents,
    file_states,
    flip_byte,
    unpack_sample,
    write_file_mode,
)

pytestmark = pytest.mark.e2e


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with running_node(tmp_path_factory.mktemp("node"), drives=1) as running:
        yield running


@pytest.fixture
def s3(node):
    with closing(connect(node)) as client:
        yield client


def losses(report):
    found = [one for group in report["findings"] for one in group["examples"] if one["is_loss"]]
    return {one.get("key") or one.get("subject"): one["reason"] for one in found}


def keys_in(s3, bucket):
    return {one["Key"] for one in s3.list_objects_v2(Bucket=bucket)["Contents"]}


@pytest.mark.long
def test_damaged_data_is_skipped_and_is_migrated_once_it_is_restored(node, s3, tmp_path):
    [drive] = drives = unpack_sample("single", tmp_path)
    damaged = {"described": "*/part.1", "parts": "*/part.7", "SHA1": "xl.meta"}
    files = [next((drive / "plain" / key).glob(pattern)) for key, pattern in damaged.items()]
    for file in files:
        flip_byte(file, -1)
    [short] = drive.glob("plain/reduced/*/part.1")
    whole = short.read_bytes()
    short.write_bytes(whole[:-1])
    report = migrate(as_source(drives), node, "plain", status=1)
    assert losses(report) == dict.fromkeys([*damaged, "reduced"], gaps.GAP_DATA)
    assert not keys_in(s3, "plain") & losses(report).keys()
    assert "Uploads" not in s3.list_multipart_uploads(Bucket="plain")

    short.write_bytes(whole)
    for file in files:
        flip_byte(file, -1)
    before, expected = file_states(drives), expected_contents(tmp_path)
    migrate(as_source(drives), node, "--state", node.state)
    assert {name: one for name, one in contents(s3).items() if name in expected} == expected
    counts = migrate(as_source(drives), node, "--state", node.state, "--verify")["counts"]
    assert counts["copied_bytes"] == counts["updated_versions"] == counts["identity_changes"] == 0
    assert file_states(drives) == before

    user = json.loads(node.storectl("user", "list", "--json").stdout)[0]["user"]
    node.storectl("user", "disable", user).check_returncode()
    again = as_source(drives), node, "--state", node.state, "--quick"
    report = migrate(*again, status=1)
    assert (report["counts"]["identity_changes"], list(losses(report))) == (0, [f"user {user}"])
    assert migrate(*again, "--delete", status=None)["counts"]["identity_changes"] == 1
    assert str(1 << 30) in node.storectl("bucket", "list", "--json").stdout
    for key, statuses in {
        "ann": [200, 200], "bob": [200, 403], "eve": [403, 403], "of-ann": [403, 200], "of-root": [200, 200],
    }.items():  # fmt: skip
        with closing(Client(node.endpoint, key, f"{key}-secret")) as client:
            paths = "/plain/empty", "/versioned/history"
            assert [client.ask("GET", path)[0] for path in paths] == statuses, key


def test_gaps_are_named_and_copies_made_by_other_means_are_never_deleted(node, s3, tmp_path):
    source = as_source(unpack_sample("gaps", tmp_path))
    found = losses(migrate(source, node, "--state", node.state, status=1))
    assert "--iam-export" in found.pop(".minio.sys/config/iam/policies/read-plain/policy.json")
    assert found == {"encrypted": gaps.GAP_ENCRYPTED, "compressed.txt": gaps.GAP_COMPRESSED}
    assert keys_in(s3, "gaps") == {"readable"}
    s3.put_object(Bucket="gaps", Key="compressed.txt", Body=b"by hand")
    export = "--state", node.state, "--iam-export", tmp_path / "iam.zip"
    assert (
        losses(migrate(source, node, "gaps", *export, "--delete", "--accept-source", status=1))
        == found
    )
    assert keys_in(s3, "gaps") == {"readable", "compressed.txt"}


def test_the_plain_files_of_the_file_system_mode_become_objects(node, s3, tmp_path):
    etags = write_file_mode(tmp_path)
    assert migrate(as_source([tmp_path]), node, "files")["counts"]["copied_versions"] == 4
    assert keys_in(s3, "files") == {"a/", "a-by-hand.html", "b/uploaded", "parts"}
    for key, etag in etags.items():
        found = s3.get_object(Bucket="files", Key=key)
        assert found["Body"].read() == (tmp_path / "files" / key).read_bytes()
        assert (found["ETag"], found["Metadata"]) == (f'"{etag}"', {"colour": "red"})
        assert found["LastModified"].year == 2020
    assert s3.head_object(Bucket="files", Key="a-by-hand.html")["ContentType"] == "text/html"
    again = migrate(as_source([tmp_path]), node, "files", "--verify")
    assert again["counts"]["copied_versions"] == 0
    assert "NoSuchBucket" in losses(migrate(as_source([tmp_path]), node, "..", status=1))[None]
    shutil.rmtree(tmp_path / ".minio.sys")
    assert "format.json" in run_to_end(migration(as_source([tmp_path]), node)).stderr
