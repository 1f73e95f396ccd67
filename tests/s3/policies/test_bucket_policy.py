"""Bucket policies for users, for anonymous callers, and for the account itself."""

import json

import pytest
from msgspec.structs import replace

from cluster.base.access_clock import PossibleTime
from s3.authorization.facts import PermissionFacts, RequestFacts
from s3.buckets.settings import BucketSettings, encode_settings
from s3.policies.conditions import PolicyError
from s3.policies.language import CONDITION_KEYS, NO_GRANTS, REQUEST_TAG, grants_of, parse_policy
from s3.policies.public import is_public
from s3.request import Credential, Identity, Need
from tests.support.s3.bucket_policies import block, policy
from tests.support.s3.client import Client, Raw, md5_header
from tests.support.s3.fake_objects import FakeObjects
from tests.support.s3.service import ACCESS, NOW, SECRET, gateway, request

ANN = {"AWS": "arn:aws:iam::123456789012:user/ann"}


def statement(effect, principal, *actions, where="/*", **more):
    return {
        "Effect": effect, "Principal": principal, "Action": [f"s3:{a}" for a in actions],
        "Resource": f"arn:aws:s3:::bkt{where}",
        **more,
    }  # fmt: skip


@pytest.fixture
async def client() -> Client:
    client = Client()
    await client("PUT", "/bkt")
    await client("PUT", "/bkt/k", body=b"x")
    return client


async def ask(client, method, target, user="ann", *, own=(), body=b"", more=()):
    """Returns the status for a user with these statements. None means an anonymous caller, and "" the account."""
    subject = gateway(client.objects, [])
    if user:
        documents = (json.dumps({"Version": "2012-10-17", "Statement": own}),) if own else ()
        identity = Identity(access_key=ACCESS, owner="root", grants=grants_of(documents), user=user)
        subject._credentials.credential = Credential(identity=identity, secret=SECRET)
    items = [(b"content-length", b"%d" % len(body)), *more]
    head = request(
        method, target, "none" if user is None else "good", more=items, payload="UNSIGNED-PAYLOAD"
    )
    return (await subject.handle(head, Raw(body))).status


async def test_a_bucket_allows_what_the_callers_own_policies_do_not(client):
    assert await ask(client, "GET", "/bkt/k") == 403
    await client(
        "PUT", "/bkt", "policy", body=policy(statement("Allow", ANN, "GetObject", "PutObject"))
    )
    assert [await ask(client, "GET", "/bkt/k", user) for user in ("ann", "bob", None)] == [
        200,
        403,
        403,
    ]
    assert await ask(client, "PUT", "/bkt/new", body=b"x") == 200
    assert await ask(client, "DELETE", "/bkt/k") == 403
    assert await ask(client, "GET", "/bkt") == 403
    source = [(b"x-amz-copy-source", b"bkt/k")]
    await client("PUT", "/other")
    own = [{"Effect": "Allow", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::other/*"}]
    assert await ask(client, "PUT", "/other/copy", own=own, more=source) == 200


async def test_a_policy_does_not_apply_to_other_buckets(client):
    """This holds even if a copy involves two buckets, and the policy of one uses NotResource."""
    await client("PUT", "/other")
    await client("PUT", "/other/secret")
    wide = statement("Allow", ANN, "*")
    wide["NotResource"] = wide.pop("Resource")
    text = policy(wide, statement("Allow", ANN, "GetObject", "PutObject"))
    await client("PUT", "/bkt", "policy", body=text)
    into = [(b"x-amz-copy-source", b"bkt/k")]
    assert await ask(client, "PUT", "/other/copy", more=into) == 403
    assert await ask(client, "GET", "/other/secret", more=into) == 403
    out_of = [(b"x-amz-copy-source", b"other/secret")]
    assert await ask(client, "PUT", "/bkt/copy", more=out_of) == 403
    assert await ask(client, "PUT", "/bkt/copy", more=into) == 200


TAGGED = {"Condition": {"StringEquals": {"s3:ExistingObjectTag/Kind": "open"}}}
SHUT = {"Condition": {"StringEquals": {"s3:ExistingObjectTag/kind": "shut"}}}


async def test_the_tags_of_an_object_decide_who_may_read_it(client):
    for kind in ("open", "shut"):
        await client("PUT", f"/bkt/{kind}", headers={"x-amz-tagging": f"Kind={kind}"})
    text = policy(
        statement("Allow", "*", "GetObject", **TAGGED),
        statement("Deny", "*", "GetObject", "PutObject*", **SHUT),
    )
    await client("PUT", "/bkt", "policy", body=text)
    everything = [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]
    for user, own, wanted in (
        (None, (), {"open": 200, "shut": 403, "k": 403, "none": 403}),
        ("", (), {"open": 200, "shut": 403, "k": 200, "none": 404}),
        ("ann", everything, {"open": 200, "shut": 403, "k": 200, "none": 404}),
        ("ann", (), {"open": 200, "shut": 403, "k": 403, "none": 403}),
    ):
        got = {key: await ask(client, "GET", f"/bkt/{key}", user, own=own) for key in wanted}
        assert got == wanted
    assert (
        await ask(client, "PUT", "/bkt/shut?tagging", "", body=b"<Tagging><TagSet/></Tagging>")
        == 403
    )
    into = [(b"x-amz-copy-source", b"bkt/shut")]
    assert await ask(client, "PUT", "/bkt/copy", "", more=into) == 403
    into = [(b"x-amz-copy-source", b"bkt/open")]
    assert await ask(client, "PUT", "/bkt/copy", "", more=into) == 200
    assert (
        await ask(client, "PUT", "/bkt/shut", "", body=b"x") == 200
    )  # which has no old tags to ask for


async def test_a_users_own_policy_may_depend_on_tags(client):
    await client("PUT", "/bkt/open", headers={"x-amz-tagging": "Kind=open"})
    own = [{"Effect": "Allow", "Action": "s3:Get*", "Resource": "*", **TAGGED}]
    assert await ask(client, "GET", "/bkt/open", own=own) == 200
    assert await ask(client, "GET", "/bkt/k", own=own) == 403


async def test_a_version_is_authorized_by_its_own_tags_when_it_replaces_another(client):
    """The version is replaced after the request was authorized, and before the operation reads it."""
    await client("PUT", "/bkt/open", headers={"x-amz-tagging": "Kind=open"})
    text = policy(statement("Allow", "*", "DeleteObjectTagging", **TAGGED))
    await client("PUT", "/bkt", "policy", body=text)

    class Replacing(FakeObjects):
        async def get(self, bucket, key, version_id=None, **_):
            found = await super().get(bucket, key, version_id)
            await client("PUT", "/bkt/open", headers={"x-amz-tagging": "Kind=shut"})
            return found

    asks = Client(Replacing(buckets=client.objects.buckets, rows=client.objects.rows))
    assert await ask(asks, "DELETE", "/bkt/open?tagging", None) == 403
    assert (await client("GET", "/bkt/open", "tagging")).text("TagSet/Tag/Value") == "shut"


async def test_a_request_reads_its_bucket_and_its_object_once(client):
    """Nothing can therefore be replaced between the decision and the response."""
    await client("PUT", "/bkt/open", headers={"x-amz-tagging": "Kind=open"})
    await client(
        "PUT", "/bkt", "policy", body=policy(statement("Allow", "*", "GetObject", **TAGGED))
    )
    reads = []

    class Counting(FakeObjects):
        async def get_bucket(self, name):
            reads.append(name)
            return await super().get_bucket(name)

        async def get(self, bucket, key, version_id=None, **_):
            reads.append(key)
            return await super().get(bucket, key, version_id)

    asks = Client(Counting(buckets=client.objects.buckets, rows=client.objects.rows))
    assert await ask(asks, "HEAD", "/bkt/open", None) == 200
    assert reads == ["bkt", b"open"]


async def test_a_policy_can_allow_anonymous_reads(client):
    everybody = policy(
        statement("Allow", "*", "GetObject"),
        statement("Allow", {"AWS": ["*"]}, "ListBucket", where=""),
        statement("Deny", "*", "*", where="/secret/*"),
    )
    await client("PUT", "/bkt", "policy", body=everybody)
    await client("PUT", "/bkt/open")
    assert await ask(client, "GET", "/bkt/k", None) == 200
    assert await ask(client, "GET", "/bkt", None) == 200
    assert await ask(client, "GET", "/bkt/missing", None) == 404
    assert await ask(client, "PUT", "/bkt/k", None) == 403
    assert await ask(client, "GET", "/bkt/secret/k", None) == 403
    assert (await client("GET", "/bkt", "policyStatus")).text("IsPublic") == "true"


async def test_a_deny_also_applies_to_the_account_which_can_still_remove_the_policy(client):
    own = [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]
    deny = policy(statement("Deny", "*", "*"), statement("Deny", "*", "*", where=""))
    assert await ask(client, "GET", "/bkt/k", own=own) == 200
    await client("PUT", "/bkt", "policy", body=deny)
    many = b"<Delete><Object><Key>k</Key></Object></Delete>"
    protected = [(k.encode(), v.encode()) for k, v in md5_header(many).items()]
    for user in ("ann", ""):
        for method, target in (
            ("GET", "/bkt/k"),
            ("PUT", "/bkt/k"),
            ("DELETE", "/bkt/k"),
            ("GET", "/bkt"),
            ("DELETE", "/bkt"),
        ):
            assert await ask(client, method, target, user, own=own) == 403, (user, method)
        assert (
            await ask(client, "POST", "/bkt?delete", user, own=own, body=many, more=protected)
            == 200
        )
    assert [key for _, key in client.objects.rows] == [b"k"]
    assert await ask(client, "GET", "/bkt?policy", own=own) == 403
    assert await ask(client, "GET", "/bkt?policy", "") == 200
    assert await ask(client, "DELETE", "/bkt?policy", "") == 204
    assert await ask(client, "GET", "/bkt/k", own=own) == 200


async def test_a_bucket_policy_can_deny_all_callers_the_bypass_of_a_retention():
    client = Client()
    await client("PUT", "/bkt", headers={"x-amz-bucket-object-lock-enabled": "true"})
    locked = {
        "x-amz-object-lock-mode": "GOVERNANCE", "x-amz-object-lock-retain-until-date": "2030-01-01T00:00:00Z",
    }  # fmt: skip
    version = (await client("PUT", "/bkt/k", headers=locked)).headers["x-amz-version-id"]
    deny = statement("Deny", "*", "BypassGovernanceRetention")
    await client("PUT", "/bkt", "policy", body=policy(deny))
    own = [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]
    bypass = [(b"x-amz-bypass-governance-retention", b"true")]
    target = f"/bkt/k?versionId={version}"
    for user in ("ann", ""):
        assert await ask(client, "DELETE", target, user, own=own, more=bypass) == 403
        retention = f"/bkt/k?retention&versionId={version}"
        body = b"<Retention/>"
        assert await ask(client, "PUT", retention, user, own=own, body=body, more=bypass) == 403
        assert await ask(client, "DELETE", "/none/k", user, own=own, more=bypass) == 404
    assert await ask(client, "DELETE", "/none/k", "ann", more=bypass) == 403
    await client("DELETE", "/bkt", "policy")
    assert await ask(client, "DELETE", target, own=own, more=bypass) == 204


async def test_the_account_can_replace_a_policy_that_cannot_be_read(client):
    settings = encode_settings(BucketSettings(policy='{"Version": "of a later storectl"}'))
    await client.objects.change_bucket(await client.objects.get_bucket("bkt"), lambda _: settings)
    assert await ask(client, "GET", "/bkt/k", "") == 403
    assert await ask(client, "DELETE", "/bkt?policy", "") == 204
    assert await ask(client, "GET", "/bkt/k", "") == 200


async def test_conditions_are_evaluated_on_the_request(client):
    only = statement(
        "Deny",
        "*",
        "PutObject",
        Condition={"StringNotEquals": {"s3:x-amz-storage-class": "STANDARD_IA"}},
    )
    prefix = statement(
        "Allow",
        ANN,
        "ListBucket",
        where="",
        Condition={"StringLike": {"s3:prefix": "home/${aws:username}/*"}},
    )
    await client("PUT", "/bkt", "policy", body=policy(only, prefix))
    assert await ask(client, "PUT", "/bkt/new", "") == 403
    assert (
        await ask(client, "PUT", "/bkt/new", "", more=[(b"x-amz-storage-class", b"STANDARD_IA")])
        == 200
    )
    assert await ask(client, "GET", "/bkt?prefix=home/ann/a") == 200
    assert await ask(client, "GET", "/bkt?prefix=home/bob/a") == 403
    assert await ask(client, "GET", "/bkt") == 403


async def test_a_policy_is_kept_as_it_was_written(client):
    assert (await client.refused("GET", "/bkt", "policy")).code == "NoSuchBucketPolicy"
    assert (await client.refused("GET", "/bkt", "policyStatus")).code == "NoSuchBucketPolicy"
    text = policy(statement("Allow", ANN, "GetObject"))
    assert (await client("PUT", "/bkt", "policy", body=text)).status == 204
    assert (await client("GET", "/bkt", "policy")).body == text
    assert (await client("GET", "/bkt", "policyStatus")).text("IsPublic") == "false"
    for wrong in (
        b"",
        b"{}",
        text.replace(b"bkt", b"other"),
        text.replace(b"Principal", b"principal"),
    ):
        assert (await client.refused("PUT", "/bkt", "policy", body=wrong)).code == "MalformedPolicy"
    assert (await client("DELETE", "/bkt", "policy")).status == 204
    assert (await client.refused("GET", "/bkt", "policy")).code == "NoSuchBucketPolicy"


async def test_a_public_access_block_keeps_a_bucket_from_being_public(client):
    error = await client.refused("GET", "/bkt", "publicAccessBlock")
    assert error.code == "NoSuchPublicAccessBlockConfiguration"
    public = policy(statement("Allow", "*", "GetObject"))
    await client("PUT", "/bkt", "policy", body=public)
    await client("PUT", "/bkt/open", headers={"x-amz-acl": "public-read"})
    await client("PUT", "/bkt", "publicAccessBlock", body=block(RestrictPublicBuckets=True))
    assert await ask(client, "GET", "/bkt/k", None) == 403
    assert await ask(client, "GET", "/bkt/k", "ann") == 200  # of the bucket's own account
    assert await ask(client, "GET", "/bkt/open", None) == 200
    await client(
        "PUT",
        "/bkt",
        "publicAccessBlock",
        body=block(RestrictPublicBuckets=True, IgnorePublicAcls=True),
    )
    assert await ask(client, "GET", "/bkt/open", None) == 403
    await client(
        "PUT", "/bkt", "publicAccessBlock", body=block(BlockPublicPolicy=True, BlockPublicAcls=True)
    )
    assert (await client("GET", "/bkt", "publicAccessBlock")).text("BlockPublicAcls") == "true"
    assert (await client.refused("PUT", "/bkt", "policy", body=public)).code == "AccessDenied"
    error = await client.refused("PUT", "/bkt/open", headers={"x-amz-acl": "public-read"})
    assert error.code == "AccessDenied"
    assert await ask(client, "GET", "/bkt/k", None) == 200
    await client("PUT", "/bkt", "publicAccessBlock", body=block(BlockPublicAcls=False))
    assert (await client("GET", "/bkt", "publicAccessBlock")).text("BlockPublicAcls") == "false"
    assert (await client("DELETE", "/bkt", "publicAccessBlock")).status == 204
    assert (await client("PUT", "/bkt", "policy", body=public)).status == 204
    for wrong in (block(BlockAll=True), block(BlockPublicAcls="yes")):
        error = await client.refused("PUT", "/bkt", "publicAccessBlock", body=wrong)
        assert error.code == "MalformedXML"


@pytest.mark.parametrize(
    ("principal", "who"),
    [
        ("*", "ann bob root nobody"),
        ({"AWS": "*"}, "ann bob root nobody"),
        (ANN, "ann"),
        ({"AWS": ["arn:aws:iam::1:user/team/ann", "arn:aws:iam::1:user/bob"]}, "ann bob"),
        ({"AWS": "arn:aws:iam::1:root"}, "root"),
        ({"AWS": "123456789012"}, "root"),
        ({"CanonicalUser": "root"}, "root"),
    ],
)
def test_principals(principal, who):
    """If the principal is the account, its users still need their own policies for an Allow, but a Deny binds them."""
    callers = {
        "ann": ("AK", "ann"), "bob": ("AK", "bob"), "root": ("AK", ""), "nobody": ("", ""),
    }  # fmt: skip

    def covered(effect, field="Principal"):
        one = statement(effect, principal, "GetObject")
        one[field] = one.pop("Principal")
        (parsed,) = parse_policy(policy(one).decode(), of_bucket="bkt")
        return [name for name, (key, user) in callers.items()
                if parsed.is_about("arn:aws:s3:::bkt/k", facts(key, user))]  # fmt: skip

    assert covered("Allow") == who.split()
    of_account = who == "root"
    assert covered("Deny") == (["ann", "bob", "root"] if of_account else who.split())
    assert covered("Deny", "NotPrincipal") == [name for name in callers if name not in who.split()]
    with pytest.raises(PolicyError, match="NotPrincipal can only be used"):
        covered("Allow", "NotPrincipal")


def facts(access_key="AK", user="ann", **headers):
    """Returns the facts of a request like those of test_gateway."""
    head = request(
        "GET", "/bkt", more=[(k.replace("_", "-").encode(), v.encode()) for k, v in headers.items()]
    )
    from s3.signatures.sigv4 import Verified

    verified = Verified(
        access_key=access_key, payload="", presigned=False, signature="", region="us-east-1",
        amz_date="20130524T000000Z", scope="x"
    )  # fmt: skip
    identity = Identity(
        access_key=access_key,
        user=user,
        user_id=user,
        owner="root",
        owner_id="root",
        grants=NO_GRANTS,
    )
    head = replace(head, remote="10.0.0.1", scheme="https", tls="1.3")
    known = RequestFacts(
        identity=identity,
        verified=verified,
        head=head,
        region="",
        received=NOW + 2,
        now=PossibleTime.exactly(NOW + 9),
    )
    return PermissionFacts(
        known,
        Need("s3:PutObject", "bkt", b"k", arguments={f"{REQUEST_TAG}team": "shop"}),
        "root",
        None,
    )


def test_every_condition_key_has_a_value():
    known = facts(referer="https://x")
    for key in CONDITION_KEYS:
        values = known.get(key)
        assert values is None or all(isinstance(value, str) for value in values)
    wanted = {
        "aws:username": "ann", "aws:principalarn": "arn:aws:iam::root:user/ann", "aws:sourceip": "10.0.0.1",
        "s3:signatureage": "2000", "aws:referer": "https://x", f"{REQUEST_TAG}team": "shop",
        "s3:requestobjecttagkeys": "team",
        "s3:signatureversion": "AWS4-HMAC-SHA256", "s3:authtype": "REST-HEADER", "aws:securetransport": "true",
    }  # fmt: skip
    assert {key: known.get(key) for key in wanted} == {k: (v,) for k, v in wanted.items()}
    assert facts("", "").get("aws:username") is None


@pytest.mark.parametrize(
    "principal",
    [
        None,
        "ann",
        {},
        {"AWS": []},
        {"AWS": "ann"},
        {"AWS": "arn:aws:iam::1:user/*"},
        {"Service": "x"},
        ["*"],
    ],
)
def test_principals_that_are_refused(principal):
    with pytest.raises(PolicyError, match="Principal"):
        parse_policy(policy(statement("Allow", principal, "GetObject")).decode(), of_bucket="bkt")


@pytest.mark.parametrize(
    ("operator", "key", "values", "public"),
    [
        ("IpAddress", "aws:SourceIp", ["10.0.0.0/8", "2001:db8::/32", "fd00::/8"], False),
        ("IpAddress", "aws:SourceIp", ["10.0.0.0/8", "8.0.0.0/7"], True),
        ("IpAddress", "aws:SourceIp", "2000::/31", True),
        ("IpAddressIfExists", "aws:SourceIp", "10.0.0.0/8", True),
        ("NotIpAddress", "aws:SourceIp", "10.0.0.0/8", True),
        ("StringLike", "aws:SourceIp", "*", True),
        ("StringLike", "aws:username", "ann", False),
        ("StringLike", "aws:username", "an?", True),
        ("StringEquals", "aws:username", "${aws:username}", True),
        ("StringEquals", "aws:PrincipalAccount", "sales", False),
        ("ForAnyValue:StringEquals", "aws:PrincipalAccount", "sales", False),
        ("ForAllValues:StringEquals", "aws:PrincipalAccount", "sales", True),
        ("ArnEquals", "aws:PrincipalArn", "arn:aws:iam::*:root", True),
        ("Null", "aws:username", "true", True),
        ("Null", "aws:username", "false", True),
        ("StringEquals", "aws:Referer", "https://shop.example/", True),
    ],
)
def test_which_policies_are_public(operator, key, values, public):
    text = policy(statement("Allow", "*", "GetObject", Condition={operator: {key: values}}))
    assert is_public(parse_policy(text.decode(), of_bucket="bkt")) is public
