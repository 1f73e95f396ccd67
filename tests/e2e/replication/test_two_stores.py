"""Replication between two real nodes. The second also stands for any S3 server, when its link hides what it is."""

import base64
import contextlib
import hashlib
import json
import random
import time
from functools import partial
from itertools import count
from types import SimpleNamespace
from uuid import UUID

import attrs
import pytest
import yaml
from botocore.exceptions import ClientError

from cli import exits
from cli.client import call_node, send_request
from cli.s3_client import S3Refusal, send_s3
from cluster.admin.api.buckets import CreateAccount, ListBucketUsage, RemoveAccount, SetBucketDedup
from cluster.admin.api.faults import InjectClockError
from cluster.admin.api.remotes import ListRemotes
from cluster.admin.api.replication import ResyncReplication
from s3.objects.imports import IMPORTED_TIME, IMPORTED_VERSION
from tests.support.e2e.client import client_of
from tests.support.e2e.node import running_node
from tests.support.migrate.stores import LATER, ODD_KEYS, connect, put_parts
from tests.support.replication.sites import (
    OFF,
    ON,
    Link,
    add_remote,
    catch_up,
    contents,
    create_versioned,
    differences,
    rule,
    set_rules,
    status,
)
from tests.support.tier.processes import add_tier, ask, run, transition_rule
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
_numbers = count()
BOTH_KINDS = pytest.mark.parametrize("is_plain", [False, True], ids=["cluster", "other server"])


@pytest.fixture(scope="module")
def stores(tmp_path_factory):
    root = tmp_path_factory.mktemp("replication")
    with (
        running_node(root / "east", drives=1, is_backed_up=True) as east,
        running_node(root / "west", drives=1, is_backed_up=True) as west,
        contextlib.closing(connect(east)) as here,
        contextlib.closing(connect(west)) as there,
    ):
        yield east, west, here, there
        assert " bug " not in east.log.read_text() + west.log.read_text()


@pytest.fixture
def is_plain():
    return False


@pytest.fixture
def pair(stores, is_plain):
    """A bucket with Object Lock on both nodes, and a remote with the same name. There are no rules yet."""
    east, west, here, there = stores
    name = f"bucket{next(_numbers)}"
    create_versioned(name, here, there, ObjectLockEnabledForBucket=True)
    with Link([west], is_plain) as link:
        add_remote(east, name, link.endpoint, west)

        def put(key, body=b"data", s3=here, **more):
            return s3.put_object(Bucket=name, Key=key, Body=body, **more)["VersionId"]

        def status_of(key, s3=here, **more):
            return s3.head_object(Bucket=name, Key=key, **more).get("ReplicationStatus")

        def assert_equal():
            catch_up(east, name)
            exact = {"is_exact": not is_plain}
            assert contents(there, name, **exact) == contents(here, name, **exact)
            assert differences(east, name) == []

        yield SimpleNamespace(
            east=east, west=west, here=here, there=there, name=name, link=link, put=put, status_of=status_of,
            assert_equal=assert_equal, set_rules=lambda *rules: set_rules(here, name, name, *rules),
        )  # fmt: skip
        here.delete_bucket_replication(Bucket=name)


def tagging(**tags):
    return {"TagSet": [{"Key": key, "Value": value} for key, value in tags.items()]}


@BOTH_KINDS
def test_everything_about_a_version_arrives(pair, is_plain):
    here, name = pair.here, pair.name
    pair.set_rules()
    for key in ODD_KEYS:
        pair.put(key, b"" if key.endswith("/") else key.encode())
    described = {
        "ContentType": "text/x-odd",
        "CacheControl": "max-age=9",
        "Metadata": {"a": "b  c"},
    }
    pair.put("described", random.randbytes(300_000), Tagging="t=a%20b&empty=", **described)
    pair.put("s3", ServerSideEncryption="AES256", ChecksumAlgorithm="SHA256")
    pair.put("kms", random.randbytes(70_000), ServerSideEncryption="aws:kms")
    pair.put(
        "locked", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=LATER.replace(year=2098)
    )
    put_parts(
        here, name, "parts", [5 << 20, 9], (3, 7), ServerSideEncryption="AES256", Tagging="c=d"
    )
    for body in b"one", b"one", None, None, b"two":
        pair.put("history", body) if body else here.delete_object(Bucket=name, Key="history")
    pair.assert_equal()
    assert pair.status_of("parts") == "COMPLETED"
    assert pair.status_of("parts", pair.there) == (None if is_plain else "REPLICA")

    here.put_object_tagging(Bucket=name, Key="s3", Tagging=tagging(new="tag"))
    here.delete_object_tagging(Bucket=name, Key="described")
    here.put_object_legal_hold(Bucket=name, Key="kms", LegalHold={"Status": "ON"})
    retention = {"Mode": "GOVERNANCE", "RetainUntilDate": LATER}
    here.put_object_retention(Bucket=name, Key="locked", Retention=retention)
    pair.assert_equal()
    here.copy_object(Bucket=name, Key="copy", CopySource=f"{name}/described")
    pair.assert_equal()


def test_the_replicas_of_imported_versions_have_their_uuids(pair):
    pair.set_rules()
    version, marker = str(UUID(int=2)), str(UUID(int=1))
    with client_of(pair.east) as client:
        for method, version_id in ("PUT", version), ("DELETE", marker):
            headers = {IMPORTED_TIME: "2024-01-01T00:00:00Z", IMPORTED_VERSION: version_id}
            client.ask(method, f"/{pair.name}/k", headers=headers)
    pair.assert_equal()
    named = {"Bucket": pair.name, "Key": "k", "VersionId": version}
    pair.here.put_object_tagging(**named, Tagging=tagging(new="tag"))
    pair.assert_equal()
    assert pair.there.get_object_tagging(**named)["TagSet"] == tagging(new="tag")["TagSet"]


@pytest.mark.long
@BOTH_KINDS
def test_changes_wait_while_the_link_is_cut_and_a_lost_response_makes_no_duplicate(pair):
    pair.set_rules()
    pair.link.cut()
    before_ms = status(pair.east, pair.name)[0].as_of_ms
    pair.put("a", b"1")
    after_ms = time.time() * 1000
    pair.put("a", b"2")
    block_until(lambda: status(pair.east, pair.name)[0].problem)
    (waiting,) = status(pair.east, pair.name)
    assert before_ms <= waiting.high_water_ms <= after_ms
    assert waiting.backlog >= 2  # a change counts twice while it moves from its record to the queue
    block_until(lambda: status(pair.east, pair.name)[0].backlog == 2)
    assert pair.status_of("a") == "PENDING"
    pair.link.loses, pair.link.is_cut = b"PUT", False
    pair.assert_equal()
    pair.link.loses = b"DELETE"
    pair.here.delete_object(Bucket=pair.name, Key="a")
    pair.assert_equal()
    assert (pair.link.loses, len(contents(pair.there, pair.name)["a"])) == (b"", 3)


def test_shared_bodies_are_sent_in_full_and_shared_again_on_the_target(pair):
    for node in pair.east, pair.west:
        call_node(node.state, SetBucketDedup(pair.name, enabled=True))
    pair.set_rules()
    for key in "ab":
        pair.put(key, b"equal" * 2000)
    put_parts(pair.here, pair.name, "parts", [7000], (1,))
    for key in "a", "parts":
        pair.here.copy_object(Bucket=pair.name, Key=f"{key} copy", CopySource=f"{pair.name}/{key}")
    pair.assert_equal()
    for node in pair.east, pair.west:
        assert call_node(node.state, ListBucketUsage(pair.name))[0].account_saved_bytes == 27_000


@pytest.mark.long
@BOTH_KINDS
def test_an_upload_continues_with_its_missing_parts(pair):
    pair.set_rules()
    pair.link.loses = rb"POST \S+uploadId"
    put_parts(pair.here, pair.name, "completed", [10])
    pair.assert_equal()
    pair.link.loses, pair.link.requests = rb"PUT \S+partNumber", []
    put_parts(pair.here, pair.name, "resumed", [10])
    pair.assert_equal()
    assert sum(b"partNumber=" in line or b"?uploads" in line for line in pair.link.requests) == 2
    assert "Uploads" not in pair.there.list_multipart_uploads(Bucket=pair.name)


def test_a_shared_part_arrives_although_its_etag_is_not_its_md5(pair):
    here, where = pair.here, {"Bucket": pair.name, "Key": "copy"}
    assert pair.east.storectl("bucket", "dedup", pair.name, "on").returncode == 0
    imported = {"x-amz-storectl-last-modified": "2020-01-01T00:00:00.000Z"}
    imported["x-amz-storectl-etag"] = "ab" * 16
    send_s3(pair.east.state, "PUT", pair.name, "import", headers=imported, body=bytes(9000))
    where["UploadId"] = here.create_multipart_upload(**where)["UploadId"]
    copied = here.upload_part_copy(**where, PartNumber=1, CopySource=f"{pair.name}/import")
    parts = [{"PartNumber": 1, "ETag": copied["CopyPartResult"]["ETag"]}]
    here.complete_multipart_upload(**where, MultipartUpload={"Parts": parts})
    pair.set_rules(rule(pair.name, ExistingObjectReplication=ON))
    pair.assert_equal()


@pytest.mark.long
@BOTH_KINDS
def test_a_refused_object_blocks_no_other_and_arrives_when_it_is_allowed(pair):
    denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject"}
    policy = {"Statement": [denial | {"Resource": f"arn:aws:s3:::{pair.name}/refused"}]}
    pair.there.put_bucket_policy(Bucket=pair.name, Policy=json.dumps(policy))
    pair.set_rules()
    pair.put("refused", random.randbytes(1 << 20))
    block_until(lambda: status(pair.east, pair.name)[0].failing_keys)
    pair.put("other")
    block_until(lambda: pair.status_of("other") == "COMPLETED")
    assert pair.status_of("refused") == "FAILED"
    assert "/refused to " in pair.east.storectl("replication", "status", pair.name).stdout
    verified = pair.east.storectl("replication", "verify", pair.name)
    assert (verified.returncode, "is missing" in verified.stdout) == (exits.FAILED, True)
    pair.there.delete_bucket_policy(Bucket=pair.name)
    pair.assert_equal()
    assert pair.status_of("refused") == "COMPLETED"


@pytest.mark.long
@BOTH_KINDS
def test_existing_objects_and_resync(pair, is_plain):
    here, there, name = pair.here, pair.there, pair.name
    pair.put("a", b"1")
    pair.set_rules()
    pair.put("a", b"2")
    catch_up(pair.east, name)
    assert len(contents(there, name)["a"]) == 1
    pair.set_rules(rule(name, Status="Disabled"))
    pair.put("b", b"1")
    here.delete_object(Bucket=name, Key="b")
    pair.put("c", Tagging="a=b")
    assert pair.status_of("c") is None
    pair.set_rules(rule(name, ExistingObjectReplication=ON))
    catch_up(pair.east, name)
    overtaken = [("a", "is missing")] if is_plain else []  # it would hide the newer version
    assert differences(pair.east, name) == overtaken
    assert there.get_object(Bucket=name, Key="a")["Body"].read() == b"2"

    for lost in there.list_object_versions(Bucket=name, Prefix="a")["Versions"]:
        there.delete_object(Bucket=name, Key="a", VersionId=lost["VersionId"])
    if is_plain:  # another cluster would keep the later change
        there.delete_object_tagging(Bucket=name, Key="c")
    assert {key for key, _ in differences(pair.east, name)} == ({"a", "c"} if is_plain else {"a"})
    call_node(pair.east.state, ResyncReplication(name))
    pair.assert_equal()


def test_filters_priorities_and_permanent_deletions(pair):
    name, second = pair.name, f"{pair.name}-tagged"
    create_versioned(second, pair.there)
    cheap = {"DeleteMarkerReplication": OFF, "Destination": {"StorageClass": "STANDARD_IA"}}
    pair.set_rules(
        rule(name, Priority=1, Filter={"Prefix": "in/"}),
        rule(name, Priority=2, Filter={"Prefix": "in/old/"}, **cheap),
        rule(
            second,
            Priority=3,
            Filter={"Tag": {"Key": "k", "Value": "v"}},
            DeleteMarkerReplication=OFF,
        ),
    )
    ids = {key: pair.put(key) for key in ("in/a", "in/old/a", "out")}
    pair.here.put_object_tagging(Bucket=name, Key="out", Tagging=tagging(k="v"))
    catch_up(pair.east, name)
    assert pair.there.head_object(Bucket=name, Key="in/old/a")["StorageClass"] == "STANDARD_IA"
    for key, version_id in ids.items():
        pair.here.delete_object(Bucket=name, Key=key)
        pair.here.delete_object(Bucket=name, Key=key, VersionId=version_id)
    catch_up(pair.east, name)
    lengths = [{k: len(v) for k, v in contents(pair.there, one).items()} for one in (name, second)]
    assert lengths == [{"in/a": 2, "in/old/a": 1}, {"out": 1}]


@pytest.fixture(params=[-5000, 5000], ids=["clock set back", "clock set forward"])
def stepped_clock(request, pair):
    """Sets the wall clock of the source. Its hybrid clock does not follow."""
    call_node(pair.east.state, InjectClockError(request.param))
    yield
    call_node(pair.east.state, InjectClockError(0))


@pytest.mark.long
@pytest.mark.usefixtures("stepped_clock")
def test_pending_changes_are_replicated_if_they_match_the_changed_filter(pair):
    name = pair.name
    tagged = {"Filter": {"Tag": {"Key": "k", "Value": "v"}}, "DeleteMarkerReplication": OFF}
    pair.link.cut()
    pair.set_rules(rule(name, **tagged))
    for key in "in/created", "out":
        pair.put(key, Tagging="k=v")
    for key in "in/tagged", "in/tagged too late":
        pair.put(key)
    pair.link.is_cut = False
    catch_up(pair.east, name)
    pair.link.cut()
    for key in "in/waits", "out waits":
        pair.put(key, Tagging="k=v")
    pair.here.put_object_tagging(Bucket=name, Key="in/tagged", Tagging=tagging(k="v"))
    pair.set_rules(rule(name, Filter={"Prefix": "in/"}))
    pair.here.put_object_tagging(Bucket=name, Key="in/tagged too late", Tagging=tagging(k="v"))
    expected = {"in/waits": "PENDING", "in/tagged": "PENDING", "in/created": "COMPLETED"}
    expected |= {"in/tagged too late": None, "out waits": None}
    for _ in range(2):
        assert {key: pair.status_of(key) for key in expected} == expected
        pair.set_rules(rule(name, Filter={"Prefix": "in/"}))
    pair.link.is_cut = False
    catch_up(pair.east, name)
    assert set(contents(pair.there, name)) == {"in/created", "out", "in/waits", "in/tagged"}


@pytest.mark.long
@BOTH_KINDS
def test_verify_reports_a_different_current_version_until_its_advice_is_followed(pair):
    here, there, name = pair.here, pair.there, pair.name
    pair.set_rules()
    for key in "deleted", "rolled back", "undeleted":
        pair.put(key)
    here.delete_object(Bucket=name, Key="deleted")
    newest = {key: pair.put(key, b"newer") for key in ("deleted", "rolled back")}
    newest["undeleted"] = here.delete_object(Bucket=name, Key="undeleted")["VersionId"]
    pair.assert_equal()
    for key, version_id in newest.items():
        here.delete_object(Bucket=name, Key=key, VersionId=version_id)
    found = dict(differences(pair.east, name))
    assert found.keys() == newest.keys()

    assert "delete the key again here" in found["deleted"]
    here.delete_object(Bucket=name, Key="deleted")
    assert "copy the object onto itself here" in found["rolled back"]
    here.copy_object(
        Bucket=name,
        Key="rolled back",
        CopySource=f"{name}/rolled back",
        MetadataDirective="REPLACE",
    )
    marker = found["undeleted"].partition("the delete marker ")[2].split()[0]
    there.delete_object(Bucket=name, Key="undeleted", VersionId=marker)
    catch_up(pair.east, name)
    assert differences(pair.east, name) == []
    assert there.get_object(Bucket=name, Key="rolled back")["Body"].read() == b"data"
    assert there.get_object(Bucket=name, Key="undeleted")["Body"].read() == b"data"


def test_two_directions_converge_without_a_loop(pair):
    name, there = pair.name, pair.there
    both = rule(name, SourceSelectionCriteria={"ReplicaModifications": ON})
    with Link([pair.east]) as back:
        add_remote(pair.west, name, back.endpoint, pair.east)
        pair.set_rules(both)
        set_rules(there, name, name, both)
        pair.link.cut()
        first = pair.put("k", b"0", there)
        for number in range(1, 6):
            pair.put("k", b"%d" % number, there if number % 2 else pair.here)
        catch_up(pair.west, name)
        pair.here.put_object_tagging(Bucket=name, Key="k", VersionId=first, Tagging=tagging(a="b"))
        pair.link.is_cut = False
        for node in pair.east, pair.west, pair.east:
            catch_up(node, name)
        pair.assert_equal()
        # Each cluster orders by its own clock, so `first` need not be the oldest version (ADR 47).
        tagged = {
            one["VersionId"]: one["tags"] for one in contents(there, name)["k"] if one["tags"]
        }
        assert tagged == {first: {"a": "b"}}
        writes = [line for line in pair.link.requests + back.requests if b"/k HTTP" in line]
        assert len([line for line in writes if line.startswith(b"PUT")]) == 6
        there.delete_bucket_replication(Bucket=name)


def test_an_object_with_a_customer_key_is_reported_and_blocks_no_other(pair):
    pair.set_rules()
    key, prefix = bytes(32), "x-amz-server-side-encryption-customer-"
    values = {"key": key, "key-md5": hashlib.md5(key).digest()}
    headers = {prefix + name: base64.b64encode(one).decode() for name, one in values.items()}
    headers[prefix + "algorithm"] = "AES256"
    send_s3(pair.east.state, "PUT", pair.name, "secret", headers=headers, body=b"data")
    catch_up(pair.east, pair.name)
    assert differences(pair.east, pair.name) == [
        ("secret", "cannot be replicated, because of SSE-C")
    ]


def test_tiered_and_shared_data_arrives_as_ordinary_objects(pair):
    east, name = pair.east, pair.name
    add_tier(east, "STANDARD_IA", pair.west, "cold")
    run(east, "bucket", "dedup", name, "on")
    pair.put("cold/a", random.randbytes(200_000), ServerSideEncryption="AES256")
    pair.put("original", random.randbytes(1 << 20))
    pair.here.copy_object(Bucket=name, Key="shared", CopySource=f"{name}/original")
    ask(east, "PUT", f"/{name}", transition_rule("STANDARD_IA", "cold/"), "lifecycle")
    run(east, "tier", "run", name)
    assert pair.here.head_object(Bucket=name, Key="cold/a")["StorageClass"] == "STANDARD_IA"
    pair.set_rules(rule(name, ExistingObjectReplication=ON))
    pair.assert_equal()
    assert "StorageClass" not in pair.there.head_object(Bucket=name, Key="cold/a")


def test_rules_are_declared_and_exported(pair, tmp_path):
    one = rule(pair.name, ID="all", Priority=1)
    replication = {"Role": f"arn:storectl:remote:::{pair.name}", "Rules": [one]}
    file = tmp_path / "declared.json"
    file.write_text(json.dumps({"buckets": {pair.name: {"replication": replication}}}))
    run(pair.east, "replication", "status", pair.name, "--wait", status=exits.NOT_FOUND)
    run(pair.east, "apply", str(file))
    stored = pair.here.get_bucket_replication(Bucket=pair.name)["ReplicationConfiguration"]
    exported = yaml.safe_load(pair.east.storectl("export").stdout)["buckets"][pair.name]
    assert stored == exported["replication"] == replication


def test_the_bandwidth_is_limited(pair):
    add_remote(pair.east, pair.name, pair.link.endpoint, pair.west, bandwidth=200_000)
    pair.set_rules()
    began = time.monotonic()
    for number in range(3):
        pair.put(str(number), bytes(100_000))
    catch_up(pair.east, pair.name)
    assert time.monotonic() - began > 1.3


def test_who_may_use_a_remote_and_what_rules_prevent(pair):
    east, here, name = pair.east, pair.here, pair.name

    def refusal(call, *arguments, **more):
        with pytest.raises(ClientError) as raised:
            call(*arguments, **more)
        return raised.value.response["Error"]["Code"]

    here.create_bucket(Bucket="unversioned")
    assert refusal(set_rules, here, "unversioned", name) == "InvalidRequest"
    assert refusal(set_rules, here, name, "unknown") == "InvalidArgument"
    assert east.storectl("account", "create", "sales").returncode == 0
    assert (
        east.storectl("bucket", "create", "sales", "--account=sales", "--versioning").returncode
        == 0
    )
    body = rules_document(name, "sales")
    for settings in {}, {"accounts": ("sales",), "buckets": ("other-*",)}:
        add_remote(east, name, pair.link.endpoint, pair.west, **settings)
        with pytest.raises(S3Refusal, match="No remote of this name lets"):
            send_s3(east.state, "PUT", "sales", query={"replication": ""}, body=body)
    add_remote(east, name, pair.link.endpoint, pair.west, accounts=("sales",), buckets=("sal*",))
    send_s3(east.state, "PUT", "sales", query={"replication": ""}, body=body)

    suspend = b"<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>"
    with pytest.raises(S3Refusal, match="InvalidBucketState"):
        send_s3(east.state, "PUT", "sales", query={"versioning": ""}, body=suspend)
    send_s3(east.state, "PUT", "sales", "key", body=b"data")
    block_until(lambda: "NoSuchBucket" in (status(east, "sales")[0].problem or ""))
    refused = east.storectl("remote", "remove", name)
    assert (refused.returncode != 0, "bucket sales" in refused.stderr) == (True, True)
    send_s3(east.state, "DELETE", "sales", query={"replication": ""})
    assert east.storectl("remote", "remove", name).returncode == 0


def test_a_later_account_with_the_same_name_does_not_inherit_a_remote(pair):
    east, name = pair.east, pair.name
    allow = partial(add_remote, east, name, pair.link.endpoint, pair.west, accounts=("twice",))
    with pytest.raises(SystemExit):
        allow()
    send_request(east.state, CreateAccount("twice"))
    allow()
    remotes = {one.remote: one.settings for one in send_request(east.state, ListRemotes())}
    assert remotes[name].accounts == ("twice",)
    send_request(east.state, RemoveAccount("twice"))
    send_request(east.state, CreateAccount("twice"))
    assert not east.storectl(
        "bucket", "create", "twice", "--account=twice", "--versioning"
    ).returncode
    body = rules_document(name, "twice")
    with pytest.raises(S3Refusal, match="No remote of this name lets"):
        send_s3(east.state, "PUT", "twice", query={"replication": ""}, body=body)


@BOTH_KINDS
def test_replicas_do_not_follow_the_name_of_their_destination_to_another_account(pair, is_plain):
    east, west, name = pair.east, pair.west, pair.name
    pair.set_rules(rule(name, Destination={"Account": "root"} if is_plain else {}))
    first = pair.put("first")
    catch_up(east, name)
    pair.there.delete_object(
        Bucket=name,
        Key="first",
        VersionId=pair.there.head_object(Bucket=name, Key="first")["VersionId"],
    )
    pair.here.delete_object(Bucket=name, Key="first", VersionId=first)
    pair.there.delete_bucket(Bucket=name)
    stranger = f"stranger-{name}"
    send_request(west.state, CreateAccount(stranger))
    run(west, "bucket", "create", name, f"--account={stranger}", "--versioning")
    resources = [f"arn:aws:s3:::{name}", f"arn:aws:s3:::{name}/*"]
    welcome = {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": resources}
    policy = json.dumps({"Statement": [welcome]}).encode()
    send_s3(west.state, "PUT", name, query={"policy": ""}, body=policy)

    pair.put("secret")
    block_until(lambda: status(east, name)[0].problem or contents(pair.there, name))
    assert not contents(pair.there, name)
    assert "does not belong to the account root" in status(east, name)[0].problem

    pair.set_rules(rule(name, Destination={"Account": stranger}))
    block_until(lambda: pair.status_of("secret") == "COMPLETED")


def rules_document(remote, destination):
    return (
        f"<ReplicationConfiguration><Role>arn:storectl:remote:::{remote}</Role><Rule><Status>Enabled</Status>"
        f"<Destination><Bucket>arn:aws:s3:::{destination}</Bucket></Destination></Rule></ReplicationConfiguration>"
    ).encode()


def test_all_s3_permissions_are_not_enough_to_write_with_the_key_of_a_remote(pair, tmp_path):
    east, statement = pair.east, {"Effect": "Allow", "Action": ["s3:*", "admin:UseRemote"]}
    (tmp_path / "policy").write_text(json.dumps({"Statement": statement | {"Resource": "*"}}))
    (tmp_path / "secret").write_text(east.secret_key)
    assert east.storectl("policy", "set", "replicates", f"{tmp_path}/policy").stderr == ""

    def set_rules_as(policy):
        east.storectl("user", "add", policy, f"--policy={policy}")
        keys = f"--access-key={policy}", f"--secret-file={tmp_path}/secret"
        assert east.storectl("key", "create", policy, *keys).returncode == 0
        with contextlib.closing(connect(attrs.evolve(east, access_key=policy))) as s3:
            set_rules(s3, pair.name, pair.name)

    with pytest.raises(ClientError, match="admin:UseRemote"):
        set_rules_as("readwrite")
    set_rules_as("replicates")
