"""With the extension minio, a node has the default behaviour of a real MinIO. Both get the same requests."""

import base64
import hashlib
import json
import shlex
import subprocess
from contextlib import closing, contextmanager
from types import SimpleNamespace

import httpx2
import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from tests.interop.installed import PROGRAMS
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.e2e.real_clients import CLEAN_ENVIRONMENT
from tests.support.migrate.stores import LATER, connect
from tests.support.minio.server import running_minio
from tests.support.notifications.receivers import Receiver
from tests.support.waiting import block_until

pytestmark = pytest.mark.interop
SECRET = "the-secret-of-a-user"
ARN = "arn:minio:sqs::Primary:webhook"


class Side:
    """One of the two servers, with an `mc` that knows it as `s`, and a webhook."""

    def __init__(self, server, root, s3, hook):
        self.server, self.root, self.s3, self.hook = server, root, s3, hook

    def mc(self, line):
        command = [PROGRAMS / "bin" / "mc", "--config-dir", "mc", "--json", *shlex.split(line)]
        return subprocess.run(
            command, cwd=self.root, env=CLEAN_ENVIRONMENT, capture_output=True, text=True, timeout=120, check=False
        )  # fmt: skip

    def must(self, *lines):
        """Runs commands that must succeed, and returns the output of the last."""
        for line in lines:
            done = self.mc(line)
            assert done.returncode == 0, (self.root.name, line, done.stdout, done.stderr)
        return [json.loads(one) for one in done.stdout.splitlines()]

    def as_user(self, name):
        pair = SimpleNamespace(endpoint=self.server.endpoint, access_key=name, secret_key=SECRET)
        return closing(connect(pair))

    def add_user(self, name, *statements):
        document = {"Version": "2012-10-17", "Statement": statements}
        (self.root / "policy.json").write_text(json.dumps(document))
        self.must(
            f"admin user add s {name} {SECRET}",
            f"admin policy create s {name} policy.json",
            f"admin policy attach s {name} --user {name}",
        )


@contextmanager
def provisioned(server, root):
    with closing(connect(server)) as s3, Receiver() as hook:
        side = Side(server, root, s3, hook)
        side.must(
            f"alias set s {server.endpoint} {server.access_key} {server.secret_key}",
            f"admin config set s notify_webhook:Primary endpoint={hook.url} auth_token=tok queue_limit=0",
            "admin service restart s --wait",
            "ready s",
        )
        block_until(lambda: ARN in side.mc("admin info s").stdout)
        yield side


@pytest.fixture(scope="module")
def sides(tmp_path_factory):
    theirs, ours = tmp_path_factory.mktemp("minio"), tmp_path_factory.mktemp("storectl")
    settings = {**NO_RESERVE, "STORECTL_NODE_EXTENSIONS": "minio", "STORECTL_NODE_WORKERS": "2"}
    node = NodeProcess(ours, 3, "the-root", "the-root-password", settings=settings)
    for number in range(1, 4):
        node.drive(number).mkdir()
    with running_minio(theirs) as minio:
        node.start()
        try:
            with provisioned(minio, theirs) as old, provisioned(node, ours) as new:
                yield old, new
        finally:
            node.kill()


def on_both(sides, observe):
    """Returns what was observed, which must be the same on both servers."""
    expected, found = map(observe, sides)
    assert found == expected
    return found


def test_pages_of_any_origin_may_use_any_bucket(sides):
    def observe(side):
        side.must("mb s/pages", "anonymous set public s/pages")
        origin, found = {"origin": "https://app.example.com"}, []
        asking = origin | {
            "access-control-request-method": "PUT",
            "access-control-request-headers": "content-type,x-amz-meta-a",
        }
        for method, path, headers in (
            *(("OPTIONS", path, asking) for path in ("pages/k", "missing/k", "")),
            *((method, "pages/k", origin) for method in ("PUT", "GET", "HEAD", "DELETE", "GET")),
            ("GET", "", origin),
            ("GET", "minio/health/live", origin),
            ("PUT", "pages/k", {}),
        ):
            answer = httpx2.request(method, f"{side.server.endpoint}/{path}", headers=headers)
            allowed = {k: v for k, v in answer.headers.items() if k.startswith("access-control-a")}
            exposed = answer.headers.get("access-control-expose-headers", "").lower().split(", ")
            varies = "Origin" in answer.headers["vary"]
            found.append((answer.status_code, allowed, {"etag", "*"} & {*exposed}, varies))
        return found

    assert on_both(sides, observe)[0][1]["access-control-allow-methods"] == "PUT"


def allow(action, resource, effect="Allow", **more):
    return {"Effect": effect, "Action": [action], "Resource": [f"arn:aws:s3:::{resource}"], **more}


def test_users_are_shown_the_buckets_that_they_may_use(sides):
    top = {"StringEquals": {"s3:prefix": ["", "home/"], "s3:delimiter": ["/"]}}
    policies = [
        [allow("s3:ListBucket", "shown-a")],
        [allow("s3:GetBucketLocation", "shown-a")],
        [allow("s3:GetObject", "shown-a/*")],
        [allow("s3:*", "shown-a/*")],
        [allow("s3:*", "shown-a/below/*")],
        [allow("s3:*", "shown-*"), allow("s3:*", "shown-b", "Deny")],
        [allow("s3:ListBucket", "shown-a", Condition={"StringLike": {"s3:prefix": ["home/*"]}})],
        [allow("s3:ListBucket", "shown-a", Condition=top)],
        [allow("s3:ListBucket", "shown-a"), allow("s3:ListAllMyBuckets", "*", "Deny")],
        [allow("s3:ListAllMyBuckets", "*")],
        [allow("s3:ListBucket", "no-such-bucket")],
        [allow("s3:ListBucket", "shown-b", Principal={"AWS": ["*"]})],
    ]

    def observe(side):
        side.must("mb s/shown-a s/shown-b")
        found = []
        for number, statements in enumerate(policies):
            side.add_user(f"lister{number}", *statements)
            with side.as_user(f"lister{number}") as s3:
                try:
                    names = [one["Name"] for one in s3.list_buckets()["Buckets"]]
                    found.append([name for name in names if name.startswith("shown-")])
                except ClientError as error:
                    found.append(error.response["Error"]["Code"])
        return [*found, httpx2.get(side.server.endpoint).status_code]

    assert on_both(sides, observe)[:3] == [["shown-a"], ["shown-a"], "AccessDenied"]


def comparable(post):
    """Returns a message without what differs between two MinIOs, and what docs/reference/minio.md lists."""
    message = json.loads(post.body)
    (record,) = message["Records"]
    about = record["s3"]["object"]
    for holder, name in (
        (record, "eventTime"), (record, "responseElements"), (record["source"], "userAgent"), (about, "sequencer"),
    ):  # fmt: skip
        del holder[name]
    record["requestParameters"].pop("range", None)
    about["versionId"] = "versionId" in about
    metadata = about.get("userMetadata", {})
    about["userMetadata"] = {k: v for k, v in metadata.items() if "object-lock" not in k}
    return post.headers["authorization"], post.headers["content-type"], message


def test_a_webhook_gets_the_same_messages(sides):
    def observe(side):
        side.add_user("writer", allow("s3:*", "events*"))
        side.must("mb s/events", "mb --with-lock s/events-locked")
        for bucket in ("events", "events-locked"):
            side.must(f"event add s/{bucket} {ARN}", f"event add -p s/{bucket} {ARN}")
        side.must(f"event add s/events-locked {ARN} --event put")  # which overlaps
        rules = side.must("event ls s/events")
        plain = {"Bucket": "events", "Key": "a/b c+ä~*.txt"}
        copy, locked = plain | {"Key": "copy"}, plain | {"Bucket": "events-locked"}
        described = {"ContentType": "a/b", "CacheControl": "no-cache", "Metadata": {"my-name": "x"}}

        def announced(call, **arguments):
            count = len(side.hook.accepted)
            result = call(**arguments)
            side.hook.records(count + 1)
            return result

        with side.as_user("writer") as s3:
            announced(s3.put_object, **plain, **described, Body=b"hello")
            announced(s3.get_object, **plain)
            announced(s3.get_object, **plain, Range="bytes=1-2")
            announced(s3.head_object, **plain)
            announced(s3.get_object_attributes, **plain, ObjectAttributes=["ETag"])
            announced(s3.copy_object, **copy, CopySource=plain)
            upload = copy | {"UploadId": s3.create_multipart_upload(**copy)["UploadId"]}
            part = {"PartNumber": 1}
            part["ETag"] = s3.upload_part(**upload, **part, Body=b"part")["ETag"]
            announced(s3.complete_multipart_upload, **upload, MultipartUpload={"Parts": [part]})
            announced(s3.delete_object, **plain)
            version = announced(s3.put_object, **locked, Body=b"x")["VersionId"]
            tags = {"TagSet": [{"Key": "a", "Value": "b"}]}
            announced(s3.put_object_tagging, **locked, Tagging=tags)
            announced(s3.delete_object_tagging, **locked)
            for status in ("ON", "OFF"):
                announced(s3.put_object_legal_hold, **locked, LegalHold={"Status": status})
            retention = {"Mode": "GOVERNANCE", "RetainUntilDate": LATER}
            announced(s3.put_object_retention, **locked, Retention=retention)
            announced(s3.get_object_retention, **locked)
            announced(s3.get_object_legal_hold, **locked)
            announced(s3.delete_object, **locked)
            announced(s3.delete_object, **locked, VersionId=version, BypassGovernanceRetention=True)
        side.must(f"event rm s/events {ARN}")
        assert not side.must("event ls s/events")
        return [[one | {"id": ""} for one in rules], *map(comparable, side.hook.accepted)]

    assert len(on_both(sides, observe)) == 19


@pytest.mark.parametrize("name", ["Svc(1!", "q8/Zk+3w", "a:b*?$", "x" * 100])
def test_any_access_key_names_a_user(sides, name):
    def observe(side):
        user = shlex.quote(name)
        side.must(
            f"admin user add s {user} another-secret",
            f"admin user add s {user} {SECRET}",
            f"admin policy attach s readwrite --user {user}",
            f"admin group add s odd {user}",
            f"admin user svcacct add s {user} --access-key odd-key --secret-key {SECRET}",
        )
        for key in (name, "odd-key"):
            with side.as_user(key) as s3:
                s3.list_buckets()
        found = [
            side.must(f"admin user info s {user}"),
            [one for one in side.must("admin user ls s") if one["accessKey"] == name],
            side.must("admin group info s odd"),
            side.must(f"admin policy entities s --user {user}")[0]["result"]["userMappings"],
            [one["accessKey"] for one in side.must(f"admin user svcacct ls s {user}")],
            side.must("admin user svcacct info s odd-key")[0]["parentUser"],
        ]
        for change in ("disable", "rm"):
            side.must(f"admin user {change} s {user}")
            with side.as_user(name) as s3, pytest.raises(ClientError):
                s3.list_buckets()
        return found

    on_both(sides, observe)


@pytest.mark.parametrize(
    "action",
    [
        "<Expiration><Days>1</Days><ExpiredObjectAllVersions>true</ExpiredObjectAllVersions></Expiration>",
        "<Expiration><ExpiredObjectAllVersions>true</ExpiredObjectAllVersions></Expiration>",
        "<DelMarkerExpiration><Days>2</Days></DelMarkerExpiration>",
        "<DelMarkerExpiration><Days>0</Days></DelMarkerExpiration>",
        "<NoncurrentVersionExpiration><NewerNoncurrentVersions>2</NewerNoncurrentVersions></NoncurrentVersionExpiration>",
        "<NoncurrentVersionExpiration><MaxNoncurrentVersions>2</MaxNoncurrentVersions></NoncurrentVersionExpiration>",
    ],
)
def test_the_same_lifecycle_rules_are_accepted(sides, action):
    rule = f"<Rule><ID>a</ID><Status>Enabled</Status><Filter><Prefix>a</Prefix></Filter>{action}</Rule>"
    body = f"<LifecycleConfiguration>{rule}</LifecycleConfiguration>".encode()
    digest = {"content-md5": base64.b64encode(hashlib.md5(body).digest()).decode()}

    def observe(side):
        side.must("mb -p --with-versioning s/aging", "mb -p --with-lock s/aging-locked")
        found = []
        for bucket in ("aging", "aging-locked"):
            url = f"{side.server.endpoint}/{bucket}?lifecycle"
            request = AWSRequest("PUT", url, data=body, headers=digest)
            pair = Credentials(side.server.access_key, side.server.secret_key)
            S3SigV4Auth(pair, "s3", "us-east-1").add_auth(request)
            answer = httpx2.put(url, content=body, headers=dict(request.headers))
            found.append(
                answer.is_success and side.must(f"ilm rule export s/{bucket}")[0]["config"]
            )
        return found

    on_both(sides, observe)


def test_metadata_from_a_form_comes_back_as_it_was_sent(sides):
    def observe(side):
        side.must("mb s/forms")
        fields = {"x-amz-meta-name": "Größe 文"}
        form = side.s3.generate_presigned_post("forms", "k", fields, [fields.copy()])
        httpx2.post(form["url"], data=form["fields"], files={"file": b"x"}).raise_for_status()
        return side.s3.head_object(Bucket="forms", Key="k")["Metadata"]

    on_both(sides, observe)


# What the jobs of Helm charts and compose files run. Each line must succeed on both servers.
JOB = f"""
admin service restart s
admin policy info s diagnostics
admin user add s app {SECRET}
admin policy attach s readwrite diagnostics --user=app
admin policy attach s diagnostics --user=app
admin policy detach s diagnostics --user=app
admin group add s team app
admin group enable s team
admin policy attach s consoleAdmin --group=team
admin user svcacct add s app --access-key app-key --secret-key {SECRET} --name app --description text
mb --ignore-existing --region us-east-1 s/job
mb --ignore-existing s/job
mb --ignore-existing --with-lock s/job-locked
mb --ignore-existing --with-versioning s/job-versions
mb --ignore-existing s/job/folder
stat s/job
quota set s/job --size 10GiB
version enable s/job
version suspend s/job
version info s/job
retention set --default GOVERNANCE 30d s/job-locked
retention clear --default s/job-locked
tag set s/job a=b&c=d
anonymous set download s/job/public
anonymous set upload s/job/drop
anonymous get s/job
anonymous set none s/job
encrypt set sse-s3 s/job
encrypt clear s/job
ilm rule add s/job --expire-days 7 --prefix tmp/ --tags a=b
ilm rule add s/job-versions --expire-days 1 --expire-all-object-versions
ilm rule add s/job-versions --noncurrent-expire-newer 3
ilm rule ls s/job-versions
cp policy.json s/job/public/
mirror --overwrite mc/certs s/job/certs
du s/job
share download s/job/public/policy.json
rm -r --force s/job/public
rm -r --force --versions s/job
rb --force s/job-versions
admin service unfreeze s
""".strip().splitlines()


def test_the_steps_of_provisioning_jobs_succeed(sides):
    def observe(side):
        (side.root / "policy.json").write_text("{}")
        failed = []
        for line in JOB:
            if (done := side.mc(line + " --wait" * ("restart" in line))).returncode:
                failed.append((line, done.stdout))
        return failed, {one["policy"] for one in side.must("admin policy ls s")} >= {"diagnostics"}

    assert on_both(sides, observe) == ([], True)


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        (f"event add s/refused {ARN} --event scanner", "not supported"),
        ("event add s/refused arn:storectl:sqs::Primary:webhook", "--event put,delete"),
        ("event add s/refused arn:minio:sqs::missing:webhook", "storectl target add"),
        ("admin config set s notify_amqp:1 url=amqp://host", "storectl target add"),
        ("admin config set s notify_webhook:1 endpoint=https://a client_cert=c", "target add"),
        ("admin config set s region name=eu", "s3.region"),
        ("admin service stop s", "service manager"),
        ("version enable s/refused --excluded-prefixes tmp/", "lifecycle rule"),
        ("ilm tier ls s", "storectl tier"),
        (f"admin user add s Größe {SECRET}", "ASCII"),
    ],
)
def test_unsupported_minio_features_are_refused_with_an_alternative(sides, line, advice):
    sides[1].must("mb --ignore-existing s/refused")
    done = sides[1].mc(line)
    assert done.returncode != 0
    assert advice in done.stdout
