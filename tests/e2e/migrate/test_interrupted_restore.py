"""A restore is paused or killed before one of its requests, and an operator acts at that moment."""

import subprocess
from contextlib import closing
from itertools import count

import httpx2
import pytest

from cli.client import send_request
from cluster.admin.api import buckets
from cluster.admin.api.backup import ListBucketOutlines
from tests.e2e.migrate.whole_store import (
    WHOLE,
    copy_store,
    new_store,
    paused_copy,
    policy_text,
    reached_at,
    relay,
    restore,
)
from tests.support.migrate.stores import connect, migration

pytestmark = [pytest.mark.e2e, pytest.mark.long]
NAMES = "first", "second"
QUOTA = 500
AMONG_OBJECTS, AMONG_ACLS = b"PUT /first/", b"POST /_storectl/ListVersionAccess"


@pytest.fixture(scope="module")
def backup(tmp_path_factory):
    directory = tmp_path_factory.mktemp("stores")
    with new_store(directory / "backup") as backup:
        with new_store(directory / "store") as store, closing(connect(store)) as s3:
            for name in NAMES:
                s3.create_bucket(Bucket=name)
                s3.put_object(Bucket=name, Key="by-acl", Body=b"data", ACL="public-read")
                s3.put_object(Bucket=name, Key="by-policy", Body=b"data")
                s3.put_bucket_policy(Bucket=name, Policy=policy_for(name, "Allow"))
                send_request(store.state, buckets.SetBucketQuota(name, objects=QUOTA))
            copy_store(store, backup)
        yield backup


def policy_for(name, effect):
    resource = f"arn:aws:s3:::{name}/by-policy"
    return policy_text(Effect=effect, Principal="*", Action="s3:GetObject", Resource=resource)


def list_quotas(node):
    return [outline.quota_objects for outline in send_request(node.state, ListBucketOutlines(""))]


def is_public(node, key):
    return httpx2.get(f"{node.endpoint}/first/{key}", trust_env=False).status_code == 200


def test_a_restore_that_is_killed_at_any_change_ends_when_it_is_repeated(backup, tmp_path):
    for number in count():
        changes = count()

        def is_due(data, changes=changes, number=number):
            is_change = data.startswith(
                (b"PUT", b"POST /_storectl/ImportB", b"POST /_storectl/Set")
            )
            return is_change and next(changes) == number

        with new_store(tmp_path / str(number)) as new:
            with paused_copy(backup, new, is_due) as command:
                if command is None:
                    break
                command.kill()
            copy_store(backup, new)
            assert list_quotas(new) == [QUOTA, QUOTA]
            assert is_public(new, "by-acl")
            assert is_public(new, "by-policy")
    assert number > 10


def deny(s3):
    s3.put_bucket_policy(Bucket="first", Policy=policy_for("first", "Deny"))


def delete_policy(s3):
    s3.delete_bucket_policy(Bucket="first")


def ignore_acls(s3):
    block = {"IgnorePublicAcls": True}
    s3.put_public_access_block(Bucket="first", PublicAccessBlockConfiguration=block)


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize(
    ("moment", "protect", "key"),
    [
        (b"PUT /first?storectl-provenance", deny, "by-policy"),
        (AMONG_OBJECTS, ignore_acls, "by-acl"),
        (b"POST /_storectl/ImportBucketSettings", deny, "by-policy"),
        (AMONG_ACLS, deny, "by-policy"),
        (b"HEAD /second", delete_policy, "by-policy"),
    ],
)
def test_what_an_operator_has_closed_stays_closed(
    backup, tmp_path, moment, protect, key, is_killed
):
    with new_store(tmp_path) as new, closing(connect(new)) as s3:
        with paused_copy(backup, new, lambda data: data.startswith(moment)) as command:
            protect(s3)
            if is_killed:
                command.kill()
        if is_killed:
            subprocess.run(**migration(backup, new, *WHOLE), check=False)
        assert s3.head_object(Bucket="second", Key=key)
        assert not is_public(new, key)


def test_a_quota_that_is_set_during_a_restore_stays(backup, tmp_path):
    with new_store(tmp_path) as new:
        with paused_copy(backup, new, lambda data: data.startswith(AMONG_OBJECTS)) as command:
            send_request(new.state, buckets.SetBucketQuota("first", objects=7))
        assert command.returncode == 0
        assert list_quotas(new) == [7, QUOTA]


def test_the_restore_of_one_bucket_can_be_repeated_until_it_has_its_quota(backup, tmp_path):
    def spoil(data):
        return data.replace(b"/_storectl/SetBucketQuota", b"/_storectl/SetBucketQuotA")

    with new_store(tmp_path) as new:
        with relay(new, change_requests=spoil) as (url, _):
            restore(backup, reached_at(url, new), "first", status=1)
        assert not is_public(new, "by-policy")
        restore(backup, new, "first")
        assert list_quotas(new) == [QUOTA]


def kill_restore(backup, target, moment, *more):
    with paused_copy(backup, target, lambda data: data.startswith(moment), *more) as command:
        command.kill()


def test_a_finished_bucket_is_not_opened_again(backup, tmp_path):
    with new_store(tmp_path) as new, closing(connect(new)) as s3:
        kill_restore(backup, new, b"HEAD /second")
        delete_policy(s3)
        s3.put_object_acl(Bucket="first", Key="by-acl", ACL="private")
        assert "neither compared nor changed" in restore(backup, new)
        assert not is_public(new, "by-policy")
        assert not is_public(new, "by-acl")


def test_a_restore_by_name_does_not_strand_one_of_the_whole_store(backup, tmp_path):
    with new_store(tmp_path) as new:
        kill_restore(backup, new, AMONG_OBJECTS)
        restore(backup, new, "first")
        restore(backup, new)
        assert list_quotas(new) == [QUOTA, QUOTA]
