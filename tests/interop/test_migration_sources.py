"""`storectl migrate` from each kind of server that people leave, with odd keys, several pages, and versions."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from tests.interop import other_stores
from tests.support.e2e.node import running_node
from tests.support.migrate.stores import ODD_KEYS, connect, migrate, put_parts
from tests.support.minio.server import running_minio
from tests.support.waiting import block_until

pytestmark = pytest.mark.interop
SERVERS = {
    "minio": running_minio,
    "seaweedfs": lambda root: other_stores.seaweedfs(root, ""),
    "garage": lambda root: other_stores.garage(root, ""),
    "rclone": other_stores.rclone,
}
# In a file system, photos/ comes before photos.txt, and in S3 after it.
SEVERAL_PAGES = ["photos.txt", *(f"photos/{number:04}" for number in range(1001))]
# Wherever a page of these ends, its marker changes if it is decoded once too often or too seldom.
ODD_PAGES = [f"a b+c%20&<ü>😀 {number:04} +%2F?#" for number in range(2100)]


@pytest.fixture(scope="module", params=SERVERS)
def kind(request):
    return request.param


@pytest.fixture(scope="module")
def servers(kind, tmp_path_factory):
    root = tmp_path_factory.mktemp(kind)
    with SERVERS[kind](root) as source, running_node(root / "node", drives=1) as node:
        yield source, node


@pytest.fixture
def clients(servers):
    with closing(connect(servers[0])) as old, closing(connect(servers[1])) as new:
        block_until(old.list_buckets)
        yield old, new


def put_all(s3, bucket, keys):
    with ThreadPoolExecutor(4) as threads:
        list(
            threads.map(lambda key: s3.put_object(Bucket=bucket, Key=key, Body=key.encode()), keys)
        )


def objects(s3, bucket):
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
    return {entry["Key"]: entry["Size"] for page in pages for entry in page.get("Contents", ())}


def read_all(s3, bucket):
    """Returns the body of each object."""
    return {
        key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in objects(s3, bucket)
    }


def read_history(s3, bucket, key):
    """Returns the bodies of a key's versions, oldest first, and the number of its delete markers."""
    pages = list(s3.get_paginator("list_object_versions").paginate(Bucket=bucket, Prefix=key))
    ids = [entry["VersionId"] for page in pages for entry in page.get("Versions", ())]
    bodies = [s3.get_object(Bucket=bucket, Key=key, VersionId=one)["Body"].read() for one in ids]
    return bodies[::-1], sum(len(page.get("DeleteMarkers", ())) for page in pages)


def losses(report):
    return [group for group in report["findings"] if group["is_loss"]]


def test_all_objects_arrive_and_a_later_run_follows_the_source(servers, clients):
    old, new = clients
    odd_keys = [key for key in ODD_KEYS if not key.endswith("/")]
    old.create_bucket(Bucket="plain")
    put_all(old, "plain", [*odd_keys, *SEVERAL_PAGES])
    old.put_object(Bucket="plain", Key="directory/", Body=b"")
    put_parts(old, "plain", "parts", [5 << 20, 9], Metadata={"colour": "red"})
    planned = migrate(*servers, "plain", "--dry-run")["counts"]
    counts = migrate(*servers, "plain", "--verify")["counts"]
    assert counts["copied_versions"] == planned["copied_versions"]
    assert objects(new, "plain") == objects(old, "plain")
    for key in odd_keys:
        assert new.get_object(Bucket="plain", Key=key)["Body"].read() == key.encode()
    assert new.head_object(Bucket="plain", Key="parts")["Metadata"] == {"colour": "red"}

    old.delete_object(Bucket="plain", Key="photos/0500")
    old.put_object(Bucket="plain", Key="later", Body=b"new")
    counts = migrate(*servers, "plain", "--delete", "--quick")["counts"]
    assert (counts["copied_versions"], counts["deleted_versions"]) == (1, 1)
    assert objects(new, "plain") == objects(old, "plain")


def test_versions_keep_their_order_and_a_faulty_listing_fails_the_run(kind, servers, clients):
    if kind in {"garage", "rclone"}:
        pytest.skip("it has no versions")
    old, new = clients
    at = {"Bucket": "versioned"}
    old.create_bucket(**at)
    old.put_object(**at, Key="rewritten", Body=b"null")
    old.put_bucket_versioning(**at, VersioningConfiguration={"Status": "Enabled"})
    for key in "rewritten", "deleted", "a b+c%20&<d>":
        old.put_object(**at, Key=key, Body=b"first", Tagging="n=1")
        old.delete_object(**at, Key=key)
    old.put_object(**at, Key="rewritten", Body=b"second")
    migrate(*servers, "versioned", "--verify")
    assert objects(new, "versioned") == {"rewritten": 6}
    history = new.list_object_versions(**at, Prefix="rewritten")
    ids = {version["Size"]: version["VersionId"] for version in history["Versions"]}
    # SeaweedFS gives the null version the time of a later deletion.
    assert list(ids) == [6, 5, 4] or (kind, list(ids)) == ("seaweedfs", [6, 4, 5])
    assert len(history["DeleteMarkers"]) == 1
    tags = new.get_object_tagging(**at, Key="rewritten", VersionId=ids[5])["TagSet"]
    assert tags == [{"Key": "n", "Value": "1"}]

    put_all(old, "versioned", SEVERAL_PAGES)
    skips_keys = kind == "seaweedfs"
    report = migrate(*servers, "versioned", "--delete", "--quick", status=int(skips_keys))
    assert ["leaves out keys" in loss["reason"] for loss in losses(report)] == [True] * skips_keys
    assert report["counts"]["deleted_versions"] == 0
    assert objects(new, "versioned") == objects(old, "versioned")


def test_pages_may_end_at_odd_keys(servers, clients):
    old, new = clients
    old.create_bucket(Bucket="odd")
    put_all(old, "odd", ODD_PAGES)
    migrate(*servers, "odd")
    assert objects(new, "odd") == objects(old, "odd")
    assert read_all(new, "odd") == {key: key.encode() for key in ODD_PAGES}
    counts = migrate(*servers, "odd", "--delete", "--quick")["counts"]
    assert (counts["present_versions"], counts["deleted_versions"]) == (len(ODD_PAGES), 0)


def test_the_versions_of_an_odd_key_may_fill_several_pages(kind, servers, clients):
    if kind in {"garage", "rclone"}:
        pytest.skip("it has no versions")
    old, new = clients
    before, deep, after = ODD_PAGES[:3]
    old.create_bucket(Bucket="deep")
    old.put_bucket_versioning(Bucket="deep", VersioningConfiguration={"Status": "Enabled"})
    put_all(old, "deep", [before, after])
    bodies = [b"%d" % number for number in range(1050)]
    for number, body in enumerate(bodies):
        old.put_object(Bucket="deep", Key=deep, Body=body)
        if number % 100 == 0:
            old.delete_object(Bucket="deep", Key=deep)
    migrate(*servers, "deep")
    assert read_all(new, "deep") == read_all(old, "deep")
    assert read_history(new, "deep", deep) == read_history(old, "deep", deep) == (bodies, 11)
    counts = migrate(*servers, "deep", "--delete", "--quick")["counts"]
    assert (counts["copied_versions"], counts["deleted_versions"]) == (0, 0)
