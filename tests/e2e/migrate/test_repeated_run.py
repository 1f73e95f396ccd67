"""Between two stores, a repeated `storectl migrate` costs the listings and the changes."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta
from types import SimpleNamespace

import pytest

from tests.e2e.migrate.whole_store import (
    WHOLE,
    add_application,
    new_store,
    read_objects,
    refusal,
    signed_by,
    subjects,
)
from tests.support.e2e.node import running_node
from tests.support.metrics.scraping import Scraper, create_token
from tests.support.migrate.stores import LATER, connect, fill, migrate, snapshot

pytestmark = pytest.mark.e2e
VERSIONS = 2000


@pytest.fixture(scope="module")
def stores(tmp_path_factory):
    root = tmp_path_factory.mktemp("repeated")
    options = {"drives": 1, "is_backed_up": True, "arguments": ("--admin-listen", "127.0.0.1:0")}
    with (
        running_node(root / "source", **options) as source,
        running_node(root / "target", **options) as target,
        closing(connect(source)) as old,
        closing(connect(target)) as new,
    ):
        nodes = source, target
        scrapers = [Scraper(node, create_token(node, "admin:GetMetrics")) for node in nodes]
        yield SimpleNamespace(nodes=nodes, old=old, new=new, scrapers=scrapers)


def counted_run(stores, *arguments, **labels):
    """Migrates, and returns the report and the number of requests that both nodes have answered."""

    def count():
        return sum(one.value("s3_requests_total", **labels) or 0 for one in stores.scrapers)

    before = count()
    report = migrate(*stores.nodes, *arguments, status=None)
    return report, count() - before


def bucket_names(s3):
    return [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]


def count_all_but_listings(stores):
    """Runs a backup. The listings for its progress and the checks of its turn depend on time, and are left out."""

    def count_listings():
        values = (
            one.value("s3_requests_total", operation=operation)
            for one in stores.scrapers
            for operation in ("ListObjectVersions", "Backup:GetBackupProgress")
        )
        return sum(value or 0 for value in values)

    before = count_listings()
    _, requests = counted_run(stores, *WHOLE)
    return requests - (count_listings() - before)


@pytest.mark.long
def test_no_unchanged_version_is_read(stores):
    fill(stores.old)
    buckets = "locked", "plain", "suspended", "versioned"
    migrate(*stores.nodes, *buckets)
    report, heads = counted_run(stores, *buckets, "--delete", operation="HeadObject")
    assert (report["is_complete"], report["counts"]["copied_versions"], heads) == (True, 0, 0)


def retention(mode, days):
    until = {"Mode": mode, "RetainUntilDate": LATER + timedelta(days)}
    return {"Retention": until, "BypassGovernanceRetention": True}


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "side", "operation", "arguments"),
    [
        ("tags", "old", "put_object_tagging", {"Tagging": {"TagSet": [{"Key": "a", "Value": "c"}]}}),
        ("no-tags", "old", "delete_object_tagging", {}),
        ("longer", "old", "put_object_retention", retention("GOVERNANCE", 1)),
        ("mode", "old", "put_object_retention", retention("COMPLIANCE", 0)),
        ("hold", "old", "put_object_legal_hold", {"LegalHold": {"Status": "ON"}}),
        ("copy-tags", "new", "delete_object_tagging", {}),
        ("copy-shorter", "new", "put_object_retention", retention("GOVERNANCE", -1)),
        ("copy-hold", "new", "put_object_legal_hold", {"LegalHold": {"Status": "ON"}}),
    ],
)  # fmt: skip
def test_a_change_of_an_old_version_is_found(stores, name, side, operation, arguments):
    stores.old.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    where = {"Bucket": name, "Key": "k"}
    lock = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": LATER}
    oldest, *_ = [
        stores.old.put_object(**where, **lock, Tagging="a=b", ChecksumAlgorithm="CRC32")
        for _ in range(3)
    ]
    migrate(*stores.nodes, name)
    getattr(getattr(stores, side), operation)(**where, VersionId=oldest["VersionId"], **arguments)
    options = ("--delete", "--accept-source") if side == "new" else ("--delete",)
    report, heads = counted_run(stores, name, *options, operation="HeadObject")
    assert (report["is_complete"], report["counts"]["updated_versions"], heads) == (True, 1, 2)
    assert snapshot(stores.new, name) == snapshot(stores.old, name)
    assert counted_run(stores, name, operation="HeadObject")[1] == 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "keys"), [("unversioned", VERSIONS), ("shallow", VERSIONS), ("deep", 3)]
)
def test_a_hundred_unchanged_versions_cost_less_than_a_request(stores, name, keys):
    old = stores.old
    old.create_bucket(Bucket=name, ObjectLockEnabledForBucket=name != "unversioned")
    old.put_object(Bucket=name, Key="first")
    migrate(*stores.nodes, name)
    _, for_bucket = counted_run(stores, name, "--delete")

    def write(number):
        if name == "deep" and number % 10 == 0:
            old.delete_object(Bucket=name, Key=str(number % keys))
        else:
            old.put_object(Bucket=name, Key=str(number % keys), Tagging=f"n={number}")

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(write, range(VERSIONS)))
    migrate(*stores.nodes, name)
    report, requests = counted_run(stores, name, "--delete")
    assert (report["findings"], report["counts"]["present_versions"]) == ([], VERSIONS + 1)
    assert for_bucket <= 40
    assert requests - for_bucket <= VERSIONS / 100


@pytest.mark.long
def test_a_backup_of_the_whole_store_reads_no_unchanged_version_of_any_account(stores):
    source, _ = stores.nodes
    with closing(connect(signed_by(source, add_application(source, "ann", "sales")))) as sales:
        sales.create_bucket(Bucket="sales")
        sales.put_object(Bucket="sales", Key="k", Tagging="a=b")
        migrate(*stores.nodes, *WHOLE, "--accept-source")
        assert counted_run(stores, *WHOLE, operation="HeadObject")[1] == 0
        before = count_all_but_listings(stores)
        sales.create_bucket(Bucket="more", ObjectLockEnabledForBucket=True)
        migrate(*stores.nodes, *WHOLE)
        assert count_all_but_listings(stores) - before <= 15  # four are for its snapshots
        sales.delete_object_tagging(Bucket="sales", Key="k")
    report, heads = counted_run(stores, *WHOLE, operation="HeadObject")
    assert (report["is_complete"], report["counts"]["updated_versions"], heads) == (True, 1, 2)


def test_after_the_switch_a_run_neither_destroys_new_writes_nor_revives_deleted_objects(stores):
    old, new = stores.old, stores.new
    old.create_bucket(Bucket="switched")
    for key in "deleted", "rewritten", "late":
        old.put_object(Bucket="switched", Key=key, Body=b"old")
    migrate(*stores.nodes, "switched", "--delete")
    new.delete_object(Bucket="switched", Key="deleted")
    for key in "rewritten", "added":
        new.put_object(Bucket="switched", Key=key, Body=b"new")
    for key in "rewritten", "straggler":
        old.put_object(Bucket="switched", Key=key, Body=b"straggler")

    assert "clients have written" in refusal(*stores.nodes, "switched", "--delete")
    for _ in range(2):
        migrate(*stores.nodes, "switched", status=1)
    wanted = {"added": b"new", "late": b"old", "rewritten": b"new", "straggler": b"straggler"}
    assert read_objects(new, "switched") == wanted
    migrate(*stores.nodes, "switched", "--delete", "--accept-source")
    migrate(*stores.nodes, "switched", "--delete")
    assert read_objects(new, "switched") == read_objects(old, "switched")


def test_a_deleted_copy_comes_back_only_with_consent(stores):
    old, new = stores.old, stores.new
    old.create_bucket(Bucket="retired")
    old.put_object(Bucket="retired", Key="k", Body=b"old")
    migrate(*stores.nodes, "retired")
    new.delete_object(Bucket="retired", Key="k")
    new.delete_bucket(Bucket="retired")

    (finding,) = migrate(*stores.nodes, "retired", status=1)["findings"]
    assert "--accept-source" in finding["reason"]
    assert "retired" not in bucket_names(new)
    new.create_bucket(Bucket="retired")
    migrate(*stores.nodes, "retired", status=1)
    assert read_objects(new, "retired") == {}
    migrate(*stores.nodes, "retired", "--accept-source")
    migrate(*stores.nodes, "retired")
    assert read_objects(new, "retired") == {"k": b"old"}


@pytest.mark.long
def test_a_run_of_all_buckets_tells_deleted_copies_from_new_buckets(tmp_path):
    with (
        new_store(tmp_path / "old") as source,
        new_store(tmp_path / "new") as target,
        closing(connect(source)) as old,
        closing(connect(target)) as new,
    ):
        for name in "dropped", "reused":
            old.create_bucket(Bucket=name)
        migrate(source, target)
        for name in "dropped", "reused":
            new.delete_bucket(Bucket=name)
        old.delete_bucket(Bucket="reused")
        for name in "added", "reused":
            old.create_bucket(Bucket=name)
        for options in ["--dry-run"], [], ["--delete"]:
            assert subjects(migrate(source, target, *options, status=1)) == ["dropped"]
        assert bucket_names(new) == ["added", "reused"]
        migrate(source, target, "dropped", "--accept-source")
        migrate(source, target)

        new.put_object(Bucket="added", Key="k")
        old.create_bucket(Bucket="late")
        assert subjects(migrate(source, target, status=1)) == ["late"]
        migrate(source, target, "late")
        assert bucket_names(new) == ["added", "dropped", "late", "reused"]
