"""A restore is paused or killed before one of its requests, and an operator acts at that moment."""

import subprocess
import threading
from contextlib import closing, contextmanager
from itertools import count
from types import SimpleNamespace

import httpx2
import pytest

from cli.client import send_request
from cluster.admin.api import buckets
from cluster.admin.api.backup import ListBucketOutlines
from tests.e2e.migrate.whole_store import WHOLE, copy_store, new_store, policy_text, relay, subjects
from tests.support.migrate.stores import connect, migration

pytestmark = [pytest.mark.e2e, pytest.mark.long]
NAMES = "first", "second"
QUOTA = 500
AMONG_OBJECTS, AMONG_ACLS = b"PUT /first/", b"POST /_storectl/ListVersionAccess"
AMONG_QUOTAS = b"POST /_storectl/SetBucketQuota"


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


def reached_at(url, node):
    return SimpleNamespace(endpoint=url, access_key=node.access_key, secret_key=node.secret_key)


@contextmanager
def paused_restore(backup, target, is_due, *more):
    """Yields a restore that waits before the first request which `is_due`, or None if it has ended without one."""
    paused, released = threading.Event(), threading.Event()

    def hold(data):
        if not paused.is_set() and is_due(data):
            paused.set()
            released.wait()
        return data

    with relay(target, change_requests=hold) as (url, _):
        behind = reached_at(url, target)
        with subprocess.Popen(
            **migration(backup, behind, *WHOLE, "--parallel=1", *more)
        ) as command:
            try:
                while command.poll() is None and not paused.wait(0.02):
                    pass
                yield command if paused.is_set() else None
            finally:
                released.set()
            command.communicate()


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
            with paused_restore(backup, new, is_due) as command:
                if command is None:
                    break
                command.kill()
            # The request that was held back arrives nevertheless, and may have been the last.
            outlines = send_request(new.state, ListBucketOutlines(""))
            if len(outlines) < len(NAMES) or list_quotas(new) != [QUOTA, QUOTA]:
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
        (AMONG_ACLS, delete_policy, "by-policy"),
    ],
)
def test_what_an_operator_has_closed_stays_closed(
    backup, tmp_path, moment, protect, key, is_killed
):
    with new_store(tmp_path) as new, closing(connect(new)) as s3:
        with paused_restore(backup, new, lambda data: data.startswith(moment)) as command:
            protect(s3)
            if is_killed:
                command.kill()
        if is_killed:
            subprocess.run(**migration(backup, new, *WHOLE), check=False)
        assert s3.head_object(Bucket="second", Key=key)
        assert not is_public(new, key)


def test_a_quota_that_is_set_during_a_restore_stays(backup, tmp_path):
    with new_store(tmp_path) as new:
        with paused_restore(backup, new, lambda data: data.startswith(AMONG_OBJECTS)) as command:
            send_request(new.state, buckets.SetBucketQuota("first", objects=7))
        assert command.returncode == 0
        assert list_quotas(new) == [7, QUOTA]


def test_a_bucket_from_an_earlier_restore_does_not_count_as_restored_again(backup, tmp_path):
    with new_store(tmp_path) as new:
        copy_store(backup, new)
        kill_restore(backup, new, b"HEAD /second", "--accept-source")
        assert subjects(copy_store(backup, new, status=1)) == ["second"]


def test_a_repeated_restore_names_the_setting_that_it_leaves_removed(backup, tmp_path):
    with new_store(tmp_path) as new, closing(connect(new)) as s3:
        with paused_restore(backup, new, lambda data: data.startswith(AMONG_ACLS)) as command:
            delete_policy(s3)
            command.kill()
        (finding,) = copy_store(backup, new)["findings"]
        (example,) = finding["examples"]
        assert (example["bucket"], example["subject"]) == ("first", "policy")
        assert not is_public(new, "by-policy")


def test_the_restore_of_one_bucket_can_be_repeated_until_it_has_its_quota(backup, tmp_path):
    def spoil(data):
        return data.replace(b"/_storectl/SetBucketQuota", b"/_storectl/SetBucketQuotA")

    with new_store(tmp_path) as new:
        with relay(new, change_requests=spoil) as (url, _):
            report = copy_store(backup, reached_at(url, new), "first", status=1)
        assert subjects(report) == ["quotas"]
        copy_store(backup, new, "first")
        assert list_quotas(new) == [QUOTA]


def kill_restore(backup, target, moment, *more):
    with paused_restore(backup, target, lambda data: data.startswith(moment), *more) as command:
        command.kill()


@pytest.mark.parametrize(
    ("killed", "repeated", "status"), [(NAMES, NAMES, 0), ((), (), 0), ((), ("first",), 1)]
)
def test_a_finished_bucket_is_not_opened_again(backup, tmp_path, killed, repeated, status):
    with new_store(tmp_path) as new, closing(connect(new)) as s3:
        kill_restore(backup, new, b"HEAD /second", *killed)
        delete_policy(s3)
        s3.put_object_acl(Bucket="first", Key="by-acl", ACL="private")
        copy_store(backup, new, *repeated, status=status)
        assert not is_public(new, "by-policy")
        assert not is_public(new, "by-acl")


@pytest.mark.parametrize("names", [(), NAMES])
def test_a_finished_bucket_that_has_lost_an_object_is_no_success(backup, tmp_path, names):
    with new_store(tmp_path) as new, closing(connect(new)) as s3:
        kill_restore(backup, new, AMONG_QUOTAS, *names)
        s3.delete_object(Bucket="second", Key="by-acl")
        assert subjects(copy_store(backup, new, *names, status=1)) == ["second"]
        copy_store(backup, new, *names, "--accept-source")
        assert s3.head_object(Bucket="second", Key="by-acl")


def test_a_restore_by_name_does_not_strand_one_of_the_whole_store(backup, tmp_path):
    with new_store(tmp_path) as new:
        kill_restore(backup, new, b"HEAD /second")
        assert subjects(copy_store(backup, new, "first", "--accept-source", status=1)) == ["first"]
        copy_store(backup, new)
        assert list_quotas(new) == [QUOTA, QUOTA]
