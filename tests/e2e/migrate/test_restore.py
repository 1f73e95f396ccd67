"""What a restored store or bucket keeps of the original, and what a backup does when the target refuses a write."""

import time
from contextlib import closing, suppress
from types import SimpleNamespace

import pytest
from botocore.exceptions import ClientError

from cli.client import send_request
from cluster.admin.api import buckets, iam, ldap, rewind
from cluster.admin.api.base import AdminError
from tests.e2e.migrate.whole_store import (
    WHOLE,
    add_application,
    as_owner,
    changes_of,
    copy_store,
    kill_when,
    new_store,
    outcome,
    policy_text,
    read_store,
    refusal,
    relay,
    restore,
    signed_by,
    subjects,
)
from tests.support.identity.directory import Connected, assume, connected_node, may_write
from tests.support.migrate.stores import connect, migrate

pytestmark = [pytest.mark.e2e, pytest.mark.long]
DATA = {"Bucket": "data"}
SHORT_DAYS = {"STORECTL_S3_LIFECYCLE_DAY_SECONDS": "1"}


@pytest.fixture
def stores(tmp_path):
    with (
        new_store(tmp_path / "store", SHORT_DAYS) as store,
        new_store(tmp_path / "backup") as backup,
    ):
        pair = add_application(store, "app", "sales")
        with closing(connect(signed_by(store, pair))) as s3:
            s3.create_bucket(**DATA, ObjectOwnership="BucketOwnerPreferred")
            s3.put_object(**DATA, Key="a", Body=b"data", ACL="public-read")
            yield SimpleNamespace(store=store, backup=backup, pair=pair, s3=s3)


def set_rule(s3, **action):
    rule = {"ID": "old", "Status": "Enabled", "Filter": {"Prefix": "logs/"}, **action}
    s3.put_bucket_lifecycle_configuration(**DATA, LifecycleConfiguration={"Rules": [rule]})


def set_versioning(s3, status="Enabled"):
    s3.put_bucket_versioning(**DATA, VersioningConfiguration={"Status": status})


def test_one_bucket_is_restored_with_all_that_it_had_and_nothing_else_changes(stores):
    store, backup, s3 = stores.store, stores.backup, stores.s3
    set_rule(s3, Expiration={"Days": 30})
    s3.create_bucket(Bucket="other")
    send_request(store.state, buckets.SetBucketQuota("data", objects=5))
    copy_store(store, backup)
    add_application(store, "later")
    send_request(store.state, iam.CreateEncryptionKey("later"))
    send_request(store.state, buckets.SetAccountQuota("sales", objects=9))
    s3.put_object(Bucket="other", Key="later", Body=b"data")
    original = read_store(store, [stores.pair])
    assert f"storectl restore {backup.endpoint}" in refusal(backup, store, *WHOLE, "data")
    s3.delete_object(**DATA, Key="a")
    s3.delete_bucket(**DATA)

    assert "no bucket absent" in restore(backup, store, "absent", status=1)
    assert "add --into" in restore(backup, store, "data", "--key=a", status=1)
    restore(backup, store, "data")
    assert read_store(store, [stores.pair]) == original
    controls = s3.get_bucket_ownership_controls(**DATA)["OwnershipControls"]
    assert controls == {"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]}
    assert [key.disabled for key in send_request(store.state, iam.ListEncryptionKeys())] == [False]
    copy_store(store, backup)
    assert changes_of(copy_store(store, backup)) == {}


def test_one_bucket_is_not_restored_without_its_account(stores, tmp_path):
    copy_store(stores.store, stores.backup)
    with new_store(tmp_path / "new") as new:
        add_application(new, "app", "sales")  # a namesake
        assert "does not have the account" in restore(stores.backup, new, "data", status=1)
        assert send_request(new.state, buckets.ListAllBuckets()) == []


def keys_in(s3, bucket):
    with suppress(ClientError):
        page = s3.list_objects_v2(Bucket=bucket)
        return [entry["Key"] for entry in page.get("Contents", [])]
    return []


def has_objects(node, bucket):
    usage = send_request(node.state, buckets.ListBucketUsage())
    return any(row.bucket == bucket and row.versions for row in usage)


def fill_large(s3):
    s3.create_bucket(Bucket="large")
    keys = [f"{number:03}" for number in range(200)]
    for key in keys:
        s3.put_object(Bucket="large", Key=key, Body=b"data")
    return keys


def test_a_bucket_whose_first_backup_was_killed_is_not_restored_without_its_settings(
    stores, tmp_path
):
    fill_large(stores.s3)
    kill_when(stores.store, stores.backup, lambda: has_objects(stores.backup, "large"))
    with new_store(tmp_path / "new") as new:
        assert subjects(copy_store(stores.backup, new, status=1)) == ["large"]
        assert len(send_request(new.state, buckets.ListAllBuckets())) == 1
        copy_store(stores.store, stores.backup)
        restore(stores.backup, new, "large")


def test_a_resumed_restore_keeps_what_was_written_revoked_or_restricted_meanwhile(stores, tmp_path):
    revoked = add_application(stores.store, "leak")
    keys = fill_large(stores.s3)
    stores.s3.put_bucket_tagging(Bucket="large", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    copy_store(stores.store, stores.backup)
    policy = policy_text(
        Effect="Deny", Principal="*", Action="s3:DeleteObject", Resource="arn:aws:s3:::large/*"
    )
    with new_store(tmp_path / "new") as new:
        kill_when(stores.backup, new, lambda: has_objects(new, "large"))
        assert [outcome(new, stores.pair, name) for name in ("data", "large")] == [
            "allowed",
            "AccessDenied",
        ]
        with closing(as_owner(new)) as s3:
            for name in "data", "large":
                s3.put_object(Bucket=name, Key="later", Body=b"data")
            s3.delete_object(**DATA, Key="a")
            s3.put_bucket_policy(Bucket="large", Policy=policy)
            send_request(new.state, iam.RemoveAccessKey(revoked.access_key))
            send_request(new.state, iam.CreateEncryptionKey("later"))

            assert subjects(copy_store(stores.backup, new, status=1)) == ["policy"]
            s3.delete_bucket_policy(Bucket="large")
            restore(stores.backup, new)
            assert keys_in(s3, "data") == ["later"]
            assert keys_in(s3, "large") == [*keys, "later"]
            assert s3.get_bucket_tagging(Bucket="large")["TagSet"] == [{"Key": "a", "Value": "b"}]
        assert outcome(new, stores.pair, "large") == "allowed"
        assert outcome(new, revoked, "large") == "InvalidAccessKeyId"
        assert not any(key.disabled for key in send_request(new.state, iam.ListEncryptionKeys()))
        copy_store(new, stores.backup, "--accept-source")  # the restore has ended


def mark():
    time.sleep(0.01)
    time_ms = time.time_ns() // 1_000_000
    time.sleep(0.01)
    return time_ms


def plan_rewind(node, to_ms, prefix):
    """Returns the planned keys, or the status of the refusal."""
    try:
        plan = send_request(node.state, rewind.PlanRewind("data", prefix=prefix, to_ms=to_ms))
    except AdminError as error:
        return error.status
    return plan.page.keys


def test_a_restored_bucket_is_rewound_like_its_original(stores, tmp_path):
    s3 = stores.s3
    unversioned_ms = mark()
    s3.delete_object(**DATA, Key="a")
    set_versioning(s3)
    for key in "k", "logs/k", "tagged":
        s3.put_object(**DATA, Key=key, Body=b"old")
    versioned_ms = mark()
    s3.put_object(**DATA, Key="k", Body=b"newer")
    s3.put_object_tagging(**DATA, Key="tagged", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    set_rule(s3, NoncurrentVersionExpiration={"NoncurrentDays": 1})
    time.sleep(1.1)  # a day of this store
    s3.delete_bucket_lifecycle(**DATA)
    cases = [(unversioned_ms, "k"), *((versioned_ms, key) for key in ("logs/", "k", "tagged"))]
    original = [plan_rewind(stores.store, *case) for case in cases]
    assert original[:2] == [409, 409]
    assert [keys[0].action for keys in original[2:]] == ["restore", "none"]
    copy_store(stores.store, stores.backup)
    assert changes_of(copy_store(stores.store, stores.backup)) == {}
    with new_store(tmp_path / "new") as new:
        copy_store(stores.backup, new)
        for node in stores.backup, new:
            assert [plan_rewind(node, *case) for case in cases] == original


def test_a_rewind_does_not_delete_what_a_restore_has_put_back(stores):
    s3 = stores.s3
    set_versioning(s3)
    version_id = s3.put_object(**DATA, Key="k", Body=b"data")["VersionId"]
    present_ms = mark()
    copy_store(stores.store, stores.backup)
    s3.delete_object(**DATA, Key="k", VersionId=version_id)
    restore(stores.backup, stores.store, "data")
    assert [key.action for key in plan_rewind(stores.store, present_ms, "k")] == ["none"]
    assert plan_rewind(stores.store, mark(), "k") == []


def test_versions_keep_their_ids_beside_a_null_version(stores, tmp_path):
    def ids_in(node):
        with closing(connect(signed_by(node, stores.pair))) as s3:
            page = s3.list_object_versions(**DATA)
        return [entry["VersionId"] for entry in page["Versions"] + page["DeleteMarkers"]]

    s3 = stores.s3
    copy_store(stores.store, stores.backup)
    for status in "Enabled", "Suspended", "Enabled":
        set_versioning(s3, status)
        s3.delete_object(**DATA, Key="a")
        s3.put_object(**DATA, Key="a", Body=status.encode())
        copy_store(stores.store, stores.backup)
    with new_store(tmp_path / "new") as new:
        copy_store(stores.backup, new)
        assert ids_in(new) == ids_in(stores.store)


@pytest.mark.parametrize("action", ["s3:PutObject", "s3:ListBucket*"])
def test_a_deny_that_the_source_has_lifted_does_not_fail_the_next_run(stores, action):
    resources = ["arn:aws:s3:::data", "arn:aws:s3:::data/*"]
    deny = policy_text(Effect="Deny", Action=action, Principal="*", Resource=resources)
    copy_store(stores.store, stores.backup)
    with closing(as_owner(stores.backup)) as s3:
        s3.put_bucket_policy(**DATA, Policy=deny)
    stores.s3.put_object(**DATA, Key="b", Body=b"data")
    assert copy_store(stores.store, stores.backup)["counts"]["copied_versions"] == 1


def test_an_object_from_a_time_without_default_encryption_stays_unencrypted(stores):
    s3 = stores.s3
    default = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
    s3.put_bucket_encryption(**DATA, ServerSideEncryptionConfiguration=default)
    copy_store(stores.store, stores.backup)
    s3.delete_bucket_encryption(**DATA)
    s3.put_object(**DATA, Key="b", Body=b"data")
    s3.put_bucket_encryption(**DATA, ServerSideEncryptionConfiguration=default)
    copy_store(stores.store, stores.backup)
    assert read_store(stores.backup, []) == read_store(stores.store, [])


def test_a_quota_that_could_not_be_lifted_is_lifted_for_the_next_key(stores):
    store, backup = stores.store, stores.backup
    send_request(store.state, buckets.SetBucketQuota("data", objects=1))
    copy_store(store, backup)
    send_request(store.state, buckets.SetBucketQuota("data"))
    for key in "bc":
        stores.s3.put_object(**DATA, Key=key, Body=b"data")
    send_request(store.state, buckets.SetBucketQuota("data", objects=1))
    pending = [b"/SetBucketQuota"]

    def damage_once(data):
        is_hit = pending and pending[0] in data
        return data.replace(pending.pop(), b"/SetBucketQuotX") if is_hit else data

    with relay(backup, change_requests=damage_once) as (url, _):
        report = migrate(store, backup, *WHOLE, "--parallel=1", status=1, target_url=url)
    assert report["counts"]["copied_versions"] == 1
    copy_store(store, backup)
    assert read_store(backup, []) == read_store(store, [])


def test_the_keys_of_a_directory_work_again_once_it_is_configured(tmp_path):
    with (
        connected_node(tmp_path) as old,
        new_store(tmp_path / "backup") as backup,
        new_store(tmp_path / "new") as new,
    ):
        names = {name: old.add_writer(name) for name in ("ann", "bob")}
        keys = {name: old.new_key(name) for name in names}
        assert all(may_write(old.node, key) for key in keys.values())
        assert subjects(copy_store(old.node, backup, status=1))
        copy_store(old.node, backup, "--skip-connections")
        old.slapd.delete(names["bob"])
        copy_store(backup, new)
        assert not any(may_write(node, key) for node in (backup, new) for key in keys.values())

        restored = Connected(new, old.slapd)
        assert restored.connect() is None
        for group in old.send(ldap.GetLdap()).groups:
            restored.send(ldap.SetLdapGroup(group.group, ("readwrite",)))
        restored.sync()
        assert [may_write(new, key) for key in keys.values()] == [True, False]
        assert may_write(new, assume(new, "ann"))
