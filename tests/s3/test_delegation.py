"""S3 operations on behalf of admin callers obey the same rules as on the S3 port, and never serve active content."""

import json
import random
from urllib.parse import urlencode

import attrs
import pytest
import trio

from cluster.objects.read.get import ReadyBytes
from s3.browsers.inert import safe_file_name
from s3.delegation import DelegatedS3, S3Caller, local_caller, send_body
from s3.errors import S3Error
from s3.policies.language import EVERYTHING, grants_of, limit_grants
from s3.protocol.messages import Headers, RequestHead, Response
from s3.request import Context, Identity
from s3.service import S3Service, S3ServiceSettings
from tests.support.s3.client import Raw, _read
from tests.support.s3.fake_objects import FakeObjects
from tests.support.s3.service import FixedHealth, OneKey

LOCAL = local_caller("uid=0")


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def user(*statements, owner="root", limits=(), **facts):
    grants = limit_grants(grants_of((policy(*statements),)), limits)
    identity = Identity(access_key="AK", owner=owner, user="ann", grants=grants)

    async def identify():
        return identity

    return S3Caller(identify=identify, **{"remote": "10.0.0.1", "is_secure": False} | facts)


def allow(action="s3:*", **condition):
    statement = {"Effect": "Allow", "Action": action, "Resource": "*"}
    return statement | ({"Condition": condition} if condition else {})


@pytest.fixture
def events():
    return []


@pytest.fixture
async def send(events):
    async def find_id(account, user):
        return (user or account) if account in {"root", "sales"} else None

    context = Context(
        objects=FakeObjects(),
        region="",
        now=lambda: 1.7e9,
        offload=trio.to_thread.run_sync,
        find_id=find_id,
    )
    service = S3Service(
        context,
        settings=S3ServiceSettings(base_domains=("test",)),
        credentials=OneKey(None),
        health=FixedHealth(),
        rng=random.Random(1),
        emit=events.append,
    )

    async def send(caller, method, *pairs, body=b"", headers=(), **query):
        items = [(b"host", b"console.test"), (b"content-length", b"%d" % len(body)), *headers]
        head = RequestHead(
            method=method,
            path=b"/s3",
            query=urlencode([*query.items(), *pairs]).encode(),
            headers=Headers(items),
            remote="unused",
        )
        response = await DelegatedS3(service, context).handle(head, Raw(body), caller)
        response.end(received=len(body), sent=0, is_complete=True)
        return await _read(response)

    assert (await send(LOCAL, "PUT", bucket="photos")).status == 200
    return send


@pytest.mark.parametrize("key", ["..", "a/../b", "/", "//a//", "%2F+ #?", "\x01\n", "é" * 512])
async def test_a_key_is_stored_as_it_is_given(send, key):
    await send(LOCAL, "PUT", bucket="photos", key=key, body=b"data")
    assert (await send(LOCAL, "GET", bucket="photos", key=key)).body == b"data"
    listing = await send(LOCAL, "GET", ("encoding-type", "url"), bucket="photos", prefix=key)
    assert len(listing.texts("Contents/Key")) == 1


@pytest.mark.parametrize(
    "pairs",
    [
        [("bucket", "photos"), ("key", "")],
        [("key", "photos")],
        [("bucket", ""), ("key", "photos")],
        [("bucket", "other"), ("bucket", "photos")],
    ],
)
async def test_an_ambiguous_address_deletes_nothing(send, pairs):
    assert (await send(LOCAL, "DELETE", *pairs)).status == 400
    assert (await send(LOCAL, "HEAD", bucket="photos")).status == 200


async def test_policies_see_the_address_and_the_tls_state_of_the_caller(send):
    rule = allow(IpAddress={"aws:SourceIp": "10.0.0.0/8"}, Bool={"aws:SecureTransport": "true"})
    for facts, status in [
        ({"is_secure": True}, 200),
        ({"is_secure": False}, 403),
        ({"is_secure": True, "remote": "192.0.2.1"}, 403),
    ]:
        assert (await send(user(rule, **facts), "GET", bucket="photos")).status == status


async def test_a_caller_who_is_revoked_during_an_upload_stores_nothing(send):
    identities = [Identity(access_key="AK", owner="root", grants=EVERYTHING)]

    async def identify():
        if not identities:
            raise S3Error("AccessDenied")
        return identities.pop()

    caller = attrs.evolve(LOCAL, identify=identify)
    assert (await send(caller, "PUT", bucket="photos", key="k", body=b"data")).status == 403
    assert (await send(LOCAL, "GET", bucket="photos", key="k")).status == 404


async def test_acting_as_another_account_needs_its_permission(send):
    assert (await send(LOCAL, "PUT", bucket="orders", account="sales")).status == 200
    assert (await send(LOCAL, "GET", account="sales")).texts("Buckets/Bucket/Name") == ["orders"]
    for caller, account, status in [
        (LOCAL, "*", 200),
        (LOCAL, "", 403),
        (LOCAL, "nobody", 400),
        (user(allow()), "*", 403),
        (user(allow()), "sales", 403),
        (user(allow(), owner="sales"), "sales", 200),
    ]:
        assert (await send(caller, "GET", bucket="orders", account=account)).status == status


@pytest.mark.parametrize(
    "caller",
    [
        user(allow(), limits=[policy(allow("s3:ListBucket"))], may_act_as_account=True),
        user(allow(["s3:Delete*"]) | {"Effect": "Deny"}, may_act_as_account=True),
    ],
    ids=["narrowed", "denied"],
)
async def test_acting_as_another_account_lifts_no_restriction(send, caller):
    assert (await send(LOCAL, "PUT", bucket="orders", account="sales")).status == 200
    assert (await send(caller, "GET", bucket="orders", account="*")).status == 200
    assert (
        await send(caller, "DELETE", ("policy", ""), bucket="orders", account="*")
    ).status == 403
    assert (await send(caller, "DELETE", bucket="orders", account="*")).status == 403


def deny(action="s3:ListBucket", **condition):
    return allow(action, **condition) | {"Effect": "Deny"}


async def set_policy_of_orders(send, *statements):
    await send(LOCAL, "PUT", bucket="orders", account="sales")
    on_orders = [
        {"Principal": "*"} | one | {"Resource": "arn:aws:s3:::orders"} for one in statements
    ]
    body = policy(*on_orders).encode()
    answer = await send(LOCAL, "PUT", ("policy", ""), body=body, bucket="orders", account="sales")
    assert answer.status == 204


ABOUT_THE_CALLER = [
    {"StringEquals": {"aws:username": "ann"}},
    {"StringLike": {"aws:userid": "ann*"}},
    {"StringEquals": {"aws:PrincipalType": "User"}},
    {"ArnLike": {"aws:PrincipalArn": "arn:aws:iam::root:user/*"}},
    {"StringNotEquals": {"aws:ResourceAccount": "${aws:PrincipalAccount}"}},
]


@pytest.mark.parametrize("condition", ABOUT_THE_CALLER, ids=str)
@pytest.mark.parametrize("where", ["user", "key", "bucket"])
async def test_a_deny_sees_the_caller_who_acts_as_another_account(send, condition, where):
    denial = deny(**condition)
    await set_policy_of_orders(send, denial if where == "bucket" else deny("s3:PutBucketCORS"))
    own = [denial] if where == "user" else []
    limits = [policy(allow(), denial)] if where == "key" else []
    caller = user(allow(), *own, limits=limits, may_act_as_account=True)
    assert (await send(caller, "GET", bucket="orders", account="sales")).status == 403
    answer = await send(caller, "GET", ("versioning", ""), bucket="orders", account="sales")
    assert answer.status == 200


async def test_the_policy_of_a_key_must_allow_the_caller_who_acts_as_another_account(send):
    await send(LOCAL, "PUT", bucket="orders", account="sales")
    at_home = policy(allow(StringEquals={"aws:ResourceAccount": "${aws:PrincipalAccount}"}))
    caller = user(allow(), limits=[at_home], may_act_as_account=True)
    assert (await send(caller, "GET", bucket="orders", account="sales")).status == 403


@pytest.mark.parametrize("named", ["arn:aws:iam::root:user/ann", "arn:aws:iam::root:root", "*"])
async def test_only_the_root_can_remove_a_bucket_policy_that_denies_it(send, named):
    await set_policy_of_orders(send, deny("s3:*") | {"Principal": {"AWS": named}})
    caller, orders = user(allow(), may_act_as_account=True), {"bucket": "orders", "account": "*"}
    assert (await send(caller, "GET", **orders)).status == 403
    assert (await send(caller, "DELETE", ("policy", ""), **orders)).status == 403
    assert (await send(LOCAL, "DELETE", ("policy", ""), **orders)).status == 204


async def test_the_event_names_the_user_who_acts_as_another_account(send, events):
    await send(user(allow(), may_act_as_account=True), "PUT", bucket="orders", account="sales")
    assert (events[-1].status, events[-1].account, events[-1].user) == (200, "sales", "ann")


@pytest.mark.parametrize("account", ["*", "root"])
async def test_callers_keep_their_own_policies_in_their_own_account(send, account):
    caller = user(allow("s3:GetObject"), may_act_as_account=True)
    assert (await send(caller, "DELETE", bucket="photos", account=account)).status == 403


async def test_an_object_is_never_active_content(send):
    chosen = [
        (b"content-type", b"text/html"),
        (b"content-disposition", b"inline"),
        (b"content-encoding", b"gzip"),
        (b"cache-control", b"public"),
    ]
    where = {"bucket": "photos", "key": 'a/"\u202egnp.html'}
    await send(LOCAL, "PUT", body=b"<script>", headers=chosen, **where)
    headers = (await send(LOCAL, "GET", ("response-content-type", "text/xml"), **where)).headers
    assert headers["content-type"] == "application/octet-stream"
    assert headers["content-disposition"] == "attachment; filename*=UTF-8''__gnp.html"
    assert headers["content-security-policy"].startswith("sandbox;")
    assert (headers["x-content-type-options"], headers["cache-control"]) == ("nosniff", "no-store")
    assert "content-encoding" not in headers
    assert (await send(LOCAL, "HEAD", **where)).headers["x-stored-content-type"] == "text/html"
    shown = await send(LOCAL, "GET", preview="image/png", **where)
    assert shown.headers["content-type"] == "image/png"
    for kind in ("text/html", "image/svg+xml", "application/pdf"):
        assert (await send(LOCAL, "GET", preview=kind, **where)).status == 400


@pytest.mark.parametrize(
    ("name", "safe"),
    [
        ("report.pdf", "report.pdf"),
        ("", "_"),
        ("..", ".._"),
        ("c:\\a", "c__a"),
        ("NUL.txt", "_NUL.txt"),
        ("a\r\n", "a__"),
        ("é" * 500 + ".jpg", "é" * 118 + ".jpg"),
    ],
)
def test_file_names_are_made_safe(name, safe):
    assert safe_file_name(name) == safe


async def test_a_body_is_copied_in_bounded_pieces():
    data = random.Random(1).randbytes(600_000)
    pieces = []

    async def keep(piece):
        pieces.append(piece)

    await send_body(Response(status=200, body=ReadyBytes(data)), keep)
    assert (b"".join(pieces), max(map(len, pieces))) == (data, 256 * 1024)
