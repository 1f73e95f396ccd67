"""`storectl migrate` between two real nodes. tests/interop/test_migration.py has MinIO as the source."""

import base64
import csv
import hashlib
import json
import random
import socket
import socketserver
import threading
from contextlib import closing, contextmanager, suppress
from datetime import timedelta
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest

from tests.e2e.migrate.whole_store import add_application, signed_by, subjects
from tests.support.e2e.client import Client
from tests.support.e2e.node import running_node
from tests.support.migrate.stores import (
    LATER,
    connect,
    fill,
    migrate,
    migration,
    put_parts,
    run_to_end,
    snapshot,
)

pytestmark = pytest.mark.e2e
BUCKETS = ("locked", "plain", "suspended", "versioned")


@pytest.fixture(scope="module")
def stores(tmp_path_factory):
    root = tmp_path_factory.mktemp("migrate")
    # A request can then claim to have come over HTTPS, which SSE-C requires.
    behind_proxy = {"STORECTL_S3_TRUSTED_PROXIES": "127.0.0.1"}
    with (
        running_node(root / "source", drives=1, is_backed_up=True, settings=behind_proxy) as source,
        running_node(root / "target", drives=1, is_backed_up=True) as target,
        closing(connect(source)) as old,
        closing(connect(target)) as new,
    ):
        yield SimpleNamespace(nodes=(source, target), old=old, new=new)


def assert_equal(stores, *buckets):
    for bucket in buckets:
        assert snapshot(stores.new, bucket) == snapshot(stores.old, bucket)


def findings(report):
    return [(one["is_loss"], one.get("key")) for g in report["findings"] for one in g["examples"]]


def test_everything_is_carried_over_and_a_second_run_catches_up(stores, tmp_path):
    old, new = stores.old, stores.new
    fill(old)
    old.put_bucket_cors(
        Bucket="plain",
        CORSConfiguration={"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]},
    )
    old.put_object(Bucket="plain", Key="../a//./b\r\n", Body=b"dots")
    planned = migrate(*stores.nodes, *BUCKETS, "--dry-run")
    assert not {bucket["Name"] for bucket in new.list_buckets()["Buckets"]} & {*BUCKETS}
    report = migrate(*stores.nodes, *BUCKETS, "--version-ids", tmp_path / "ids.csv")
    assert report | {"is_complete": False} == planned
    assert_equal(stores, *BUCKETS)
    rows = list(csv.reader((tmp_path / "ids.csv").read_text().splitlines()))
    assert len(rows) == 18  # all but the two null versions
    assert {row[2] == row[3] for row in rows if row[2] != "null"} == {True}
    for bucket, key, *ids in [row for row in rows if row[0] == "locked"]:
        pairs = zip((old, new), ids, strict=True)
        assert (
            len({s3.head_object(Bucket=bucket, Key=key, VersionId=i)["ETag"] for s3, i in pairs})
            == 1
        )

    old.put_object(Bucket="versioned", Key="deleted", Body=b"back")
    old.put_object(Bucket="plain", Key=" leading", Body=b"changed")
    old.delete_object(Bucket="plain", Key="parts")
    old.delete_bucket_policy(Bucket="plain")
    old.delete_object_tagging(Bucket="plain", Key="described")
    old.put_object_legal_hold(Bucket="locked", Key="held", LegalHold={"Status": "OFF"})
    longer = {"Mode": "COMPLIANCE", "RetainUntilDate": LATER + timedelta(1)}
    old.put_object_retention(
        Bucket="locked", Key="kept", Retention=longer, BypassGovernanceRetention=True
    )
    report = migrate(*stores.nodes, *BUCKETS, "--verify")
    assert (report["counts"]["copied_versions"], report["counts"]["updated_versions"]) == (2, 1)
    assert set(findings(report)) == {(False, key) for key in ("held", "described", "parts", None)}
    assert migrate(*stores.nodes, *BUCKETS, "--delete")["findings"] == []
    assert_equal(stores, *BUCKETS)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["COMPOSITE", "FULL_OBJECT"])
def test_an_empty_last_part_and_a_bucket_key_are_carried_over(stores, kind):
    old, where = stores.old, {"Bucket": kind.lower().replace("_", "-"), "Key": "k"}
    old.create_bucket(Bucket=where["Bucket"])
    options = {"ServerSideEncryption": "aws:kms", "BucketKeyEnabled": True, "ChecksumType": kind}
    created = old.create_multipart_upload(**where, **options, ChecksumAlgorithm="CRC32")
    upload = where | {"UploadId": created["UploadId"]}
    parts = []
    for number, body in enumerate([bytes(5 << 20), b""], 1):
        part = old.upload_part(**upload, PartNumber=number, Body=body, ChecksumAlgorithm="CRC32")
        parts.append({name: part[name] for name in ("ETag", "ChecksumCRC32")})
        parts[-1]["PartNumber"] = number
    old.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    assert migrate(*stores.nodes, where["Bucket"])["findings"] == []
    original, copy = (
        s3.get_object_attributes(**where, ObjectAttributes=["Checksum", "ObjectParts"])
        for s3 in (old, stores.new)
    )
    assert copy["Checksum"] == original["Checksum"]
    assert copy["ObjectParts"] == original["ObjectParts"]
    assert stores.new.head_object(**where)["BucketKeyEnabled"]


def test_object_ownership_is_carried_over_and_the_acl_of_an_object_is_named(stores):
    old, at = stores.old, {"Bucket": "granting"}
    old.create_bucket(**at, ObjectOwnership="BucketOwnerPreferred")
    old.put_object(**at, Key="private", Body=b"data")
    old.put_object(**at, Key="public", Body=b"data", ACL="public-read")
    for _ in range(2):
        assert findings(migrate(*stores.nodes, "granting", status=1)) == [(True, "public")]
    controls = stores.new.get_bucket_ownership_controls(**at)["OwnershipControls"]
    assert controls == {"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]}
    old.put_object_acl(**at, Key="public", ACL="private")
    assert migrate(*stores.nodes, "granting")["findings"] == []


def test_an_acl_that_names_only_another_account_is_named(stores):
    source, _ = stores.nodes
    with closing(connect(signed_by(source, add_application(source, "reader", "other")))) as s3:
        grant = f"id={s3.list_buckets()['Owner']['ID']}"
    stores.old.create_bucket(Bucket="foreign", ObjectOwnership="ObjectWriter", GrantRead=grant)
    assert subjects(migrate(*stores.nodes, "foreign", status=1)) == ["acl"]


def test_uuids_are_kept_and_a_null_version_is_replaced_by_the_next(stores):
    (source, _), old, new = stores.nodes, stores.old, stores.new
    uuid = "0d1f6c52-7a0e-4b8f-9c3d-5e2a1b4c6d7f"
    old.create_bucket(Bucket="ids")
    old.put_bucket_versioning(Bucket="ids", VersioningConfiguration={"Status": "Suspended"})
    with closing(Client(source.endpoint, source.access_key, source.secret_key)) as client:
        long_ago = {"x-amz-storectl-last-modified": "2020-01-01T00:00:00Z"}
        client.ask("PUT", "/ids/k", b"named", headers=long_ago | {"x-amz-storectl-version": uuid})
    old.delete_object(Bucket="ids", Key="deleted")
    for body in b"first", b"second":
        old.put_object(Bucket="ids", Key="k", Body=body)
        assert migrate(*stores.nodes, "ids", "--verify")["findings"] == []
        assert_equal(stores, "ids")
        page = new.list_object_versions(Bucket="ids")
        ids = [entry["VersionId"] for entry in page["Versions"] + page["DeleteMarkers"]]
        assert ids == ["null", uuid, "null"]


@pytest.mark.long
def test_what_is_not_carried_over_is_reported_and_newer_data_stays(stores, tmp_path):
    (source, target), old, new = stores.nodes, stores.old, stores.new
    for s3 in (old, new):
        s3.create_bucket(Bucket="partly")
    source.storectl("encryption-key", "create", "only-there").check_returncode()
    with closing(Client(source.endpoint, source.access_key, source.secret_key)) as client:
        long_ago = {"x-amz-storectl-last-modified": "2020-01-01T00:00:00Z"}
        client.ask("PUT", "/partly/newer", b"old", headers=long_ago)
        client.ask(
            "PUT", "/partly/rotten", b"x", headers=long_ago | {"x-amz-storectl-etag": "0" * 32}
        )
    new.put_object(Bucket="partly", Key="newer", Body=b"written after the cut-over")
    named = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "only-there"}
    put_parts(old, "partly", "kms", [9], **named)
    command = migration(source, target, "partly", "absent", "--report", tmp_path / "report")
    done = run_to_end(command)
    assert done.returncode == 1
    assert "storectl encryption-key create" in done.stdout
    assert "NoSuchBucket" in done.stdout
    lines = map(json.loads, (tmp_path / "report").read_text().splitlines())
    assert {(one["is_loss"], one.get("key")) for one in lines} == {
        (True, "newer"), (False, "newer"), (False, "rotten"), (True, "kms"), (True, None),
    }  # fmt: skip
    assert new.get_object(Bucket="partly", Key="newer")["Body"].read().startswith(b"written")

    target.storectl("encryption-key", "create", "only-there").check_returncode()
    migrate(source, target, "partly", "--delete")  # the older bucket, which shares a version
    assert_equal(stores, "partly")


@pytest.mark.long
def test_a_bucket_that_was_created_anew_does_not_empty_its_backup(stores):
    (source, target), old, new = stores.nodes, stores.old, stores.new
    old.create_bucket(Bucket="anew")
    for key in "ab":
        old.put_object(Bucket="anew", Key=key, Body=b"data")
    migrate(source, target, "anew", "--delete")
    backup = snapshot(new, "anew")
    for key in "ab":
        old.delete_object(Bucket="anew", Key=key)
    old.delete_bucket(Bucket="anew")
    migrate(target, source, "anew")
    old.delete_object(Bucket="anew", Key="b")  # as if the restore had been interrupted
    migrate(source, target, "anew")
    (finding,) = migrate(source, target, "anew", "--delete", status=1)["findings"]
    assert "--accept-source" in finding["reason"]
    assert snapshot(new, "anew") == backup
    migrate(source, target, "anew", "--delete", "--accept-source")
    old.delete_object(Bucket="anew", Key="a")
    migrate(source, target, "anew", "--delete")
    assert snapshot(new, "anew")["keys"] == {}


def test_a_run_that_does_not_delete_keeps_what_the_target_has_restricted(stores):
    old, new, at = stores.old, stores.new, {"Bucket": "narrow"}

    def restrict(s3, days, block):
        rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": days}}
        lock = {"ObjectLockEnabled": "Enabled", "Rule": rule}
        s3.put_object_lock_configuration(**at, ObjectLockConfiguration=lock)
        s3.put_public_access_block(**at, PublicAccessBlockConfiguration={block: True})

    def publish(key):
        grant = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
        statement = grant | {"Resource": f"arn:aws:s3:::narrow/{key}"}
        old.put_bucket_policy(**at, Policy=json.dumps({"Statement": [statement]}))

    old.create_bucket(**at, ObjectLockEnabledForBucket=True)
    old.put_object(**at, Key="k", Body=b"data", Tagging="public=yes")
    restrict(old, 1, "BlockPublicAcls")
    for key in "first", "k":  # a change of the source alone is carried over
        publish(key)
        assert migrate(*stores.nodes, "narrow")["findings"] == []
        assert_equal(stores, "narrow")
    restrict(new, 2, "RestrictPublicBuckets")
    new.delete_bucket_policy(**at)
    new.delete_object_tagging(**at, Key="k")
    new.put_object_legal_hold(**at, Key="k", LegalHold={"Status": "ON"})
    restricted = snapshot(new, "narrow")
    for _ in range(2):
        groups = migrate(*stores.nodes, "narrow", status=1)["findings"]
        named = [one.get("subject") or one["key"] for group in groups for one in group["examples"]]
        assert sorted(named) == ["k", "k", "object-lock", "policy", "publicAccessBlock"]
        assert snapshot(new, "narrow") == restricted
        blocks = new.get_public_access_block(**at)["PublicAccessBlockConfiguration"]
        assert blocks["RestrictPublicBuckets"]
        assert blocks["BlockPublicAcls"]
    assert migrate(*stores.nodes, "narrow", "--delete", "--accept-source")["findings"] == []
    assert_equal(stores, "narrow")


@pytest.mark.long
def test_the_buckets_of_other_accounts_fail_a_run_that_names_no_bucket(stores, tmp_path):
    source, target = stores.nodes
    assert (
        "Other accounts" not in run_to_end(migration(source, target, "--dry-run", "--quick")).stdout
    )
    (tmp_path / "secret").write_text(source.secret_key)
    (tmp_path / "secret").chmod(0o600)
    for command in (
        "account create sales",
        "user add app --account=sales --policy=readwrite",
        f"key create app --access-key=app-key --secret-file={tmp_path}/secret",
    ):
        source.storectl(*command.split()).check_returncode()
    tenant = SimpleNamespace(
        endpoint=source.endpoint, access_key="app-key", secret_key=source.secret_key
    )
    with closing(connect(tenant)) as s3:
        s3.create_bucket(Bucket="contracts")
    first = migrate(source, target, "--dry-run", "--quick", status=1)["findings"][0]
    assert (first["is_loss"], first["reason"].startswith("Other accounts")) == (True, True)
    done = run_to_end(migration(tenant, target))
    assert done.stdout.endswith("Everything in these buckets was carried over.\n")


def test_versioning_that_was_enabled_in_the_target_is_not_suspended_again(stores):
    old, new, at = stores.old, stores.new, {"Bucket": "paused"}
    old.create_bucket(**at)
    old.put_bucket_versioning(**at, VersioningConfiguration={"Status": "Suspended"})
    old.put_object(**at, Key="k", Body=b"first")
    migrate(*stores.nodes, "paused")
    new.put_bucket_versioning(**at, VersioningConfiguration={"Status": "Enabled"})
    old.put_object(**at, Key="k", Body=b"second!")
    migrate(*stores.nodes, "paused", status=None)
    assert new.get_bucket_versioning(**at)["Status"] == "Enabled"
    assert [version["Size"] for version in new.list_object_versions(**at)["Versions"]] == [7, 5]


def test_a_null_version_stays_until_its_successor_has_arrived(stores):
    old, new, at = stores.old, stores.new, {"Bucket": "successor"}
    old.create_bucket(**at)
    old.put_bucket_versioning(**at, VersioningConfiguration={"Status": "Suspended"})
    old.put_object(**at, Key="k", Body=b"first")
    migrate(*stores.nodes, "successor")
    stores.nodes[0].storectl("encryption-key", "create", "not-in-the-target").check_returncode()
    old.put_object(
        **at,
        Key="k",
        Body=b"second",
        ServerSideEncryption="aws:kms",
        SSEKMSKeyId="not-in-the-target",
    )
    migrate(*stores.nodes, "successor", "--delete", status=1)
    assert new.get_object(**at, Key="k")["Body"].read() == b"first"


def test_a_copy_that_is_still_held_keeps_no_newer_version_out(stores):
    old, at = stores.old, {"Bucket": "holding", "Key": "k"}
    old.create_bucket(Bucket="holding", ObjectLockEnabledForBucket=True)
    held = old.put_object(**at, Body=b"old", ObjectLockLegalHoldStatus="ON")["VersionId"]
    migrate(*stores.nodes, "holding")
    old.put_object_legal_hold(**at, LegalHold={"Status": "OFF"})
    old.delete_object(**at, VersionId=held)
    old.put_object(**at, Body=b"new")
    (finding,) = migrate(*stores.nodes, "holding", "--delete", status=1)["findings"]
    assert "Lift its legal hold" in finding["reason"]
    assert stores.new.get_object(**at)["Body"].read() == b"new"
    stores.new.put_object_legal_hold(**at, VersionId=held, LegalHold={"Status": "OFF"})
    assert migrate(*stores.nodes, "holding", "--delete", "--accept-source")["findings"] == []


@pytest.mark.long
def test_a_bucket_that_only_the_target_has_is_kept_and_fails_a_run_that_deletes(stores):
    stores.new.create_bucket(Bucket="gone")
    stores.new.put_object(Bucket="gone", Key="key", Body=b"deleted in the source")
    command = migration(*stores.nodes, "--delete", "--quick", "--accept-source")
    done = run_to_end(command)
    assert (done.returncode, "  gone" in done.stdout.splitlines()) == (1, True)
    assert stores.new.head_object(Bucket="gone", Key="key")


def put_with_customer_key(node, path):
    key, prefix = bytes(32), "x-amz-server-side-encryption-customer"
    headers = {
        f"{prefix}-algorithm": "AES256",
        f"{prefix}-key": base64.b64encode(key).decode(),
        f"{prefix}-key-md5": base64.b64encode(hashlib.md5(key).digest()).decode(),
        "x-amz-storectl-last-modified": "2020-01-01T00:00:00Z",
        "x-forwarded-for": "192.0.2.1",
        "x-forwarded-proto": "https",
    }
    with closing(Client(node.endpoint, node.access_key, node.secret_key)) as client:
        assert client.ask("PUT", path, b"data", headers=headers)[0] == 200


def test_an_older_version_does_not_stand_in_for_an_unreadable_one(stores):
    old, at = stores.old, {"Bucket": "outdated"}
    old.create_bucket(**at)
    old.put_bucket_versioning(**at, VersioningConfiguration={"Status": "Enabled"})
    old.put_object(**at, Key="key", Body=b"superseded")
    put_with_customer_key(stores.nodes[0], "/outdated/key")
    assert findings(migrate(*stores.nodes, "outdated", status=1)) == [(True, "key")]
    assert snapshot(stores.new, "outdated")["keys"] == {}
    old.put_object(**at, Key="key", Body=b"current")
    assert migrate(*stores.nodes, "outdated", status=1)["counts"]["copied_versions"] == 2


def test_the_copy_that_a_user_has_made_of_an_unreadable_object_is_not_deleted(stores):
    source, target = stores.nodes
    for s3 in (stores.old, stores.new):
        s3.create_bucket(Bucket="secret")
    put_with_customer_key(source, "/secret/key")
    stores.new.put_object(Bucket="secret", Key="key", Body=b"data")
    report = migrate(source, target, "secret", "--delete", "--accept-source", status=1)
    (finding,) = report["findings"]
    assert "SSE-C" in finding["reason"]
    assert stores.new.get_object(Bucket="secret", Key="key")["Body"].read() == b"data"


@contextmanager
def relay(endpoint, tamper):
    """Yields the URL of a TCP relay. `tamper(request, piece)` returns what to pass on of a response; b"" hangs up."""
    address = urlsplit(endpoint)

    class Handler(socketserver.BaseRequestHandler):
        line = b""

        def handle(self):
            with socket.create_connection((address.hostname, address.port)) as server:
                upstream = threading.Thread(target=self.pass_requests, args=[server])
                upstream.start()
                with suppress(OSError):
                    while (piece := server.recv(1 << 16)) and (piece := tamper(self.line, piece)):
                        self.request.sendall(piece)
                with suppress(OSError):
                    self.request.shutdown(socket.SHUT_RDWR)
                upstream.join()

        def pass_requests(self, server):
            with suppress(OSError):
                while piece := self.request.recv(1 << 16):
                    if b" HTTP/1.1\r\n" in piece[:500]:
                        self.line = piece.partition(b"\r\n")[0]
                    server.sendall(piece)
                server.shutdown(socket.SHUT_WR)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


def test_corruption_in_transit_and_lost_responses_leave_exact_copies(stores):
    (source, target), old = stores.nodes, stores.old
    old.create_bucket(Bucket="lossy")
    old.put_bucket_versioning(Bucket="lossy", VersioningConfiguration={"Status": "Enabled"})
    old.put_object(Bucket="lossy", Key="whole", Body=random.randbytes(200_000))
    put_parts(old, "lossy", "parts", [200_000])
    old.delete_object(Bucket="lossy", Key="whole")
    to_corrupt = [b"GET /lossy/whole?versionId", b"GET /lossy/parts?versionId"]
    to_lose = [b"PUT /lossy/whole", b"DELETE /lossy/whole", b"POST /lossy/parts?uploadId"]

    def take(pending, request):
        found = [one for one in pending if request.startswith(one)]
        return bool(found) and not pending.remove(found[0])

    def corrupt(request, piece):
        is_hit = len(piece) > 5000 and take(to_corrupt, request)
        return piece[:-1] + bytes([piece[-1] ^ 1]) if is_hit else piece

    def lose(request, piece):
        return b"" if piece.startswith(b"HTTP/1.1 2") and take(to_lose, request) else piece

    with relay(source.endpoint, corrupt) as source_url, relay(target.endpoint, lose) as target_url:
        report = migrate(source, target, "lossy", source_url=source_url, target_url=target_url)
    assert (to_corrupt, to_lose, report["findings"]) == ([], [], [])
    assert_equal(stores, "lossy")
    assert "Uploads" not in stores.new.list_multipart_uploads(Bucket="lossy")


@pytest.mark.long
def test_a_wrong_key_or_address_ends_the_command_at_once(stores):
    source, target = stores.nodes
    stranger = SimpleNamespace(endpoint=source.endpoint, access_key="who", secret_key="knows")
    for command, status, text in [
        (migration(stranger, target), 3, "InvalidAccessKeyId"),
        (migration(source, target, target_url="http://127.0.0.1:1"), 4, "127.0.0.1:1"),
        (migration(source, target, target_url=target.endpoint.replace("http", "https")), 4, "SSL"),
    ]:
        done = run_to_end(command)
        assert (done.returncode, text in done.stderr) == (status, True), done.stderr
