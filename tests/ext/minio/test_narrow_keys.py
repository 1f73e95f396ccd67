"""What the dialect waives for a key with few actions, and for curl. tests/interop compares both with a real MinIO."""

import hashlib
import hmac
import json

import attrs
import pytest
from msgspec.structs import replace

from ext.minio.extension import MinioSettings, setup_minio
from s3.policies.language import ARN, EVERYTHING, grants_of, limit_grants
from s3.protocol.messages import Headers, RequestHead
from s3.signatures import sigv4
from s3.signatures.canonical import canonical_request
from tests.support.s3.client import Client
from tests.support.s3.sample_requests import ACCESS, DATE, SECRET, Raw, Sample, Store

PUBLIC = {"x-amz-acl": "public-read"}
TAGGED = {"x-amz-tagging": "open=yes"}
COPY = {"x-amz-copy-source": "app/tagged"}
HASH = b"x-amz-content-sha256"


def rule(effect, *actions, **more):
    actions = [f"s3:{action}" for action in actions]
    return {"Effect": effect, "Action": actions, "Resource": f"{ARN}app/*", **more}


def text_of(*rules):
    return json.dumps({"Version": "2012-10-17", "Statement": rules})


USUAL = rule("Allow", "GetObject", "PutObject", "DeleteObject")


async def new_store(*rules, lenient=True):
    """The bucket `app` was made without the extension, so its ACLs are in force."""
    store = Store(grants_of((text_of(USUAL, *rules),)), setup_minio(MinioSettings(lenient=lenient)))
    await Client(store.objects)("PUT", "/app")
    await Client(store.objects)("PUT", "/app/tagged", headers=TAGGED)
    return store


async def set_policy(store, statement):
    body = text_of(statement | {"Principal": "*"}).encode()
    await Client(store.objects)("PUT", "/app", "policy", body=body)


async def add_rule(store, statement, place):
    if place == "user":
        store.grant(grants_of((text_of(USUAL, statement),)))
    elif place == "bucket":
        await set_policy(store, statement)
    else:  # The key's policy comes first, and neither allows nor denies the action.
        store.grant(limit_grants(EVERYTHING, [text_of(USUAL), text_of(USUAL, statement)]))


async def upload(store, headers, **options):
    return (await store.send(Sample("PUT", "/app/new", headers=headers), **options)).status


async def is_public(store):
    return (await store.send(Sample("GET", "/app/new"), is_signed=False)).status == 200


@pytest.mark.parametrize(
    ("rules", "publishes"), [((), False), ((rule("Allow", "PutObjectAcl"),), True)]
)
@pytest.mark.parametrize(
    "headers", [PUBLIC, PUBLIC | COPY | {"x-amz-tagging-directive": "REPLACE"}]
)
async def test_an_acl_is_stored_only_for_a_caller_who_may_set_it(headers, rules, publishes):
    store = await new_store(*rules)
    assert await upload(store, headers) == 200
    assert await is_public(store) == publishes


@pytest.mark.parametrize(
    ("headers", "actions"),
    [
        (TAGGED, ["PutObjectTagging"]),
        (COPY, ["PutObjectTagging", "GetObjectTagging"]),
        ({"x-amz-object-lock-legal-hold": "OFF"}, ["PutObjectLegalHold"]),
    ],
)
async def test_what_is_stored_needs_its_permission(headers, actions):
    """Tags can grant access through anybody's policy, also through one that is written later."""
    for withheld in actions:
        others = [rule("Allow", action) for action in actions if action != withheld]
        assert await upload(await new_store(*others), headers) == 403
    assert await upload(await new_store(rule("Allow", *actions)), headers) == 200


@pytest.mark.parametrize("place", ["user", "bucket", "session"])
@pytest.mark.parametrize(
    "denial",
    [
        rule("Deny", "PutObjectAcl"),
        rule("Deny", "PutObject", Condition={"StringEquals": {"s3:x-amz-acl": "public-read"}}),
    ],
)
async def test_a_deny_binds_wherever_it_is(denial, place):
    store = await new_store()
    assert await upload(store, PUBLIC) == 200
    await add_rule(store, denial, place)
    assert await upload(store, PUBLIC) == 403


async def test_nothing_is_waived_for_strangers_other_accounts_our_clients_or_without_the_dialect():
    assert await upload(await new_store(lenient=False), PUBLIC) == 403
    store = await new_store()
    assert await upload(store, PUBLIC | {"user-agent": "storectl"}) == 403
    await set_policy(store, rule("Allow", "PutObject"))
    foreign = replace(store.keys.credential.identity, owner="other", owner_id="other")
    store.keys.credential = attrs.evolve(store.keys.credential, identity=foreign)
    for is_signed in (True, False):
        assert await upload(store, {}, is_signed=is_signed) == 200
        assert await upload(store, PUBLIC, is_signed=is_signed) == 403


async def put_without_hash(store, body, *, signed_body=b"", signs_header=False):
    """Sends `body` without x-amz-content-sha256, in a request that was signed for `signed_body`."""
    payload = hashlib.sha256(signed_body).hexdigest()
    items = [(b"host", b"h"), (b"x-amz-date", DATE.encode())]
    signed_items = [*items, (HASH, payload.encode())] if signs_header else items
    head = RequestHead(
        method="PUT", path=b"/app/new", query=b"", headers=Headers(signed_items), remote="10.0.0.1"
    )
    scope = sigv4.Scope(access_key=ACCESS, date=DATE[:8], region="us-east-1", service="s3")
    names = tuple(sorted(name.decode() for name, _ in signed_items))
    signed = sigv4.Signed(
        scope=scope, amz_date=DATE, signed_headers=names, signature="", payload=payload, presigned=False
    )  # fmt: skip
    digest = hashlib.sha256(canonical_request(head, signed).encode()).hexdigest()
    to_sign = f"{sigv4.ALGORITHM}\n{DATE}\n{scope.text}\n{digest}"
    key = sigv4.signing_key(SECRET, scope.date, scope.region)
    authorization = (
        f"{sigv4.ALGORITHM} Credential={ACCESS}/{scope.text}, SignedHeaders={';'.join(names)}, "
        f"Signature={hmac.digest(key, to_sign.encode(), 'sha256').hex()}"
    )
    items += [(b"authorization", authorization.encode()), (b"content-length", b"%d" % len(body))]
    response = await store.gateway.handle(replace(head, headers=Headers(items)), Raw(body))
    return response.status


async def test_a_body_without_a_hash_is_stored_and_counts_as_unsigned():
    assert await put_without_hash(await new_store(), b"file") == 200
    assert await put_without_hash(await new_store(lenient=False), b"file") == 400
    is_unsigned = {"StringEquals": {"s3:x-amz-content-sha256": "UNSIGNED-PAYLOAD"}}
    store = await new_store(rule("Deny", "PutObject", Condition=is_unsigned))
    assert [await put_without_hash(store, body) for body in (b"", b"file")] == [200, 403]


@pytest.mark.parametrize(
    ("signed_body", "signs_header"), [(b"", True), (b"true", True), (b"true", False)]
)
async def test_removing_the_hash_does_not_free_a_signed_body(signed_body, signs_header):
    store = await new_store()
    status = await put_without_hash(
        store, b"evil", signed_body=signed_body, signs_header=signs_header
    )
    assert status == 403
