"""`storectl migrate --whole-store`: who may run it, what it refuses, and what others can see of it."""

from contextlib import closing
from types import SimpleNamespace

import pytest
from botocore.exceptions import ClientError

from cli.client import send_request
from cluster.admin.api import buckets, iam, providers
from cluster.admin.api.backup import ListVersionAccess
from s3.objects.imports import ACTS_AS
from tests.e2e.migrate.whole_store import (
    WHOLE,
    add_application,
    as_owner,
    changes_of,
    copy_store,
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
from tests.support.e2e.callers import signed_in
from tests.support.e2e.client import client_of
from tests.support.e2e.node import running_node
from tests.support.identity.provider import running_provider
from tests.support.migrate.stores import connect, migrate
from tests.support.upgrade.release import RELEASE_2_0, check_out_release

pytestmark = [pytest.mark.e2e, pytest.mark.long]


@pytest.fixture
def stores(tmp_path):
    with new_store(tmp_path / "store") as store, new_store(tmp_path / "backup") as backup:
        pair = add_application(store, "app", "sales")
        with closing(connect(signed_by(store, pair))) as s3:
            s3.create_bucket(Bucket="data")
            s3.put_object(Bucket="data", Key="a", Body=b"data")
            yield SimpleNamespace(store=store, backup=backup, pair=pair, s3=s3)


def list_access_keys(node):
    return [key.access_key for key in send_request(node.state, iam.ListAccessKeys()) if key.user]


def test_secrets_are_neither_sent_nor_stored_in_the_clear_and_both_sides_log_the_run(stores):
    store, backup = stores.store, stores.backup
    send_request(store.state, iam.SetPassword("app", "a long password 123"))
    with relay(store) as (source_url, read), relay(backup) as (target_url, written):
        migrate(store, backup, *WHOLE, source_url=source_url, target_url=target_url)
    assert stores.pair.access_key in list_access_keys(backup)
    stored = b"".join(path.read_bytes() for path in backup.root.rglob("*") if path.is_file())
    assert stores.pair.access_key.encode() not in read + written
    for secret in stores.pair.secret_key, store.secret_key, "$argon2":
        assert secret.encode() not in read + written + stored
    assert "admin:ExportIdentities" in store.log.read_text()
    assert "admin:ImportIdentities" in backup.log.read_text()
    assert changes_of(copy_store(store, backup)) == {}
    with relay(backup, lambda data: data.replace(b'"tokens": 0', b'"tokens": 1')) as (url, _):
        assert "was changed on its way" in refusal(store, backup, *WHOLE, target_url=url)


def test_only_the_root_keys_are_accepted(stores):
    store, backup = stores.store, stores.backup
    admins = []
    for node in store, backup:
        send_request(node.state, iam.AddUser("admin", ("consoleAdmin",)))
        admins.append(signed_by(node, send_request(node.state, iam.CreateAccessKey("admin"))))
    assert "only the root key" in refusal(admins[0], backup, *WHOLE)
    assert "only the root key" in refusal(store, admins[1], *WHOLE)
    assert "needs --delete" in refusal(store, backup, "--whole-store")
    with closing(connect(admins[0])) as s3:
        s3.meta.events.register(
            "before-sign", lambda request, **_: request.headers.add_header(ACTS_AS, "root")
        )
        with pytest.raises(ClientError, match="Only the root key"):
            s3.list_buckets()


def test_a_store_that_was_formed_anew_does_not_empty_its_backup(stores, tmp_path):
    backup = stores.backup
    assert changes_of(copy_store(stores.store, backup, "--dry-run"))
    assert send_request(backup.state, iam.ListUsers()) == []
    copy_store(stores.store, backup)
    kept = read_store(backup, [stores.pair])
    assert "nothing was changed" in refusal(backup, stores.store, *WHOLE)
    with new_store(tmp_path / "new") as new:
        assert "nothing was changed" in refusal(new, backup, *WHOLE)
        add_application(new, "app", "sales")  # as its declaration would
        assert "nothing was changed" in refusal(new, backup, *WHOLE)
        assert read_store(backup, [stores.pair]) == kept
        assert "storectl restore" in refusal(backup, new, *WHOLE, "--accept-source")

    with new_store(tmp_path / "blank") as new:
        copy_store(backup, new)
        assert "nothing was changed" in refusal(new, backup, *WHOLE)
        copy_store(new, backup, "--accept-source")
        send_request(new.state, iam.RemoveAccessKey(stores.pair.access_key))
        assert "nothing was changed" in refusal(backup, new, *WHOLE)
        copy_store(new, backup)
        assert list_access_keys(backup) == []


def test_a_namesake_does_not_get_the_grants_of_a_removed_user(stores, tmp_path):
    store, backup = stores.store, stores.backup
    add_application(store, "ann")
    principal = {"AWS": "arn:aws:iam::root:user/ann"}
    policy = policy_text(Action="s3:ListBucket", Principal=principal, Resource="arn:aws:s3:::data")
    stores.s3.put_bucket_policy(Bucket="data", Policy=policy)
    send_request(store.state, iam.RemoveUser("ann"))
    namesake = add_application(store, "ann")
    copy_store(store, backup)
    with new_store(tmp_path / "new") as new:
        restore(backup, new)
        assert outcome(new, namesake, "data") == "AccessDenied"
        assert outcome(new, stores.pair, "data") == "allowed"


def test_quotas_and_former_defaults_do_not_affect_the_copies(stores):
    store, backup, s3 = stores.store, stores.backup, stores.s3
    default = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
    s3.put_bucket_encryption(Bucket="data", ServerSideEncryptionConfiguration=default)
    send_request(store.state, buckets.SetUserQuota("app", objects=1))
    copy_store(store, backup)
    s3.delete_bucket_encryption(Bucket="data")
    send_request(store.state, buckets.SetUserQuota("app"))
    for key in "bcd":
        s3.put_object(Bucket="data", Key=key, Body=b"data")
    send_request(store.state, buckets.SetUserQuota("app", objects=1))
    copy_store(store, backup)
    assert read_store(backup, []) == read_store(store, [])


def test_what_is_not_copied_is_named(stores):
    store, backup = stores.store, stores.backup
    stores.s3.create_bucket(Bucket="logs")
    logging = {"LoggingEnabled": {"TargetBucket": "logs", "TargetPrefix": "data/"}}
    stores.s3.put_bucket_logging(Bucket="data", BucketLoggingStatus=logging)
    assert subjects(copy_store(store, backup, status=1)) == ["logging"]
    copy_store(store, backup, "--skip-connections")
    with closing(as_owner(backup)) as s3:
        assert "LoggingEnabled" not in s3.get_bucket_logging(Bucket="data")
    send_request(store.state, iam.CreateAccessKey("app", backup.access_key))
    report = copy_store(store, backup, "--skip-connections", status=1)
    assert subjects(report) == [f"key {backup.access_key}"]


def test_passwords_and_providers_reach_a_store_with_gateways(stores, tmp_path):
    store = stores.store
    password = "a long password 123"
    send_request(store.state, iam.SetPassword("app", password))
    with running_provider(tmp_path) as provider:
        settings = providers.ProviderSettings(
            provider.issuer, policy_claim="policy", client_id="console"
        )
        send_request(store.state, providers.SetProvider("sso", settings, "a client secret"))
    arguments = ("--admin-listen=127.0.0.1:0", "--workers=3")
    with running_node(tmp_path / "large", drives=3, arguments=arguments) as target:
        copy_store(store, target)
        assert changes_of(copy_store(store, target)) == {}
        assert read_store(target, []) == read_store(store, [])
        with running_node(tmp_path / "new", drives=3, arguments=arguments) as new:
            restore(target, new)
            signed_in(new, user="app", password=password).close()


def test_acls_are_compared_across_pages(stores):
    store, backup = stores.store, stores.backup
    with closing(connect(store)) as s3, client_of(store) as client:
        s3.create_bucket(Bucket="many", ObjectLockEnabledForBucket=True)
        s3.put_object(Bucket="many", Key="b", Body=b"", ACL="public-read")
        for _ in range(1005):
            assert client.ask("PUT", "/many/b", b"")[0] == 200
        for key in "ac":
            s3.put_object(Bucket="many", Key=key, Body=b"", ACL="public-read")
        copy_store(store, backup)
        s3.put_object_acl(Bucket="many", Key="c", ACL="private")
        assert changes_of(copy_store(store, backup)) == {"setting_changes": 1}
    first = send_request(backup.state, ListVersionAccess("many"))
    assert (list(first.keys), first.after) == (["a", "b"], "b")
    assert send_request(backup.state, ListVersionAccess("many", "b")).keys == {}


def test_a_store_of_version_2_0_is_refused(stores, tmp_path):
    (tmp_path / "release").mkdir()
    release = check_out_release(tmp_path / "release", RELEASE_2_0)
    with running_node(tmp_path / "old", drives=1, source=release) as old:
        assert "this version of storectl" in refusal(old, stores.backup, *WHOLE)
        assert "this version of storectl" in refusal(stores.store, old, *WHOLE)


def test_an_incomplete_restore_is_not_copied_over_its_backup(stores, tmp_path):
    stores.s3.put_object(Bucket="data", Key="secret", Body=b"x", ServerSideEncryption="AES256")
    copy_store(stores.store, stores.backup)
    with running_node(tmp_path / "new", drives=1) as new:  # it encrypts nothing yet
        copy_store(stores.backup, new, status=1)
        assert "has not ended" in refusal(new, stores.backup, *WHOLE, "--accept-source")
        assert outcome(new, stores.pair, "data") == "AccessDenied"
        assert "secret" in restore(stores.backup, new, "--accept-data-loss", status=1)
        assert outcome(new, stores.pair, "data") == "allowed"
    with closing(as_owner(stores.backup)) as s3:
        assert s3.get_object(Bucket="data", Key="secret")["Body"].read() == b"x"
