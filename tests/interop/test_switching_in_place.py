"""`storectl server` replaces a real MinIO on its volumes, and the switch can be undone."""

import json
import os
import random
import re
import shutil
import subprocess
import time
from contextlib import closing, contextmanager
from datetime import UTC, datetime

import pytest

from storectl.__main__ import STORECTL_COMMAND
from tests.interop.sample_volumes import WITHOUT_KMS, call_admin, fill_store
from tests.support.e2e.client import Client
from tests.support.identity.slapd import PEOPLE, READER, READER_PASSWORD, running_slapd
from tests.support.migrate.stores import connect, migrate, migration, put_parts, run_to_end
from tests.support.minio.importing import ImportingServer, advised_variable
from tests.support.minio.server import PROGRAM, running_minio
from tests.support.minio.volumes import as_source, contents, drives_in
from tests.support.notifications.receivers import Receiver
from tests.support.waiting import block_until

pytestmark = pytest.mark.interop
KEYS = 150
SHORT_DAYS = {"STORECTL_S3_LIFECYCLE_DAY_SECONDS": "1"}


@contextmanager
def minio_on(root, drives="data", **variables):
    """Yields MinIO and a client, and stops it as a container would be stopped."""
    with running_minio(root, drives=[drives], **WITHOUT_KMS, **variables) as minio:
        with closing(connect(minio)) as s3:
            yield minio, s3
        minio.process.terminate()
        minio.process.wait()


def generate_history(s3):
    rng = random.Random(1)
    s3.create_bucket(Bucket="many")
    s3.put_bucket_versioning(Bucket="many", VersioningConfiguration={"Status": "Enabled"})
    for number in range(3 * KEYS):
        where = {"Bucket": "many", "Key": f"{number % KEYS % 7}/{number % KEYS}"}
        if number >= KEYS and rng.random() < 0.2:
            s3.delete_object(**where)
        else:
            body = rng.randbytes(int(2 ** rng.uniform(0, 19)))
            s3.put_object(**where, Body=body, Metadata={"number": str(number)})
    put_parts(s3, "many", "0/large", [20 << 20, 20 << 20, 1])


def access_of_all(server):
    requests = [("DELETE", "/plain/missing"), ("GET", "/plain"), ("GET", "/plain/SHA1")]
    requests += [("GET", "/versioned/history"), ("GET", "/locked/kept")]
    statuses = {}
    for key in ("ann", "bob", "eve", "of-ann", "of-root", "nobody"):
        for request in requests:
            with closing(Client(server.endpoint, key, f"{key}-secret")) as client:
                statuses[key, *request] = client.ask(*request)[0]
    return statuses


def kill_half_way(server):
    with server.started() as process:
        server.wait_for(" listening ", process)
        block_until(lambda: server.imported_keys() > 5)


def kill_removal(server):
    command = [*STORECTL_COMMAND, "node", "remove-minio-files", "--yes", *server.drives]
    with server.started() as node:
        server.wait_for(" listening ", node)
        with subprocess.Popen(command) as process:
            while all((server.drives[0] / f"many/{number}").exists() for number in range(7)):
                assert process.poll() is None
                time.sleep(0.001)
            node.kill()


@pytest.mark.parametrize(("drives", "workers"), [("data", "1"), ("data{1...4}", "2")])
def test_an_import_that_is_killed_half_way_ends_with_equal_stores(tmp_path, drives, workers):
    with minio_on(tmp_path, drives) as (minio, s3):
        fill_store(minio, s3)
        generate_history(s3)
        expected, access = contents(s3), access_of_all(minio)
    assert set(access.values()) == {200, 204, 403}
    server = ImportingServer(drives_in(tmp_path))
    files = server.minio_files()
    kill_half_way(server)
    with server.serving(STORECTL_NODE_WORKERS=workers):
        assert server.ask("GET", "/versioned/history", key="of-ann") == (200, b"two")
        with closing(connect(server)) as s3:
            assert contents(s3) == expected
            assert "Uploads" not in s3.list_multipart_uploads(Bucket="many")
        assert access_of_all(server) == access
    assert server.minio_files() == files

    with minio_on(tmp_path, drives) as (minio, s3):
        assert (contents(s3), access_of_all(minio)) == (expected, access)
    kill_removal(server)
    with server.serving("MinioFilesRemoved"):
        assert server.minio_files() == {}
    with server.serving(), closing(connect(server)) as s3:
        assert contents(s3) == expected


def test_a_minio_that_runs_or_has_written_is_noticed(tmp_path):
    server = ImportingServer([tmp_path / "data"])
    with minio_on(tmp_path) as (_, s3):
        s3.create_bucket(Bucket="bucket")
        s3.put_object(Bucket="bucket", Key="first")
        s3.create_bucket(Bucket="expiring")
        s3.put_object(Bucket="expiring", Key="key")
        rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}
        s3.put_bucket_lifecycle_configuration(
            Bucket="expiring", LifecycleConfiguration={"Rules": [rule]}
        )
        assert "MinIO is still running" in server.refusal()
    with server.serving("ObjectsExpired", **SHORT_DAYS):
        assert server.ask("PUT", "/bucket/ours")[0] == 200

    with minio_on(tmp_path) as (_, s3):
        s3.put_object(Bucket="bucket", Key="theirs")
    consent = dict(re.findall(r"set (STORECTL_\w+)=(\w+)", server.refusal()))
    with server.serving(**consent):
        assert keys_of(server) == [b"first", b"ours"]
        assert "--accept-loss" in server.remove_minio("--yes").stderr
        migrate(as_source(server.drives), server, "--state", server.drives[0])
        assert keys_of(server) == [b"first", b"ours", b"theirs"]

    with minio_on(tmp_path) as (_, s3):
        s3.delete_object(Bucket="bucket", Key="first")
    assert "has changed" in server.refusal(**consent)
    (tmp_path / "data/.storectl").rename(tmp_path / "data/.storectl.old")
    with server.serving():
        assert keys_of(server) == [b"theirs"]


def test_a_migration_puts_versions_into_the_places_of_their_gaps(tmp_path):
    server, compression = ImportingServer([tmp_path / "data"]), {"MINIO_COMPRESSION_ENABLE": "on"}
    with minio_on(tmp_path, **compression) as (_, s3):
        for bucket, status in ("enabled", "Enabled"), ("suspended", "Suspended"):
            s3.create_bucket(Bucket=bucket)
            for number in range(25):  # the oldest are in a spill register
                if number in {1, 24}:
                    mode = {"Status": status if number == 24 else "Enabled"}
                    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration=mode)
                kind = "image/png" if number % 3 else "text/plain"
                s3.put_object(
                    Bucket=bucket, Key="key", Body=b"%5d" % number * 2000, ContentType=kind
                )
        expected = contents(s3), version_ids(s3)
    with server.serving(STORECTL_IMPORT_ACCEPTED_GAPS="17"), closing(connect(server)) as s3:
        assert [server.ask("GET", f"/{bucket}/key")[0] for bucket in expected[0]] == [500, 500]
        assert "--accept-missing=17" in server.remove_minio("--yes", "--accept-loss").stderr
        with minio_on(tmp_path, **compression) as (minio, _):
            migrate(minio, server)
        server.remove_minio("--yes").check_returncode()
        assert (contents(s3), version_ids(s3)) == expected


def test_a_gap_keeps_its_lock_and_its_file_stays_for_a_forged_copy(tmp_path):
    server = ImportingServer([tmp_path / "data"])
    compression = {"MINIO_COMPRESSION_ENABLE": "on"}
    until = datetime(2099, 1, 1, tzinfo=UTC)
    with minio_on(tmp_path, **compression) as (minio, s3):
        add_writer(minio, tmp_path)
        s3.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
        lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until}
        for key in "deleted.txt", "forged.txt", "held.txt":
            extra = {} if key == "deleted.txt" else lock
            s3.put_object(Bucket="vault", Key=key, Body=bytes(9000), **extra)
        put_parts(s3, "vault", "parts.txt", [5 << 20, 9000])
        deleted, forged, held, _ = s3.list_object_versions(Bucket="vault")["Versions"]
    with server.serving(STORECTL_IMPORT_ACCEPTED_GAPS="4"), closing(connect(server)) as s3:
        headers = {
            "x-amz-storectl-version": forged["VersionId"],
            "x-amz-storectl-last-modified": forged["LastModified"].isoformat(),
        }
        everything = {"Effect": "Allow", "Principal": "*", "Action": "s3:*"}
        policy = {"Statement": [everything | {"Resource": "arn:aws:s3:::vault/*"}]}
        s3.put_bucket_policy(Bucket="vault", Policy=json.dumps(policy))
        for method in "PUT", "DELETE":
            assert server.ask(method, "/vault/forged.txt", b"", "", headers, key="writer")[0] == 403
        writer = ImportingServer(server.drives, "writer", "writer-secret", server.endpoint)
        assert "needs admin:" in run_to_end(migration(as_source(server.drives), writer)).stderr
        headers["x-amz-storectl-etag"] = forged["ETag"].strip('"')
        assert server.ask("PUT", "/vault/forged.txt", b"f" * 9000, "", headers)[0] == 200
        assert (
            s3.head_object(Bucket="vault", Key="forged.txt")["ObjectLockRetainUntilDate"] == until
        )

        s3.delete_object(Bucket="vault", Key="deleted.txt", VersionId=deleted["VersionId"])
        s3.put_object_legal_hold(Bucket="vault", Key="held.txt", LegalHold={"Status": "ON"})
        with minio_on(tmp_path, **compression) as (minio, _):
            migrate(minio, server)
        filled = s3.get_object(Bucket="vault", Key="held.txt", VersionId=held["VersionId"])
        assert (filled["Body"].read(), filled["ObjectLockLegalHoldStatus"]) == (bytes(9000), "ON")
        assert server.ask("GET", "/vault/deleted.txt")[0] == 404
        refusal = server.remove_minio("--yes", "--accept-missing=2")
        assert "the copy of 1 version cannot be verified" in refusal.stderr
        assert "Equal in both: 2 versions" in refusal.stdout


def add_writer(minio, home):
    host = minio.endpoint.replace("://", f"://{minio.access_key}:{minio.secret_key}@")
    admin = [PROGRAM.parents[2] / "interop/bin/mc", "admin"]
    environment = {"MC_HOST_old": host, "HOME": str(home), "PATH": os.environ["PATH"]}
    for command in "user add old writer writer-secret", "policy attach old readwrite --user writer":
        subprocess.run([*admin, *command.split()], env=environment, check=True)


def test_the_return_from_minio_adds_its_new_versions_once_and_undoes_nothing(tmp_path):
    server = ImportingServer([tmp_path / "data"])
    with minio_on(tmp_path) as (minio, s3):
        fill_store(minio, s3)
        for name in "gone", "work", "history", "paused":
            s3.create_bucket(Bucket=name)
        for name, status in ("history", "Enabled"), ("paused", "Suspended"):
            s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": status})
        for key in "both", "deleted", "theirs":
            s3.put_object(Bucket="work", Key=key, Body=b"old")
        s3.put_object(Bucket="paused", Key="key", Body=b"old")
        purged = s3.put_object(Bucket="history", Key="key", Body=b"old")["VersionId"]
    with server.serving("MinioImported"), closing(connect(server)) as s3:
        s3.delete_bucket(Bucket="gone")
        s3.delete_object(Bucket="work", Key="deleted")
        s3.delete_object(Bucket="history", Key="key", VersionId=purged)
        s3.put_object(Bucket="work", Key="both", Body=b"storectl")
        s3.put_bucket_tagging(
            Bucket="plain", Tagging={"TagSet": [{"Key": "on", "Value": "storectl"}]}
        )
        s3.put_bucket_versioning(
            Bucket="versioned", VersioningConfiguration={"Status": "Suspended"}
        )
        server.storectl("user", "remove", "bob").check_returncode()
        expected, access = contents(s3), access_of_all(server)
    with minio_on(tmp_path) as (_, s3):
        s3.create_bucket(Bucket="fresh")
        for path in "fresh/key", "gone/key", "paused/key", "work/both", "work/new", "work/theirs":
            bucket, key = path.split("/")
            s3.put_object(Bucket=bucket, Key=key, Body=b"minio")
        added = s3.put_object(Bucket="history", Key="key", Body=b"minio")["VersionId"]

    source = as_source(server.drives)
    with server.serving(**advised_variable(server.refusal())), closing(connect(server)) as s3:
        s3.put_object(Bucket="history", Key="key", Body=b"later")
        assert run_to_end(migration(source, server, "--delete")).returncode == 2
        migrate(source, server, "--dry-run", status=1)
        report = migrate(source, server, status=1)
        losses = [group["examples"] for group in report["findings"] if group["is_loss"]]
        assert sorted((lost["bucket"], lost.get("key")) for (lost,) in losses) == [
            ("gone", None),
            ("work", "both"),
        ]
        for path in "/fresh/key", "/paused/key", "/work/new", "/work/theirs":
            assert server.ask("GET", path) == (200, b"minio")
        assert server.ask("GET", "/work/both") == (200, b"storectl")
        assert server.ask("GET", "/history/key") == (200, b"later")
        assert server.ask("GET", "/history/key", b"", f"versionId={added}") == (200, b"minio")
        assert server.ask("GET", "/history/key", b"", f"versionId={purged}")[0] == 404
        found = contents(s3)
        untouched = expected.keys() - {"history", "paused", "work"}
        assert {name: found[name] for name in untouched} == {
            name: expected[name] for name in untouched
        }
        assert access_of_all(server) == access
        for path in "/fresh/key", "/fresh", "/work/new", "/work/both":
            server.ask("DELETE", path)
        s3.delete_object(Bucket="history", Key="key", VersionId=added)
    with minio_on(tmp_path) as (_, s3):
        s3.put_object(Bucket="work", Key="theirs", Body=b"second day")
    with server.serving(**advised_variable(server.refusal()), STORECTL_NODE_WORKERS="2"):
        server.ask("PUT", "/gone")
        assert migrate(source, server)["counts"]["copied_versions"] == 3
        assert server.ask("GET", "/work/theirs") == (200, b"second day")
        for path in "/gone/key", "/work/both":
            assert server.ask("GET", path) == (200, b"minio")
        for path in "/fresh", "/work/new", "/work/deleted":
            assert server.ask("GET", path)[0] == 404


@pytest.mark.parametrize("is_swept", [True, False])
def test_a_key_that_is_deleted_between_the_return_and_the_migration_stays_deleted(
    tmp_path, is_swept
):
    server = ImportingServer([tmp_path / "data"])
    source = as_source(server.drives)
    with minio_on(tmp_path) as (_, s3):
        s3.create_bucket(Bucket="work")
        for key in "both", "deleted", "kept":
            s3.put_object(Bucket="work", Key=key, Body=b"old")
    if not is_swept:
        server.pause_before_import()
    with server.serving("MinioImported" if is_swept else " listening "):
        assert server.ask("PUT", "/work/both", b"storectl")[0] == 200
    with minio_on(tmp_path) as (_, s3):
        for key in "both", "deleted", "kept", "new":
            s3.put_object(Bucket="work", Key=key, Body=b"minio")
    with server.serving(**advised_variable(server.refusal())):
        for path in "/work/both", "/work/deleted":
            assert server.ask("DELETE", path)[0] == 204
    with server.serving():
        migrate(source, server)
        for path in "/work/kept", "/work/new":
            assert server.ask("GET", path) == (200, b"minio")
        for path in "/work/both", "/work/deleted":
            assert server.ask("GET", path)[0] == 404
    with minio_on(tmp_path) as (_, s3):
        s3.put_object(Bucket="work", Key="deleted", Body=b"second day")
    with server.serving(**advised_variable(server.refusal())):
        assert migrate(source, server)["counts"]["copied_versions"] == 1
        assert server.ask("GET", "/work/deleted") == (200, b"second day")


def test_a_gap_that_is_filled_after_the_removal_undoes_nothing(tmp_path):
    server = ImportingServer([tmp_path / "data"])
    with minio_on(tmp_path, MINIO_COMPRESSION_ENABLE="on") as (_, s3):
        s3.create_bucket(Bucket="work")
        s3.put_object(Bucket="work", Key="gap.txt", Body=bytes(9000))
        s3.put_object(Bucket="work", Key="deleted", Body=b"old")
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    with server.serving("MinioImported", STORECTL_IMPORT_ACCEPTED_GAPS="1"):
        server.ask("DELETE", "/work/deleted")
        server.remove_minio("--yes", "--accept-loss", "--accept-missing=2").check_returncode()
    with server.serving(STORECTL_NODE_WORKERS="2"), minio_on(tmp_path, "copy") as (minio, _):
        migrate(minio, server)
        assert server.ask("GET", "/work/gap.txt") == (200, bytes(9000))
        assert server.ask("GET", "/work/deleted")[0] == 404


def test_another_minio_is_not_taken_for_the_imported_one(tmp_path):
    server = ImportingServer([tmp_path / "data"])
    with minio_on(tmp_path / "other") as (other, other_s3):
        add_writer(other, tmp_path)
        other_s3.create_bucket(Bucket="other")
        other_s3.put_object(Bucket="other", Key="key", Body=b"old")
        with minio_on(tmp_path) as (_, s3):
            s3.create_bucket(Bucket="work")
        with server.serving("MinioImported"):
            writer = ImportingServer([], "writer", "writer-secret", other.endpoint)
            refusal = run_to_end(migration(writer, server))
            assert refusal.returncode != 0, refusal.stdout
            assert "admin:ServerInfo" in refusal.stderr
            assert server.ask("GET", "/other")[0] == 404
            migrate(other, server)
            assert server.ask("GET", "/other/key") == (200, b"old")


def version_ids(s3):
    listings = (s3.list_object_versions(Bucket=bucket) for bucket in ("enabled", "suspended"))
    return [version["VersionId"] for listing in listings for version in listing["Versions"]]


def test_webhooks_quotas_and_the_users_of_a_directory_work_as_before(tmp_path):
    server = ImportingServer([tmp_path / "data"])
    with Receiver() as hook, running_slapd(tmp_path / "slapd") as slapd:
        variables = {
            "MINIO_NOTIFY_WEBHOOK_ENABLE_HOOK": "on",
            "MINIO_NOTIFY_WEBHOOK_ENDPOINT_HOOK": hook.url,
            "MINIO_IDENTITY_LDAP_SERVER_ADDR": f"127.0.0.1:{slapd.port}",
            "MINIO_IDENTITY_LDAP_SERVER_INSECURE": "on",
            "MINIO_IDENTITY_LDAP_LOOKUP_BIND_DN": READER,
            "MINIO_IDENTITY_LDAP_LOOKUP_BIND_PASSWORD": READER_PASSWORD,
            "MINIO_IDENTITY_LDAP_USER_DN_SEARCH_BASE_DN": PEOPLE,
            "MINIO_IDENTITY_LDAP_USER_DN_SEARCH_FILTER": "(uid=%s)",
        }
        with minio_on(tmp_path, **variables) as (minio, s3):
            for name in ("bucket", "full"):
                s3.create_bucket(Bucket=name)
                s3.put_object(Bucket=name, Key="old", Body=bytes(5000))
            rule = {"QueueArn": "arn:minio:sqs::HOOK:webhook", "Events": ["s3:ObjectCreated:*"]}
            s3.put_bucket_notification_configuration(
                Bucket="bucket", NotificationConfiguration={"QueueConfigurations": [rule]}
            )
            quota = json.dumps({"quota": 1000, "quotatype": "hard"}).encode()
            call_admin(minio, "PUT", "set-bucket-quota", "bucket=full", quota)
            add_directory_user(minio, slapd, tmp_path)
        with server.serving("MinioImported", **variables):
            assert server.ask("GET", "/full/old") == (200, bytes(5000))
            assert server.ask("PUT", "/full/new", bytes(5000))[0] != 200
            assert server.ask("PUT", "/bucket/new", key="of-ann")[0] == 200
            assert [one["s3"]["object"]["key"] for one in hook.records(1)] == ["new"]


def add_directory_user(minio, slapd, home):
    host = minio.endpoint.replace("://", f"://{minio.access_key}:{minio.secret_key}@")
    ldap = [PROGRAM.parents[2] / "interop/bin/mc", "idp", "ldap"]
    for arguments in (
        ("policy", "attach", "old", "readwrite", "--user", slapd.add_person("ann")),
        ("accesskey", "create", "old", "ann", "--access-key=of-ann", "--secret-key=of-ann-secret"),
    ):
        subprocess.run([*ldap, *arguments], env={"MC_HOST_old": host, "HOME": home}, check=True)


def keys_of(server):
    return re.findall(rb"<Key>(\w+)", server.ask("GET", "/bucket")[1])
