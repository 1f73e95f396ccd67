"""Users, access keys and policies on a real node, through storectl and boto3's core."""

import json
import time
from itertools import count

import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from cli import exits
from cluster.access.leases import LeaseSettings
from tests.support.e2e.commands import text_output
from tests.support.e2e.node import running_node
from tests.support.identity.clients import code
from tests.support.migrate.stores import SESSION
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
POLICY = {
    "Version": "2012-10-17",
    "Statement": [
        {"Effect": "Allow", "Action": "s3:*", "Resource": ["arn:aws:s3:::own", "arn:aws:s3:::own/*"]},
        {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::shared/open/*"},
        {"Effect": "Deny", "Action": "s3:Delete*", "Resource": "*"},
    ],
}  # fmt: skip


def client(node, access_key, secret_key, signature="s3v4"):
    return SESSION.create_client(
        "s3", endpoint_url=node.endpoint, region_name="us-east-1", aws_access_key_id=access_key,
        aws_secret_access_key=secret_key, config=Config(retries={"max_attempts": 1}, signature_version=signature),
    )  # fmt: skip


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with running_node(tmp_path_factory.mktemp("access"), drives=2) as started:
        yield started


@pytest.fixture(scope="module")
def root(node):
    with_root = client(node, node.access_key, node.secret_key)
    for name in ("own", "shared"):
        with_root.create_bucket(Bucket=name)
        for key in ("open/1", "shut/1"):
            with_root.put_object(Bucket=name, Key=key, Body=b"hello")
    return with_root


def new_user(node, name, *policies):
    options = [part for policy in policies for part in ("--policy", policy)]
    text_output(node, "user", "add", name, *options)
    pair = json.loads(text_output(node, "key", "create", name, "--json"))
    return pair, client(node, pair["access_key"], pair["secret_key"])


def test_a_user_may_do_what_its_policy_allows(node, root, tmp_path):
    (tmp_path / "policy.json").write_text(json.dumps(POLICY))
    text_output(node, "policy", "set", "mine", str(tmp_path / "policy.json"))
    _, ann = new_user(node, "ann", "mine")
    ann.put_object(Bucket="own", Key="k", Body=b"x" * 100_000)
    assert ann.get_object(Bucket="own", Key="k")["Body"].read() == b"x" * 100_000
    assert [o["Key"] for o in ann.list_objects_v2(Bucket="own")["Contents"]] == [
        "k", "open/1", "shut/1"
    ]  # fmt: skip
    assert ann.get_object(Bucket="shared", Key="open/1")["Body"].read() == b"hello"
    source = {"Bucket": "shared", "Key": "open/1"}
    ann.copy_object(Bucket="own", Key="copy", CopySource=source)
    for call, arguments in [
        (ann.get_object, {"Bucket": "shared", "Key": "shut/1"}),
        (ann.get_object, {"Bucket": "shared", "Key": "open/none"}),
        (ann.put_object, {"Bucket": "shared", "Key": "open/1"}),
        (ann.list_objects_v2, {"Bucket": "shared"}),
        (ann.delete_object, {"Bucket": "own", "Key": "k"}),
        (ann.create_bucket, {"Bucket": "third"}),
        (ann.copy_object, {"Bucket": "own", "Key": "copy", "CopySource": "shared/shut/1"}),
    ]:
        assert code(call, **arguments) == "AccessDenied"
    deleted = ann.delete_objects(Bucket="own", Delete={"Objects": [{"Key": "k"}]})
    assert [error["Code"] for error in deleted["Errors"]] == ["AccessDenied"]
    assert code(ann.get_object, Bucket="own", Key="none") == "NoSuchKey"
    assert [bucket["Name"] for bucket in ann.list_buckets()["Buckets"]] == ["own"]


def test_disabled_credentials_are_refused_in_time_and_work_again_when_enabled(node, root):
    pair, bob = new_user(node, "bob", "readonly")
    by_version_2 = client(node, pair["access_key"], pair["secret_key"], "s3")
    for each in (bob, by_version_2):
        each.get_object(Bucket="shared", Key="open/1")
        assert code(each.put_object, Bucket="shared", Key="k") == "AccessDenied"
    for what, name in (("key", pair["access_key"]), ("user", "bob")):
        text_output(node, what, "disable", name)
        for each in (bob, by_version_2):
            assert code(each.get_object, Bucket="shared", Key="open/1") == "InvalidAccessKeyId"
        text_output(node, what, "enable", name)
        bob.get_object(Bucket="shared", Key="open/1")
    text_output(node, "user", "detach", "bob", "readonly")
    assert code(bob.get_object, Bucket="shared", Key="open/1") == "AccessDenied"
    text_output(node, "user", "attach", "bob", "readwrite")
    bob.put_object(Bucket="shared", Key="k")
    text_output(node, "key", "remove", pair["access_key"])
    assert code(bob.get_object, Bucket="shared", Key="k") == "InvalidAccessKeyId"
    other = client(node, pair["access_key"], "another-secret")
    assert code(other.list_buckets) == "InvalidAccessKeyId"


def test_a_wrong_secret_is_distinguished_from_an_unknown_key_as_on_aws(node, root):
    pair, _ = new_user(node, "eve", "readonly")
    wrong = client(node, pair["access_key"], "not-the-secret")
    assert code(wrong.list_buckets) == "SignatureDoesNotMatch"
    unknown = client(node, "SK" + "2" * 18, pair["secret_key"])
    assert code(unknown.list_buckets) == "InvalidAccessKeyId"


def test_accounts_have_buckets_of_their_own(node, root):
    text_output(node, "account", "create", "sales")
    text_output(node, "user", "add", "gil", "--account", "sales", "--policy", "readwrite")
    pair = json.loads(text_output(node, "key", "create", "gil", "--json"))
    gil = client(node, pair["access_key"], pair["secret_key"])
    gil.create_bucket(Bucket="sales")
    gil.put_object(Bucket="sales", Key="k", Body=b"hello")
    for asks, mine, other in ((gil, "sales", "shared"), (root, "shared", "sales")):
        names = [bucket["Name"] for bucket in asks.list_buckets()["Buckets"]]
        assert (mine in names, other in names) == (True, False)
        assert code(asks.create_bucket, Bucket=other) == "BucketAlreadyExists"
        asks.create_bucket(Bucket=mine)  # as in us-east-1
        assert code(asks.get_object, Bucket=other, Key="k") == "AccessDenied"
        assert code(asks.list_objects_v2, Bucket=other) == "AccessDenied"
        assert code(asks.delete_bucket, Bucket=other) == "AccessDenied"
    statement = {
        "Effect": "Allow", "Principal": {"AWS": "arn:aws:iam::root:root"}, "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::sales/*",
    }  # fmt: skip
    text = json.dumps({"Version": "2012-10-17", "Statement": statement})
    gil.put_bucket_policy(Bucket="sales", Policy=text)
    assert root.get_object(Bucket="sales", Key="k")["Body"].read() == b"hello"
    typo = text.replace("::root:", "::roof:")
    assert code(gil.put_bucket_policy, Bucket="sales", Policy=typo) == "MalformedPolicy"
    listed = {
        row["account"]: row for row in json.loads(text_output(node, "account", "list", "--json"))
    }
    assert (listed["sales"]["users"], listed["sales"]["buckets"]) == (1, 1)
    assert "built in" in text_output(node, "account", "list")
    remove = ("account", "remove", "sales")
    assert "has the bucket sales" in text_output(node, *remove, status=exits.CONFIG)
    gil.delete_object(Bucket="sales", Key="k")
    gil.delete_bucket(Bucket="sales")
    assert "has gil" in text_output(node, *remove, status=exits.CONFIG)
    text_output(node, "user", "remove", "gil")
    text_output(node, *remove)
    for status, message, command in [
        (exits.NOT_FOUND, "no such account: sales", remove),
        (exits.CONFIG, "built in", ("account", "remove", "root")),
        (exits.FAILED, "exists", ("account", "create", "root")),
        (exits.CONFIG, "at least one letter", ("account", "create", "123456789012")),
        (exits.NOT_FOUND, "no such account", ("user", "add", "hal", "--account", "sales")),
    ]:
        assert message in text_output(node, *command, status=status)


def test_a_full_quota_refuses_new_data(node, root):
    root.create_bucket(Bucket="small")
    root.put_object(Bucket="small", Key="old", Body=b"x" * 1000)
    text_output(node, "bucket", "quota", "small", "--bytes", "10K", "--objects", "3")
    assert code(root.put_object, Bucket="small", Key="k", Body=b"x" * 20_000) == "QuotaExceeded"
    deadline = time.monotonic() + 120
    while (row := quota_row(node, "small"))["bytes"] != 1000:
        assert time.monotonic() < deadline, row
        time.sleep(0.3)
    assert (row["objects"], row["quota_bytes"], row["quota_objects"]) == (1, 10_240, 3)
    assert "1000 B of 10.0 KiB" in text_output(node, "bucket", "list")
    for key in ("a", "b"):
        root.put_object(Bucket="small", Key=key, Body=b"x")
    with pytest.raises(ClientError, match="may hold 3 objects") as caught:
        root.put_object(Bucket="small", Key="c", Body=b"x")
    answer = caught.value.response["ResponseMetadata"]
    assert (answer["HTTPStatusCode"], answer["RetryAttempts"]) == (403, 0)
    assert (
        code(root.copy_object, Bucket="small", Key="c", CopySource="own/open/1") == "QuotaExceeded"
    )
    root.delete_object(Bucket="small", Key="a")
    root.put_object(Bucket="small", Key="c", Body=b"x")
    text_output(node, "bucket", "quota", "small", "--none")
    root.put_object(Bucket="small", Key="d", Body=b"x" * 20_000)
    text_output(node, "account", "quota", "root", "--objects", "1")
    with pytest.raises(ClientError, match="account root may hold 1 objects"):
        put_for(60, root, "small")  # it is in force within two seconds
    text_output(node, "account", "quota", "root", "--none")
    root.put_object(Bucket="small", Key="e", Body=b"x")
    for status, message, command in [
        (exits.NOT_FOUND, "no such bucket", ("bucket", "quota", "none", "--objects", "1")),
        (exits.NOT_FOUND, "no such account", ("account", "quota", "none", "--objects", "1")),
        (exits.USAGE, "to set a quota", ("bucket", "quota", "small")),
        (exits.USAGE, "not a size", ("bucket", "quota", "small", "--bytes", "many")),
    ]:
        assert message in text_output(node, *command, status=status)


def test_a_user_fills_the_buckets_that_it_has_created_up_to_its_quota(node, root):
    _, kim = new_user(node, "kim", "readwrite")
    text_output(node, "user", "quota", "kim", "--bytes", "1000")
    for name in ("kims", "kims-other"):
        kim.create_bucket(Bucket=name)
    kim.put_object(Bucket="kims", Key="k", Body=b"x" * 600)
    with pytest.raises(ClientError, match="user kim may hold 1000 B,") as caught:
        kim.put_object(Bucket="kims-other", Key="k", Body=b"x" * 401)
    assert caught.value.response["Error"]["Code"] == "QuotaExceeded"
    kim.put_object(Bucket="shared", Key="kims", Body=b"x" * 401)
    assert "kim" in text_output(node, "bucket", "list")
    assert "of 1000 B" in text_output(node, "user", "list")
    message = text_output(node, "user", "quota", "none", "--objects", "1", status=exits.NOT_FOUND)
    assert "no such user" in message
    text_output(node, "user", "remove", "kim")
    text_output(node, "user", "add", "kim")
    assert "of 1000 B" not in text_output(node, "user", "list")
    root.put_object(Bucket="kims", Key="l", Body=b"x" * 2000)


def put_for(seconds, asks, bucket):
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        asks.put_object(Bucket=bucket, Key="e", Body=b"x")


def quota_row(node, bucket):
    rows = json.loads(text_output(node, "bucket", "list", "--json"))
    return next(row for row in rows if row["bucket"] == bucket)


def test_clients_configured_for_another_region_find_the_region_of_the_store(tmp_path):
    settings = {"STORECTL_S3_REGION": "eu-west-1", "STORECTL_S3_SIGNATURE_V2": "false"}
    with running_node(tmp_path, drives=1, settings=settings) as node:
        asks = client(node, node.access_key, node.secret_key)  # for us-east-1
        asks.create_bucket(Bucket="own")
        asks.put_object(Bucket="own", Key="k", Body=b"x")
        region = asks.head_bucket(Bucket="own")["BucketRegion"]
        assert region == asks.get_bucket_location(Bucket="own")["LocationConstraint"] == "eu-west-1"
        again = client(node, node.access_key, node.secret_key)
        # redirected by a header
        assert again.head_object(Bucket="own", Key="k")["ContentLength"] == 1
        assert code(again.list_buckets) == "AuthorizationHeaderMalformed"
        old = client(node, node.access_key, node.secret_key, "s3")
        assert code(old.list_buckets) == "InvalidRequest"


def test_commands_list_identities_and_explain_errors(node, root, tmp_path):
    text_output(node, "user", "add", "cid", "--policy", "readonly")
    text_output(node, "key", "create", "cid")
    users = json.loads(text_output(node, "user", "list", "--json"))
    (cid,) = [user for user in users if user["user"] == "cid"]
    assert (cid["disabled"], cid["policies"]) == (False, ["readonly"])
    assert "cid" in text_output(node, "user", "list")
    assert "cid" in text_output(node, "key", "list")
    assert "secret" not in text_output(node, "key", "list", "--json")
    assert "built in" in text_output(node, "policy", "list")
    assert "s3:GetObject" in text_output(node, "policy", "show", "readonly")
    bad = tmp_path / "bad.json"
    statement = {"Effect": "Allow", "Action": "s3:*", "Resource": "*", "Principal": "*"}
    bad.write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    typo = tmp_path / "typo.json"
    statement = {"Effect": "Deny", "Action": "s3:GetObjct", "Resource": "*"}
    typo.write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    refused = node.storectl("policy", "set", "typo", str(typo))
    assert (refused.returncode != exits.OK, "s3:GetObjct" in refused.stderr) == (True, True)
    typo.write_text(typo.read_text().replace("Deny", "Allow"))
    warned = node.storectl("policy", "set", "typo", str(typo))
    assert (warned.returncode, "s3:GetObjct" in warned.stderr) == (exits.OK, True)
    for status, message, command in [
        (exits.CONFIG, "Principal is not supported", ("policy", "set", "bad", str(bad))),
        (exits.CONFIG, "built in", ("policy", "set", "readonly", str(typo))),
        (exits.CONFIG, "letters", ("user", "add", "c d")),
        (exits.FAILED, "exists", ("user", "add", "cid")),
        (exits.NOT_FOUND, "no such user", ("key", "create", "nobody")),
        (exits.NOT_FOUND, "no such policy", ("user", "attach", "cid", "none")),
        (exits.NOT_FOUND, "no such access key", ("key", "disable", "SK" + "2" * 18)),
    ]:
        assert message in text_output(node, *command, status=status)
    text_output(node, "policy", "remove", "typo")
    text_output(node, "user", "remove", "cid")
    assert "cid" not in text_output(node, "key", "list")


def test_identities_survive_a_restart_and_no_secret_is_in_a_log_or_on_a_drive(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        with_root = client(node, node.access_key, node.secret_key)
        with_root.create_bucket(Bucket="own")
        pair, dan = new_user(node, "dan", "readwrite")
        dan.put_object(Bucket="own", Key="k", Body=b"x")
        code(client(node, pair["access_key"], "wrong").list_buckets)
        assert node.stop() == 0
        node.start()
        dan = client(node, pair["access_key"], pair["secret_key"])
        assert dan.get_object(Bucket="own", Key="k")["Body"].read() == b"x"
        assert node.stop() == 0
        logs = "".join(log.read_text() for log in tmp_path.glob("log-*.txt"))
        assert pair["secret_key"] not in logs
        raw = b"".join(p.read_bytes() for p in node.drive(1).rglob("*") if p.is_file())
        assert pair["access_key"].encode() in raw
        assert pair["secret_key"].encode() not in raw


@pytest.mark.long
@pytest.mark.parametrize(("seconds", "answer"), [(3600, "NoSuchBucket"), (1, "ServiceUnavailable")])
def test_when_too_few_drives_answer_cached_credentials_are_used_and_changes_fail(
    tmp_path, seconds, answer
):
    """The outage is surely shorter or surely longer than the setting. tests/sim/test_revocation.py checks the bound."""
    settings = {"STORECTL_ACCESS_OUTAGE_SECONDS": str(seconds)}
    with running_node(tmp_path, drives=3, settings=settings) as node:
        pair, fay = new_user(node, "fay", "readwrite")

        def ask():
            """Sends a request that needs no drive once the key is accepted, because the bucket name is invalid."""
            return code(fay.list_parts, Bucket="no_bucket", Key="k", UploadId="0" * 32)

        assert ask() == "NoSuchBucket"  # the key is cached from now on
        for number in (1, 2):
            node.drive(number).rename(tmp_path / f"away{number}")
        names = (f"user{number}" for number in count())
        status = block_until(lambda: node.storectl("user", "add", next(names)).returncode)
        assert status == exits.UNAVAILABLE
        assert code(client(node, "SK" + "2" * 18, "x").list_buckets) == "ServiceUnavailable"
        time.sleep(LeaseSettings().lease)  # until then, the key is accepted without a read
        assert ask() == answer
        text_output(node, "key", "disable", pair["access_key"], status=exits.UNAVAILABLE)
        for number in (1, 2):
            (tmp_path / f"away{number}").rename(node.drive(number))
        block_until(lambda: ask() == "NoSuchBucket")
