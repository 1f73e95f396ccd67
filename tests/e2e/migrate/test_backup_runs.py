"""A backup keeps its runs, and `storectl restore` brings objects back from them without destroying anything."""

import json
import shutil
import subprocess
import sys
from contextlib import closing
from types import SimpleNamespace

import httpx2
import pytest
from botocore.exceptions import ClientError

from cli.client import send_request
from cluster.admin.api import iam
from cluster.admin.api.snapshots import ListSnapshots
from tests.e2e.migrate.whole_store import (
    WHOLE,
    add_application,
    as_owner,
    changes_of,
    copy_store,
    list_runs,
    new_store,
    outcome,
    paused_copy,
    policy_text,
    reached_at,
    read_objects,
    refusal,
    relay,
    restoration,
    restore,
    signed_by,
    subjects,
)
from tests.support.drives.directories import list_shards
from tests.support.e2e.node import running_node
from tests.support.migrate.stores import LATER, connect, migration, run_to_end
from tests.support.objects.local_store import noise
from tests.support.upgrade.release import LAST_RELEASE, check_out_release

pytestmark = pytest.mark.e2e
DATA = {"Bucket": "data"}
ORIGINAL = {"lost/a": b"a", "lost/b": noise(100_000), "other": b"other"}


def write(s3, objects, **options):
    for key, body in objects.items():
        if body is None:
            s3.delete_object(**DATA, Key=key)
        else:
            s3.put_object(**DATA, Key=key, Body=body, **options)


def fill(store):
    pair = add_application(store, "app", "sales")
    s3 = connect(signed_by(store, pair))
    s3.create_bucket(**DATA)
    write(s3, ORIGINAL)
    return pair, s3


@pytest.fixture
def stores(tmp_path):
    with new_store(tmp_path / "store") as store, new_store(tmp_path / "backup") as backup:
        pair, s3 = fill(store)
        with closing(s3):
            copy_store(store, backup)
            yield SimpleNamespace(store=store, backup=backup, pair=pair, s3=s3)
        assert " bug " not in store.log.read_text() + backup.log.read_text()


def snapshots_of(node):
    (listed,) = send_request(node.state, ListSnapshots("data")).buckets
    return listed.snapshots


def test_a_folder_comes_back_two_runs_later_and_nothing_newer_is_lost(stores):
    store, backup, s3 = stores.store, stores.backup, stores.s3
    newer = {"lost/new": b"new", "other": b"edited"}
    write(s3, {"lost/a": None, "lost/b": b"garbage"} | newer)
    for _ in range(2):
        copy_store(store, backup)
    assert snapshots_of(store) == []
    assert outcome(backup, stores.pair, "data") == "InvalidAccessKeyId"
    for node, role in (store, "source"), (backup, "backup"):
        (age,) = node.status()["backups"]
        assert (age["role"], age["complete_ms"] is None) == (role, False)

    wanted = ("data", "--run=run-1", "--prefix=lost/")
    plan = restore(backup, store, *wanted, "--dry-run")
    assert "run-3" in plan
    assert "add lost/a replace lost/b" in plan
    assert run_to_end(restoration(backup, store, *wanted)).returncode == 2  # nobody confirms
    assert snapshots_of(store) == []
    restore(backup, store, *wanted)
    assert read_objects(s3, "data") == ORIGINAL | newer
    (before,) = snapshots_of(store)
    assert before.expires_ms - before.created_ms >= 7 * 86_400_000
    with closing(as_owner(store)) as root:
        assert read_objects(root, before.readable_as)["lost/b"] == b"garbage"
    assert "0 objects to add and 0 to replace" in restore(backup, store, *wanted)
    assert snapshots_of(store) == [before]


def test_a_bucket_from_an_earlier_run_is_not_opened_by_later_grants(stores):
    store, backup, s3 = stores.store, stores.backup, stores.s3
    stranger = add_application(store, "stranger", "lab")
    public = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": ["arn:aws:s3:::data", "arn:aws:s3:::data/*"],
    }
    named = public | {"Principal": {"AWS": "arn:aws:iam::lab:root"}, "Action": "s3:ListBucket"}
    denial = public | {"Effect": "Deny", "Action": "s3:DeleteObjectVersion"}
    s3.delete_public_access_block(**DATA)
    s3.put_bucket_policy(**DATA, Policy=json.dumps({"Statement": [public, named, denial]}))
    s3.put_bucket_acl(**DATA, GrantRead="id=lab")
    copy_store(store, backup)

    def restore_bucket(run):
        write(s3, dict.fromkeys(ORIGINAL))
        s3.delete_bucket(**DATA)
        report = restore(backup, store, "data", f"--run={run}")
        assert read_objects(s3, "data") == ORIGINAL
        anonymous = httpx2.get(f"{store.endpoint}/data/other").status_code
        return "has changed since that run" in report, anonymous, outcome(store, stranger, "data")

    assert restore_bucket("run-2") == (False, 200, "allowed")
    assert restore_bucket("run-1") == (True, 403, "AccessDenied")
    assert json.loads(s3.get_bucket_policy(**DATA)["Policy"])["Statement"] == [denial]


@pytest.mark.long
def test_a_restored_bucket_has_its_old_denials_but_no_revoked_grant_or_later_retention(stores):
    store, backup, s3 = stores.store, stores.backup, stores.s3
    stranger = add_application(store, "stranger", "lab")
    at = {"Principal": "*", "Resource": "arn:aws:s3:::data/other"}
    denial = {"Effect": "Deny", "Action": "s3:GetObject", **at}
    named = {"Principal": {"AWS": "arn:aws:iam::lab:root"}, "Resource": "arn:aws:s3:::data"}
    grant = {"Effect": "Allow", "Action": "s3:ListBucket", **named}
    copy_store(store, backup)
    s3.delete_object(**DATA, Key="other")
    s3.put_bucket_policy(**DATA, Policy=json.dumps({"Statement": [denial, grant]}))
    s3.put_bucket_tagging(**DATA, Tagging={"TagSet": [{"Key": "team", "Value": "a"}]})
    copy_store(store, backup)
    write(s3, dict.fromkeys(ORIGINAL))
    s3.delete_bucket(**DATA)
    s3.create_bucket(**DATA, ObjectLockEnabledForBucket=True)
    rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Years": 50}}
    lock = {"ObjectLockEnabled": "Enabled"}
    s3.put_object_lock_configuration(**DATA, ObjectLockConfiguration=lock | {"Rule": rule})
    copy_store(store, backup, "--accept-source")
    s3.delete_bucket(**DATA)

    restore(backup, store, "data", "--run=run-3")
    assert json.loads(s3.get_bucket_policy(**DATA)["Policy"])["Statement"] == [denial]
    assert outcome(store, stranger, "data") == "AccessDenied"
    assert s3.get_object_lock_configuration(**DATA)["ObjectLockConfiguration"] == lock
    assert s3.get_bucket_tagging(**DATA)["TagSet"] == [{"Key": "team", "Value": "a"}]


@pytest.mark.long
def test_a_run_that_has_lost_a_version_does_not_cover_it_with_an_older_one(stores):
    store, backup, s3 = stores.store, stores.backup, stores.s3
    s3.put_bucket_versioning(**DATA, VersioningConfiguration={"Status": "Enabled"})
    good = noise(200_000)
    version = s3.put_object(**DATA, Key="other", Body=good)["VersionId"]
    copy_store(store, backup)
    for _, _, path in list_shards(backup.drive(1)):
        if path.stat().st_size > len(good):
            path.write_bytes(bytes(path.stat().st_size))
    assert backup.storectl("scrub", "start", "--wait").returncode == 1
    assert "cannot read some objects" in restore(backup, store, "data", "--dry-run")
    give_up = "heal", "give-up", "data", "other", f"--version-id={version}", "--yes"
    backup.storectl(*give_up).check_returncode()
    assert "may show an older one" in restore(backup, store, "data", status=1)
    assert read_objects(s3, "data")["other"] == good


@pytest.mark.long
def test_a_restored_object_is_private_and_a_lost_acl_is_reported(stores):
    store, backup, s3 = stores.store, stores.backup, stores.s3
    s3.put_object_acl(**DATA, Key="other", ACL="public-read")
    assert httpx2.get(f"{store.endpoint}/data/other").status_code == 200
    copy_store(store, backup)
    assert "0 objects to add and 1 to replace" in restore(backup, store, "data", "--run=run-1")
    assert httpx2.get(f"{store.endpoint}/data/other").status_code == 403
    write(s3, {"other": None})
    assert "had an ACL" in restore(backup, store, "data", status=1)
    assert httpx2.get(f"{store.endpoint}/data/other").status_code == 403


@pytest.mark.long
def test_a_restore_takes_one_key_another_bucket_or_only_what_is_missing(stores):
    store, backup, s3 = stores.store, stores.backup, stores.s3
    write(s3, {"lost/a": None, "other": b"edited"})
    assert "no such object" in restore(backup, store, "data", "--key=lost/", status=1)
    assert "no complete run" in restore(backup, store, "data", "--as-of=1d", status=1)
    assert "Leave it out" in restore(backup, store, "data", "--accept-data-loss", status=1)
    assert "Check the order" in restore(store, backup, "data", status=1)
    restore(backup, store, "data", "--key=other", "--into=aside", "--as-of=0s")
    assert read_objects(s3, "aside") == {"other": b"other"}
    restore(backup, store, "data", "--only-missing")
    assert read_objects(s3, "data") == ORIGINAL | {"other": b"edited"}


@pytest.mark.long
def test_a_restore_covers_locked_garbage(stores):
    store, backup, s3 = stores.store, stores.backup, stores.s3
    s3.put_bucket_versioning(**DATA, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object_lock_configuration(
        **DATA, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"}
    )
    garbage = dict.fromkeys(ORIGINAL, b"pay")
    write(s3, garbage, ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=LATER)
    for key in ORIGINAL:
        s3.delete_object(**DATA, Key=key, VersionId="null")
    for _ in range(2):
        copy_store(store, backup)
    default = {"Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}}
    s3.put_object_lock_configuration(
        **DATA, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", **default}
    )
    assert "1-day GOVERNANCE" in restore(backup, store, "data", "--run=run-1")
    assert read_objects(s3, "data") == ORIGINAL
    assert s3.head_object(**DATA, Key="other")["ObjectLockMode"] == "GOVERNANCE"
    copy_store(store, backup)


@pytest.mark.long
def test_neither_locks_nor_the_policy_of_a_thief_falsify_a_run_or_block_a_restore(stores):
    store, backup, s3 = stores.store, stores.backup, stores.s3
    at = {"Bucket": "locked", "Key": "k"}
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    lock = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": LATER}
    at["VersionId"] = s3.put_object(**at, **lock, Body=b"k", ObjectLockLegalHoldStatus="ON")[
        "VersionId"
    ]
    copy_store(store, backup)
    s3.put_object_legal_hold(**at, LegalHold={"Status": "OFF"})
    s3.delete_object(**at, BypassGovernanceRetention=True)
    denial = policy_text(
        Effect="Deny", Principal="*", Action="s3:Get*", Resource="arn:aws:s3:::locked/*"
    )
    s3.put_bucket_policy(Bucket="locked", Policy=denial)
    copy_store(store, backup)
    s3.delete_bucket_policy(Bucket="locked")
    assert "no such object" in restore(backup, store, "locked", status=1)
    restore(backup, store, "locked", "--run=run-2")
    assert read_objects(s3, "locked") == {"k": b"k"}


@pytest.mark.long
def test_a_restore_does_not_take_a_killed_run_for_the_last_one(stores):
    store, backup, s3 = stores.store, stores.backup, stores.s3

    def kill_run():
        with paused_copy(
            store, backup, lambda data: data.startswith(b"PUT /data/other")
        ) as command:
            command.kill()

    write(s3, dict.fromkeys(ORIGINAL, b"one"))
    kill_run()
    restore(backup, store, "data", "--into=aside")
    assert read_objects(s3, "aside") == ORIGINAL
    write(s3, dict.fromkeys(ORIGINAL, b"two"))
    kill_run()
    assert "--run now" in restore(backup, store, "data", "--into=aside", status=1)
    restore(backup, store, "data", "--into=aside", "--run=now")
    assert read_objects(s3, "aside")["lost/a"] == b"two"


@pytest.mark.long
def test_a_restore_that_is_repeated_with_an_earlier_run_leaves_nothing_of_the_later_one(stores):
    store, backup, s3 = stores.store, stores.backup, stores.s3
    write(s3, {"a ransom note": b"pay", "lost/a": b"garbage"})
    copy_store(store, backup)
    write(s3, dict.fromkeys([*ORIGINAL, "a ransom note"]))
    s3.delete_bucket(**DATA)

    def spoil(data):
        return data.replace(b"PUT /data/other", b"PUT /data/othex")

    with relay(store, change_requests=spoil) as (url, _):
        restore(backup, reached_at(url, store), "data", status=1)
    restore(backup, store, "data", "--run=run-1")
    assert read_objects(s3, "data") == ORIGINAL


@pytest.mark.long
def test_a_bucket_that_was_made_anew_is_not_taken_for_the_old_one_but_can_be_followed(stores):
    store, backup, s3 = stores.store, stores.backup, stores.s3
    s3.create_bucket(Bucket="anew", ObjectLockEnabledForBucket=True)
    copy_store(store, backup)
    s3.delete_bucket(Bucket="anew")
    s3.create_bucket(Bucket="anew")
    s3.put_object(Bucket="anew", Key="k", Body=b"k")
    assert "was created anew" in restore(backup, store, "anew", status=1)
    copy_store(store, backup, "--accept-source")
    assert changes_of(copy_store(store, backup)) == {}


@pytest.mark.long
def test_a_run_copies_one_moment_and_a_restore_spares_what_is_written_meanwhile(stores):
    store, backup, s3 = stores.store, stores.backup, stores.s3
    moment = dict.fromkeys(ORIGINAL, b"one")
    write(s3, moment)
    with paused_copy(store, backup, lambda data: data.startswith(b"PUT /data/")) as command:
        write(s3, {"lost/b": None, "other": b"two", "z": b"two"})
    assert command.returncode == 0
    with closing(as_owner(backup)) as root:
        assert read_objects(root, list_runs(backup, "data")["run-2"]) == moment

    asking = restoration(backup, store, "data", "--run=run-1")
    with subprocess.Popen(**asking, stdin=subprocess.PIPE, stderr=subprocess.PIPE) as command:
        assert command.stderr.read(len("Continue?")) == b"Continue?"
        write(s3, {"lost/b": b"mine", "other": b"mine"})
        command.communicate(b"y\n")
    assert command.returncode == 1
    assert read_objects(s3, "data") == ORIGINAL | {"lost/b": b"mine", "other": b"mine", "z": b"two"}


@pytest.mark.long
def test_only_a_complete_run_removes_old_ones_and_a_deleted_bucket_keeps_them(stores, tmp_path):
    store, backup, s3 = stores.store, stores.backup, stores.s3
    s3.create_bucket(Bucket="brief")
    s3.put_object(Bucket="brief", Key="k", Body=b"brief")
    few = ("--keep-runs=2", "--keep-days=0")
    copy_store(store, backup, *few)
    s3.delete_object(Bucket="brief", Key="k")
    s3.delete_bucket(Bucket="brief")
    assert subjects(copy_store(store, backup, *few, status=1)) == ["brief"]
    assert list(list_runs(backup, "data")) == ["run-1", "run-2", "run-3"]
    copy_store(store, backup, *few)
    assert list(list_runs(backup, "data")) == ["run-3", "run-4"]
    with new_store(tmp_path / "new") as new:
        assert "had deleted this bucket" in restore(backup, new)
        assert outcome(new, stores.pair, "brief") == "NoSuchBucket"
    s3.create_bucket(Bucket="brief")
    assert subjects(copy_store(store, backup, status=1)) == ["brief"]
    copy_store(store, backup, "--accept-source")
    restore(backup, store, "brief", "--run=run-2")
    assert read_objects(s3, "brief") == {"k": b"brief"}


@pytest.mark.long
def test_nobody_but_its_root_key_can_harm_the_backup(stores):
    store, backup = stores.store, stores.backup
    with pytest.raises(ClientError, match="Only the root key"):
        mark_as_backup(stores.s3)
    send_request(store.state, iam.AddUser("admin", ("consoleAdmin",)))
    admin = send_request(store.state, iam.CreateAccessKey("admin"))
    with closing(connect(store)) as root:
        root.create_bucket(Bucket="public")
        root.put_object(Bucket="public", Key="k", Body=b"", ACL="public-read")
    copy_store(store, backup)
    with (
        closing(connect(signed_by(backup, admin))) as s3,
        pytest.raises(ClientError, match="InvalidAccessKeyId"),
    ):
        s3.create_bucket(Bucket="squatted")
    assert httpx2.get(f"{backup.endpoint}/public/k", trust_env=False).status_code == 403


def mark_as_backup(s3):
    def redirect(request, **_):
        request.url = request.url.replace("?tagging", "?storectl-provenance=backup%3D0")

    s3.meta.events.register("before-sign", redirect)
    s3.put_bucket_tagging(**DATA, Tagging={"TagSet": []})


@pytest.mark.long
def test_no_report_calls_a_damaged_or_outdated_backup_complete(stores):
    store, backup = stores.store, stores.backup
    write(stores.s3, {"new": b"new", "other": None})
    report = copy_store(store, backup, "--dry-run")
    assert not report["is_complete"]
    assert report["findings"][0]["examples"][0]["key"] == "other"
    copy_store(store, backup, "--dry-run", "--verify", status=1)
    for _, _, path in list_shards(backup.drive(1)):
        path.write_bytes(bytes(path.stat().st_size))
    assert backup.storectl("scrub", "start", "--wait").returncode == 1
    assert subjects(copy_store(store, backup, status=1)) == ["data"]
    backup.storectl(
        "heal", "give-up", "data", "lost/b", "--version-id=null", "--yes"
    ).check_returncode()
    assert changes_of(copy_store(store, backup)) == {"copied_versions": 1}
    write(stores.s3, dict.fromkeys([*ORIGINAL, "new"]))
    assert "has lost objects" in restore(backup, store, "data", "--run=run-1", status=1)
    assert read_objects(stores.s3, "data") == {"lost/a": b"a", "other": b"other"}
    restore(backup, store, "data")
    write(stores.s3, dict.fromkeys([*ORIGINAL, "new"]))
    stores.s3.delete_bucket(**DATA)
    assert "has lost objects" in restore(backup, store, "data", "--run=run-1", status=1)
    assert outcome(store, stores.pair, "data") == "AccessDenied"
    restore(backup, store, "data", "--run=run-1", "--accept-data-loss", status=1)
    assert outcome(store, stores.pair, "data") == "allowed"


@pytest.mark.long
def test_a_store_that_was_restored_from_its_files_is_not_followed(stores, tmp_path):
    store, backup = stores.store, stores.backup
    store.stop()
    shutil.copytree(store.root, tmp_path / "files")
    store.start()
    copy_store(store, backup)
    store.stop()
    shutil.rmtree(store.root)
    shutil.copytree(tmp_path / "files", store.root)
    store.start()
    assert "older copy of its files" in refusal(store, backup, *WHOLE)
    copy_store(store, backup, "--accept-source")


@pytest.mark.long
def test_a_backup_of_the_last_release_loses_nothing_before_and_after_its_upgrade(tmp_path):
    (tmp_path / "release").mkdir()
    release = check_out_release(tmp_path / "release", LAST_RELEASE)
    with (
        running_node(tmp_path / "store", drives=1, source=release) as store,
        running_node(tmp_path / "backup", drives=1, source=release) as backup,
        closing(connect(store)) as s3,
    ):
        s3.create_bucket(**DATA)
        write(s3, ORIGINAL)
        assert "not as of one moment" in str(copy_store(store, backup)["findings"])
        write(s3, {"lost/a": None, "other": b"garbage", "new": b"new"})
        for _ in range(2):
            assert "cluster upgrade" in str(copy_store(store, backup, status=1)["findings"])
            backup.stop()
            backup.source = None
            backup.start()
        backup.storectl("cluster", "upgrade", "--yes").check_returncode()
        copy_store(store, backup)
        old_job = migration(store, backup, *WHOLE)
        old_job["args"] = [sys.executable, "-m", "cli.main", *old_job["args"][-5:]]
        done = subprocess.run(**old_job, cwd=release, capture_output=True, check=False)
        assert b"upgrade storectl" in b" ".join(done.stderr.split())
        with closing(connect(backup)) as root:
            kept = list_runs(backup, "data")["before-run-1"]
            assert read_objects(root, kept) == ORIGINAL | {"new": b"new"}
        assert "--into" in restore(backup, store, "data", "--run=before-run-1", status=1)
        assert read_objects(s3, "data") == ORIGINAL | {"new": b"new", "other": b"garbage"}
