"""`storectl migrate` from servers that differ from storectl, and through a proxy that answers in their place."""

import json
import threading
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from urllib.parse import parse_qsl, quote, unquote, urlsplit

import attrs
import pytest

from s3.protocol.xml import element, nested
from tests.e2e.migrate.whole_store import new_store, read_objects, subjects
from tests.support.migrate.stores import connect, migrate

pytestmark = pytest.mark.e2e
ETAG = '"9dd4e461268c8034f5c8564e155c67a6"'
FACTS = f"<LastModified>2020-01-01T00:00:00Z</LastModified><ETag>{ETAG}</ETag><Size>1</Size>"
LOCK = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>{}</ObjectLockConfiguration>"
VERSIONING = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


def error(status, code):
    return status, nested("Error", element("Code", code)), {}


@attrs.define
class OtherServer:
    """One bucket, with pages of one key. As in Ceph, the marker of a page is never encoded.

    `outage` has the answers that a proxy gives once, by the sub-resource.
    """

    keys: list = attrs.field(factory=lambda: ["a"])
    settings: dict = attrs.field(factory=dict)
    headers: dict = attrs.field(factory=dict)
    outage: dict = attrs.field(factory=dict)
    encoding: str = "announced"
    has_only_v1: bool = False

    def answer(self, method, key, query):
        name = next((name for name, value in query.items() if not value), "")
        if name in self.outage:
            return self.outage.pop(name)
        if "max-keys" in query:
            return 200, self._list(query), {}
        if name in self.settings:
            return 200, self.settings[name], {}
        if name:
            return error(501, "NotImplemented")
        if key:
            found = 200, "x", {"etag": ETAG} | self.headers
            return found if key in self.keys else error(404, "NoSuchKey")
        return 200, "" if method == "HEAD" else "<ListAllMyBucketsResult/>", self.headers

    def _list(self, query):
        has_versions = "versions" in query and not self.has_only_v1
        marker = query.get("key-marker" if has_versions else "marker", "")
        prefix = query.get("prefix", "")
        rest = sorted(key for key in self.keys if key > marker and key.startswith(prefix))
        is_encoded = "encoding-type" in query and self.encoding != "ignored"
        content = element("IsTruncated", len(rest) > 1)
        if is_encoded and self.encoding == "announced":
            content += element("EncodingType", "url")
        for key in rest[:1]:
            entry = element("Key", quote(key) if is_encoded else key) + FACTS
            content += nested("Version" if has_versions else "Contents", entry)
            content += element("NextKeyMarker" if has_versions else "NextMarker", key)
        return nested("ListVersionsResult" if has_versions else "ListBucketResult", content)


@contextmanager
def serving(other):
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            url = urlsplit(self.path)
            key = unquote(url.path[1:].partition("/")[2])
            query = dict(parse_qsl(url.query, keep_blank_values=True))
            status, body, headers = other.answer(self.command, key, query)
            self.send_response_only(status)
            for name, value in (headers | {"content-length": len(body.encode())}).items():
                self.send_header(name, value)
            self.send_header("connection", "close")
            self.end_headers()
            if self.command == "GET":
                self.wfile.write(body.encode())

        def do_HEAD(self):
            self.do_GET()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            url = f"http://127.0.0.1:{server.server_port}"
            yield SimpleNamespace(endpoint=url, access_key="other", secret_key="other-secret")
        finally:
            server.shutdown()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with new_store(tmp_path_factory.mktemp("target")) as running:
        yield running


@pytest.fixture
def s3(node):
    with closing(connect(node)) as client:
        yield client


def statement(bucket, effect, **fields):
    resource = f"arn:aws:s3:::{bucket}/*"
    common = {"Effect": effect, "Principal": "*", "Action": "s3:DeleteObject", "Resource": resource}
    return common | fields


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def statements_of(s3, bucket):
    return json.loads(s3.get_bucket_policy(Bucket=bucket)["Policy"])["Statement"]


def test_an_answer_of_a_proxy_removes_no_setting(node, s3):
    denial = statement("proxied", "Deny")
    other = OtherServer(settings={"policy": policy(denial)})
    with serving(other) as source:
        migrate(source, node, "proxied")
        for answer, status in (
            ((404, "404 page not found", {}), 0),
            ((200, "", {}), 0),
            ((200, "<html><body/></html>", {}), 0),
            (error(404, "NoSuchBucket"), 1),
        ):
            other.outage["policy"] = answer
            migrate(source, node, "proxied", "--delete", status=status)
            assert statements_of(s3, "proxied") == [denial]


def test_a_blank_answer_as_of_garage_counts_only_if_it_is_repeated(node, s3):
    rule = "<AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin>"
    other = OtherServer(settings={"cors": nested("CORSConfiguration", nested("CORSRule", rule))})
    with serving(other) as source:
        migrate(source, node, "blank")
        other.outage["cors"] = 404, "", {}
        migrate(source, node, "blank", "--delete")
    assert s3.get_bucket_cors(Bucket="blank")["CORSRules"]


def test_another_document_is_no_empty_listing(node, s3):
    other = OtherServer()
    with serving(other) as source:
        migrate(source, node, "misrouted")
        other.outage["prefix"] = other.outage["versions"] = 200, "<ListAllMyBucketsResult/>", {}
        migrate(source, node, "misrouted", "--delete", "--accept-source", status=1)
    assert read_objects(s3, "misrouted") == {"a": b"x"}


@pytest.mark.parametrize(
    ("bucket", "kind"),
    [
        ("ceph", {}),
        ("ceph-hammer", {"encoding": "silent"}),
        ("riak", {"encoding": "ignored", "has_only_v1": True}),
    ],
)
def test_the_pages_of_an_older_server_skip_no_key(node, s3, bucket, kind):
    keys = ["a%7E", "a+b", "a+c", "ab", "b c", "c%ff", "d"]
    with serving(OtherServer(keys, **kind)) as source:
        migrate(source, node, bucket)
    assert sorted(read_objects(s3, bucket)) == keys


@pytest.mark.parametrize(
    ("bucket", "effect", "fields"),
    [
        ("account", "Allow", {"Principal": {"AWS": ["999999999999"]}}),
        ("user", "Allow", {"Principal": {"AWS": "arn:aws:iam::999999999999:root"}}),
        (
            "exception",
            "Deny",
            {"Condition": {"StringNotEquals": {"aws:PrincipalAccount": "999999999999"}}},
        ),
    ],
)
def test_a_policy_with_the_number_of_an_account_grants_nothing(node, s3, bucket, effect, fields):
    denial = statement(bucket, "Deny")
    text = policy(statement(bucket, effect, **fields), statement(bucket, "Allow"), denial)
    with serving(OtherServer(settings={"policy": text})) as source:
        assert subjects(migrate(source, node, bucket, status=1)) == ["policy"]
        assert statements_of(s3, bucket) == [denial]
        own = statement(bucket, "Deny", Action="s3:PutObjectTagging")
        s3.put_bucket_policy(Bucket=bucket, Policy=policy(own))
        migrate(source, node, bucket, "--delete", status=1)
    assert statements_of(s3, bucket) == [own]


def test_an_event_hold_is_reported_by_each_run_and_the_copy_stays_protected(node, s3):
    default = (
        "<Mode>GOVERNANCE</Mode><Days>2</Days><DefaultEventHold><Days>1</Days></DefaultEventHold>"
    )
    settings = {
        "versioning": VERSIONING,
        "object-lock": LOCK.format(nested("Rule", nested("DefaultRetention", default))),
    }
    other = OtherServer(settings=settings, headers={"x-amz-object-lock-event-hold": "ON"})
    with serving(other) as source:
        for _ in range(2):
            report = migrate(source, node, "held", status=1)
            assert sorted(subjects(report)) == ["held", "object-lock"]
    assert s3.head_object(Bucket="held", Key="a")["ObjectLockLegalHoldStatus"] == "ON"
    rule = s3.get_object_lock_configuration(Bucket="held")["ObjectLockConfiguration"]["Rule"]
    assert rule == {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 2}}


@pytest.mark.parametrize("is_used", [False, True])
def test_the_settings_that_only_aws_has_are_reported(node, s3, is_used):
    def choice(name, default, other):
        return element(name, other if is_used else default)

    def listed(name):
        return element("IsTruncated", "false") + is_used * nested(name, element("Id", "one"))

    contents = {
        "abac": choice("Status", "Disabled", "Enabled"),
        "accelerate": choice("Status", "Suspended", "Enabled"),
        "default-storage-class": choice("DefaultStorageClass", "STANDARD", "INTELLIGENT_TIERING"),
        "requestPayment": choice("Payer", "BucketOwner", "Requester"),
        "analytics": listed("AnalyticsConfiguration"),
        "intelligent-tiering": listed("IntelligentTieringConfiguration"),
        "inventory": listed("InventoryConfiguration"),
        "metrics": listed("MetricsConfiguration"),
        "metadataConfiguration": listed("MetadataConfigurationResult"),
        "metadataTable": listed("MetadataTableConfigurationResult"),
        "versioning": element("Status", "Enabled") + choice("MfaDelete", "Disabled", "Enabled"),
    }
    settings = {name: nested("Configuration", content) for name, content in contents.items()}
    blocked = nested("BlockedEncryptionTypes", element("EncryptionType", "SSE-C"))
    default = nested("ApplyServerSideEncryptionByDefault", element("SSEAlgorithm", "AES256"))
    rule = nested("Rule", default + blocked)
    settings["encryption"] = nested("ServerSideEncryptionConfiguration", rule)
    bucket = f"aws-{is_used}".lower()
    with serving(OtherServer(settings=settings, headers={"server": "AmazonS3"})) as source:
        report = migrate(source, node, bucket, status=int(is_used))
    assert sorted(subjects(report)) == sorted(contents) * is_used
    assert any("nnotations" in group["reason"] for group in report["findings"])
    encryption = s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]
    assert encryption["Rules"][0]["BlockedEncryptionTypes"] == {"EncryptionType": ["SSE-C"]}
