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
from botocore.exceptions import ClientError

from storectl.__main__ import STORECTL_COMMAND
from tests.interop.sample_volumes import WITHOUT_KMS, call_admin, fill_store
from tests.support.e2e.client import Client
from tests.support.e2e.node import UNFORKED
from tests.support.identity.slapd import PEOPLE, READER, READER_PASSWORD, running_slapd
from tests.support.migrate.stores import connect, migrate, migration, put_parts
from tests.support.minio.importing import ImportingServer, advised_variable, refused_migration
from tests.support.minio.server import PROGRAM, running_minio
from tests.support.minio.volumes import as_source, contents, drives_in
from tests.support.notifications.receivers import Receiver
from tests.support.upgrade.release import check_out_release
from tests.support.waiting import block_until

pytestmark = pytest.mark.interop
KEYS = 150
COMPRESSION = {"MINIO_COMPRESSION_ENABLE": "on"}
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

    with minio_on(tmp_path) as (_, s3):
        s3.delete_object(Bucket="bucket", Key="first")
    assert "has changed" in server.refusal(**consent)
    (tmp_path / "data/.storectl").rename(tmp_path / "data/.storectl.old")
    with server.serving():
        assert keys_of(server) == [b"theirs"]


def test_the_gaps_that_the_previous_release_has_filled_stay_readable(tmp_path, tmp_path_factory):
    release = check_out_release(tmp_path_factory.mktemp("release"))
    server = ImportingServer([tmp_path / "data"], source=release)
    with minio_on(tmp_path, **COMPRESSION) as (_, s3):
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
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    with minio_on(tmp_path, "copy") as (minio, _):
        with server.serving("MinioImported", STORECTL_IMPORT_ACCEPTED_GAPS="17"):
            assert [server.ask("GET", f"/{bucket}/key")[0] for bucket in expected[0]] == [500, 500]
            assert "runs this version" in refused_migration(minio, server)
            command = [*UNFORKED, "migrate", minio.endpoint, server.endpoint]
            environment = migration(minio, server)["env"]
            subprocess.run(command, env=environment, cwd=release, check=True)

        server.source = None
        with server.serving(), closing(connect(server)) as s3:
            assert (contents(s3), version_ids(s3)) == expected
            assert "the bucket enabled" in refused_migration(minio, server)
            server.remove_minio("--yes").check_returncode()
        with server.serving(STORECTL_NODE_WORKERS="2"), closing(connect(server)) as s3:
            assert (contents(s3), version_ids(s3)) == expected
            assert "the bucket enabled" in refused_migration(minio, server)


def version_ids(s3):
    listings = (s3.list_object_versions(Bucket=bucket) for bucket in ("enabled", "suspended"))
    return [version["VersionId"] for listing in listings for version in listing["Versions"]]


def test_a_gap_keeps_its_lock_and_its_file_whatever_is_uploaded(tmp_path):
    server = ImportingServer([tmp_path / "data"])
    until = datetime(2099, 1, 1, tzinfo=UTC)
    where = {"Bucket": "vault", "Key": "gap.txt"}
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until}
    with minio_on(tmp_path, **COMPRESSION) as (_, s3):
        s3.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
        for _ in range(20):  # the oldest are in a spill register
            s3.put_object(**where, Body=bytes(9000), **lock)
        gaps = s3.list_object_versions(Bucket="vault")["Versions"]
    with server.serving(STORECTL_IMPORT_ACCEPTED_GAPS="20"), closing(connect(server)) as s3:
        s3.put_object(**where, Body=b"spills the old versions")
        for gap in gaps[0], gaps[-1]:
            headers = {
                "x-amz-storectl-version": gap["VersionId"],
                "x-amz-storectl-last-modified": gap["LastModified"].isoformat(),
            }
            for method in "PUT", "DELETE":
                status, body = server.ask(method, "/vault/gap.txt", b"", "", headers)
                assert (status, b"as a new version" in body) == (403, True)
            created = server.ask("POST", "/vault/gap.txt", b"", "uploads", headers)[1]
            upload = where | {"UploadId": re.search(rb"<UploadId>([^<]+)", created)[1].decode()}
            etag = s3.upload_part(**upload, PartNumber=1, Body=b"forged")["ETag"]
            parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
            with pytest.raises(ClientError, match="as a new version"):
                s3.complete_multipart_upload(**upload, MultipartUpload=parts)

        shutil.copytree(tmp_path / "data", tmp_path / "copy", ignore=lambda *_: [".storectl"])
        with minio_on(tmp_path, "copy") as (minio, _):
            assert "the bucket vault" in refused_migration(minio, server)
            run_mc(tmp_path, "cp old/vault/gap.txt new/vault/gap.txt", old=minio, new=server)
        assert server.ask("GET", "/vault/gap.txt") == (200, bytes(9000))
        for gap in gaps:
            query = f"versionId={gap['VersionId']}"
            assert server.ask("GET", "/vault/gap.txt", b"", query)[0] == 500
            assert server.ask("DELETE", "/vault/gap.txt", b"", query)[0] in {400, 403}
        files = server.minio_files()
        assert "--accept-loss" in server.remove_minio("--yes").stderr
        assert "--accept-missing=20" in server.remove_minio("--yes", "--accept-loss").stderr
        assert server.minio_files() == files


def run_mc(home, command, **aliases):
    environment = {"HOME": str(home), "PATH": os.environ["PATH"]}
    for alias, server in aliases.items():
        credentials = f"://{server.access_key}:{server.secret_key}@"
        environment[f"MC_HOST_{alias}"] = server.endpoint.replace("://", credentials)
    program = PROGRAM.parents[2] / "interop/bin/mc"
    subprocess.run([program, *command.split()], env=environment, cwd=home, check=True)


def test_after_a_day_on_minio_a_client_copies_its_objects_and_nothing_is_undone(tmp_path):
    """Follows "Go back to MinIO" in docs/how-to/replace-minio-in-a-container.md."""
    server = ImportingServer([tmp_path / "data"])
    with minio_on(tmp_path) as (minio, s3):
        fill_store(minio, s3)
        s3.create_bucket(Bucket="work")
        for key in "deleted", "ours", "theirs":
            s3.put_object(Bucket="work", Key=key, Body=b"old")
    switched = time.monotonic()
    with server.serving("MinioImported"):
        server.ask("DELETE", "/work/deleted")
        server.ask("PUT", "/work/ours", b"storectl")
        server.storectl("user", "remove", "bob").check_returncode()
        access = access_of_all(server)
    with minio_on(tmp_path) as (minio, s3):
        s3.create_bucket(Bucket="fresh")
        for bucket, key in ("fresh", "key"), ("work", "new"), ("work", "theirs"):
            s3.put_object(Bucket=bucket, Key=key, Body=b"minio")
        age = f"{int(time.monotonic() - switched)}s"
        run_mc(tmp_path, f"cp --recursive --newer-than {age} old/work/ saved/", old=minio)

    source = as_source(server.drives)
    with server.serving(**advised_variable(server.refusal())):
        assert "the bucket work" in refused_migration(source, server)
        assert server.ask("GET", "/work/theirs")[0] == 500
        run_mc(tmp_path, "cp --recursive saved/ new/work/", new=server)
        migrate(source, server, "fresh")
        for path in "/fresh/key", "/work/new", "/work/theirs":
            assert server.ask("GET", path) == (200, b"minio")
        assert server.ask("GET", "/work/ours") == (200, b"storectl")
        assert server.ask("GET", "/work/deleted")[0] == 404
        assert access_of_all(server) == access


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
