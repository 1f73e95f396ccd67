"""No request reaches storage without a valid signature, and every response has the common headers."""

import hashlib
import json
import urllib.parse

import pytest
import trio
from msgspec.structs import replace

from cluster.base.errors import (
    NotFoundError,
    QuorumError,
    QuotaExceededError,
    StaleBucketError,
    StorageFullError,
    SupersededError,
)
from cluster.base.listening import bound_port, open_listeners
from s3.answered import Answered
from s3.http.server import HttpServer
from s3.operations import BUCKET, OBJECT, S3_OPERATIONS, S3Operation
from s3.policies.language import Grants, grants_of
from s3.protocol.messages import Headers, RequestHead, Response
from s3.service import Failure
from s3.signatures.sigv2 import SIGNED_PARAMETERS, sign
from s3.signatures.sigv4 import EMPTY_SHA256
from tests.support.s3.fake_objects import FakeObjects
from tests.support.s3.service import (
    ACCESS,
    NOW,
    SECRET,
    Empty,
    Untouchable,
    all_run,
    gateway,
    request,
    served,
)

TARGETS = [
    ("GET", "/"), ("PUT", "/bucket"), ("GET", "/bucket"), ("HEAD", "/bucket"),
    ("DELETE", "/bucket"), ("GET", "/bucket?list-type=2"),
    ("GET", "/bucket?location"), ("GET", "/bucket?versions"), ("GET", "/bucket?versioning"), ("GET", "/bucket?uploads"),
    ("POST", "/bucket?delete"), ("GET", "/bucket?policy"), ("GET", "/bucket?cors"),
    ("PUT", "/bucket?acl"), ("PUT", "/bucket/key"),
    ("GET", "/bucket/key"), ("HEAD", "/bucket/key"), ("DELETE", "/bucket/key"), ("GET", "/bucket/key?attributes"),
    ("GET", "/bucket/key?tagging"), ("POST", "/bucket/key?uploads"), ("PUT", "/bucket/key?uploadId=x&partNumber=1"),
    ("POST", "/bucket/key?uploadId=x"), ("DELETE", "/bucket/key?uploadId=x"), ("GET", "/bucket/key?uploadId=x"),
]  # fmt: skip


@pytest.mark.parametrize(("method", "target"), TARGETS)
async def test_without_a_signature_only_acls_are_read(method, target):
    objects = FakeObjects()
    await objects.create_bucket("bucket", "root", b"")
    answer = await gateway(objects, []).handle(request(method, target, "none"), Empty())
    assert answer.status == 403
    assert (list(objects.buckets), objects.rows) == (["bucket"], {})


@pytest.mark.parametrize("kind", ["unknown key", "wrong secret", "header and query"])
@pytest.mark.parametrize(("method", "target"), TARGETS)
async def test_storage_is_not_reached_without_a_valid_signature(method, target, kind):
    events = []
    answer = await served(gateway(Untouchable(), events), request(method, target, kind))
    assert answer.status in {400, 403}
    assert not [event for event in events if isinstance(event, Failure)]
    assert SECRET not in repr(events)


def request_v2(method, path, bucket="", secret=SECRET, **more):
    """A request with a URL of Signature Version 2; `bucket` is named by the host."""
    expires = int(NOW) + 60
    lines = [
        method,
        "",
        "",
        str(expires),
        *(f"{name.replace('_', '-')}:{value}" for name, value in more.items()),
    ]
    to_sign = "\n".join([*lines, (f"/{bucket}" if bucket else "") + path])
    query = {
        "AWSAccessKeyId": ACCESS,
        "Expires": expires,
        "Signature": sign(secret, to_sign).decode(),
    }
    query |= {name.replace("_", "-"): value for name, value in more.items()}
    return RequestHead(
        method=method, path=path.encode(), query=urllib.parse.urlencode(query).encode(), remote="peer",
        headers=Headers([(b"host", f"{bucket}.s3.test".encode() if bucket else b"h")]),
    )  # fmt: skip


@pytest.mark.parametrize(
    ("method", "path"), [("GET", "/bucket/key"), ("PUT", "/bucket/key"), ("DELETE", "/bucket/")]
)
async def test_version_2_gets_the_same_checks(method, path):
    closed = gateway(Untouchable(), [], signature_v2=False)
    assert b"turned off" in (await closed.handle(request_v2(method, path), Empty())).body
    wrong = await gateway(Untouchable(), []).handle(request_v2(method, path, secret="x"), Empty())
    assert b"<Code>SignatureDoesNotMatch<" in wrong.body
    nothing = Grants(())
    denied = await gateway(FakeObjects(), [], grants=nothing).handle(
        request_v2(method, path), Empty()
    )
    assert (denied.status, b"<Code>AccessDenied<" in denied.body) == (403, True)


async def test_what_version_2_does_not_sign_can_change_nothing():
    """The holder of a URL can add any other parameter to it."""
    for one in S3_OPERATIONS:
        if one.method != "GET" and one.query and one.query not in SIGNED_PARAMETERS:
            head = request_v2(one.method, "/bucket" if one.target is BUCKET else "/bucket/key")
            head = replace(head, query=head.query + f"&{one.query}".encode())
            answer = await gateway(Untouchable(), []).handle(head, Empty())
            assert (answer.status, b"Version 4" in answer.body) == (403, True), one.name


@pytest.mark.parametrize(
    ("path", "more"),
    [
        ("/", ""),
        ("/bucket/", ""),
        ("/bucket/", "&list-type=2"),
        ("/bucket/?versions", ""),
        ("/bucket/?uploads", ""),
    ],
)
async def test_a_version_2_url_lists_nothing_because_its_prefix_is_not_signed(path, more):
    head = request_v2("GET", path)
    resource, _, subresource = path.partition("?")
    query = head.query + f"&{subresource}{more}".encode()
    head = replace(head, path=resource.encode(), query=query)
    answer = await gateway(FakeObjects(), []).handle(head, Empty())
    assert (answer.status, b"Version 4" in answer.body) == (403, True)


@pytest.mark.parametrize(
    ("name", "method", "target", "path"),
    [
        ("RestoreObject", "POST", OBJECT, "/bucket/key?restore"),  # otherwise 501
        ("GetBucketWebsite", "GET", BUCKET, "/bucket?website"),  # otherwise built in
        ("PutBucketColor", "PUT", BUCKET, "/bucket?color"),  # unknown to S3
    ],
)
async def test_an_added_operation_is_routed_and_authorized(name, method, target, path):
    async def run(context, asked):
        return Response(status=202)

    added = S3Operation(name, method, target, query=path.split("?")[1], action="s3:Added", run=run)
    for action, status in (("s3:Added", 202), ("s3:Other", 403)):
        allow = {"Effect": "Allow", "Action": action, "Resource": "*"}
        subject = gateway(
            FakeObjects(), [], [added], grants_of((json.dumps({"Statement": allow}),))
        )
        assert (await subject.handle(request(method, path), Empty())).status == status


async def test_version_2_names_a_bucket_and_an_operation_as_headers_do():
    reached = []

    async def operation(context, asked):
        reached.append((asked.route.operation, asked.bucket, asked.key, asked.region(context)))
        return Response(status=200)

    subject = gateway(FakeObjects(), [], all_run(operation))
    for head in (
        request_v2("GET", "/k%C3%A9y", bucket="bucket"),
        request_v2("PUT", "/bucket/key", x_amz_copy_source="other/key"),
    ):
        answer = await subject.handle(head, Empty())
        assert answer.status == 200, answer.body
    assert reached == [
        ("GetObject", "bucket", "kéy".encode(), "us-east-1"),
        ("CopyObject", "bucket", b"key", "us-east-1"),
    ]


async def test_a_copy_by_url_does_not_reveal_which_keys_exist():
    async def operation(context, asked):
        raise NotFoundError("key")

    allow = {"Effect": "Allow", "Action": ["s3:GetObject", "s3:PutObject"], "Resource": "*"}
    grants = grants_of((json.dumps({"Version": "2012-10-17", "Statement": allow}),))
    subject = gateway(FakeObjects(), [], all_run(operation), grants)
    head = request_v2("PUT", "/bucket/key", x_amz_copy_source="other/key")
    answer = await subject.handle(head, Empty())
    assert (answer.status, b"<Code>AccessDenied<" in answer.body) == (403, True)


@pytest.mark.parametrize(("method", "target"), TARGETS)
async def test_a_valid_signature_is_accepted(method, target):
    reached = []

    async def operation(context, asked):
        reached.append(asked.route.operation)
        return Response(status=200)

    answer = await gateway(FakeObjects(), [], all_run(operation)).handle(
        request(method, target), Empty()
    )
    assert answer.status == 200
    assert len(reached) == 1


async def one(error, method="GET"):
    async def operation(context, asked):
        raise error

    events = []
    service = gateway(FakeObjects(), events, all_run(operation))
    return await served(service, request(method, "/bucket/key")), events


@pytest.mark.parametrize(
    ("error", "status", "code"),
    [
        (QuorumError(4, 3), 503, b"ServiceUnavailable"),
        (StorageFullError("full"), 507, b"StorageFull"),
        (QuotaExceededError("bucket b may hold 1 objects"), 403, b"QuotaExceeded"),
        (ZeroDivisionError("bug"), 500, b"InternalError"),
    ],
)
async def test_errors_become_s3_errors_with_an_id(error, status, code):
    answer, events = await one(error)
    headers = dict(answer.headers)
    assert answer.status == status
    assert b"<Code>" + code + b"</Code>" in answer.body
    assert headers[b"x-amz-request-id"] in answer.body
    assert (b"Retry-After" in headers) == (status == 503)
    assert any(isinstance(event, Failure) for event in events) == (status == 500)
    assert next(event for event in events if isinstance(event, Answered)).status == status


async def test_a_head_error_has_no_body():
    answer, _ = await one(QuorumError(4, 3), "HEAD")
    assert (answer.status, answer.body) == (503, b"")


async def test_a_head_that_is_refused_is_answered_with_an_id_and_logged():
    events = []
    server = HttpServer(gateway(Untouchable(), events), emit=events.append)
    listeners = await open_listeners("127.0.0.1", 0)
    async with trio.open_nursery() as nursery:
        await nursery.start(server.serve, listeners)
        stream = await trio.open_tcp_stream("127.0.0.1", bound_port(listeners))
        await stream.send_all(b"GET /bucket/<key> HTTP/1.1\r\nHost: h\r\nbad header\r\n\r\n")
        async with stream:
            with trio.fail_after(60):
                head, _, body = b"".join([part async for part in stream]).partition(b"\r\n\r\n")
        nursery.cancel_scope.cancel()
    lines = head.split(b"\r\n")
    assert lines[0] == b"HTTP/1.1 400 Bad Request"
    headers = dict(line.split(b": ", 1) for line in lines[1:])
    assert {b"x-amz-id-2", b"Date", b"Server"} <= set(headers)
    assert b"<RequestId>" + headers[b"x-amz-request-id"] + b"</RequestId>" in body
    assert headers[b"Connection"] == b"close"
    assert int(headers[b"Content-Length"]) == len(body)
    (event,) = events
    assert (event.status, event.code, event.remote) == (400, "InvalidRequest", "127.0.0.1")
    assert event.request_id.encode() == headers[b"x-amz-request-id"]


async def test_the_health_path_needs_no_signature_and_is_not_a_bucket():
    for target, status in (("/-/live", 200), ("/-/ready", 200), ("/-/other", 404)):
        assert (
            await gateway(Untouchable(), []).handle(request("GET", target, "none"), Empty())
        ).status == status
    # Where the host names a bucket, the same path is a key.
    answer = await gateway(FakeObjects(), []).handle(
        request("GET", "/-/live", "none", host="bucket.s3.test"), Empty()
    )
    assert b"<Code>NoSuchBucket<" in answer.body
    assert hashlib.sha256(b"").hexdigest() == EMPTY_SHA256


class Upload(Empty):
    """A body that records whether it was read."""

    length = 5

    def __init__(self):
        self.asked = False

    async def readinto(self, buffer):
        first, self.asked = not self.asked, True
        buffer[:5] = b"hello"
        return 5 if first else 0


@pytest.mark.parametrize(
    ("header", "value", "status"),
    [
        (b"if-none-match", b"*", 412),
        (b"if-match", b'"another"', 412),
        (b"if-match", b'"5d41402abc4b2a76b9719d911017c592"', 200),
        (b"if-match", b"*", 200),
    ],
)
async def test_an_upload_that_must_fail_is_refused_before_its_body_is_read(header, value, status):
    objects = FakeObjects()
    subject = gateway(objects, [])
    await subject.handle(request("PUT", "/bucket"), Empty())
    length = (b"content-length", b"5")
    for condition, wanted in (((), 200), (((header, value),), status)):
        body = Upload()
        head = request("PUT", "/bucket/key", more=[length, *condition], payload="UNSIGNED-PAYLOAD")
        answer = await subject.handle(head, body)
        assert answer.status == wanted, answer.body
        assert body.asked == (wanted == 200)
    if status == 412:
        assert b"<Condition>%s</Condition>" % header.title() in answer.body


@pytest.mark.parametrize(
    ("error", "facts"),
    [
        (NotFoundError("part", "7"), (b"<Code>InvalidPart<", b"<PartNumber>7<", b"<UploadId>up<")),
        (NotFoundError("upload"), (b"<Code>NoSuchUpload<", b"<UploadId>up<")),
        (NotFoundError("key"), (b"<Code>NoSuchKey<", b"<Key>key<")),
        (NotFoundError("bucket"), (b"<Code>NoSuchBucket<", b"<BucketName>bucket<")),
        (StaleBucketError(), (b"<Code>ServiceUnavailable<",)),  # the bucket may still exist
    ],
)
async def test_errors_name_their_resource(error, facts):
    async def operation(context, asked):
        raise error

    subject = gateway(FakeObjects(), [], all_run(operation))
    answer = await subject.handle(request("POST", "/bucket/key?uploadId=up"), Empty())
    assert all(fact in answer.body for fact in facts), answer.body


@pytest.mark.parametrize(("times", "status"), [(0, 200), (2, 200), (3, 503)])
async def test_an_object_that_is_replaced_between_lookup_and_read_is_looked_up_again(times, status):
    class Changing(FakeObjects):
        left = times

        async def get(self, bucket, key, version_id=None, **_):
            found = await super().get(bucket, key, version_id)
            if self.left:
                self.left -= 1
                return Superseded(found.version)
            return found

    class Superseded:
        def __init__(self, version):
            self.version = version

        async def open(self, start, stop):
            raise SupersededError("its data was collected")

    subject = gateway(Changing(), [])
    await subject.handle(request("PUT", "/bucket"), Empty())
    length = (b"content-length", b"5")
    put = request("PUT", "/bucket/key", more=[length], payload="UNSIGNED-PAYLOAD")
    await subject.handle(put, Upload())
    answer = await subject.handle(request("GET", "/bucket/key"), Empty())
    assert answer.status == status
    assert (answer.body == b"hello") == (status == 200)
