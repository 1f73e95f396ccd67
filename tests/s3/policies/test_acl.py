"""The ACLs of buckets and objects can grant public access, but never override a Deny."""

import json
import time

import pytest

from s3.errors import S3Error
from s3.policies.acl import CANNED, acl_of_headers, acl_xml, allows, bind, parse_acl
from s3.policies.language import grants_of
from s3.protocol.messages import Headers
from tests.support.s3.client import Client, Raw
from tests.support.s3.forms import encode, post
from tests.support.s3.service import gateway, request
from tests.support.s3.versioning import configuration

ALL = "http://acs.amazonaws.com/groups/global/AllUsers"
ENFORCED = b"<OwnershipControls><Rule><ObjectOwnership>BucketOwnerEnforced</ObjectOwnership></Rule></OwnershipControls>"


@pytest.fixture
async def client() -> Client:
    client = Client()
    await client("PUT", "/bkt")
    await client("PUT", "/bkt/public", body=b"x", headers={"x-amz-acl": "public-read"})
    await client("PUT", "/bkt/private", body=b"x")
    return client


async def status(client, method, target, kind="none", *, statements=(), body=b"", more=()):
    """Returns the status for an anonymous or signed request, by default without policies."""
    documents = (json.dumps({"Version": "2012-10-17", "Statement": statements}),)
    grants = grants_of(documents if statements else ())
    head = request(method, target, kind, more=[(b"content-length", b"%d" % len(body)), *more])
    answer = await gateway(client.objects, [], grants=grants).handle(head, Raw(body))
    return answer.status


async def test_anonymous_callers_can_read_a_public_object_but_not_a_private_one(client):
    for kind in ("none", "good"):
        for method in ("GET", "HEAD"):
            assert await status(client, method, "/bkt/public", kind) == 200
            assert await status(client, method, "/bkt/private", kind) == 403
            assert await status(client, method, "/bkt/missing", kind) == 403
        for method, target in (
            ("GET", "/bkt"), ("GET", "/"), ("PUT", "/bkt/public"), ("DELETE", "/bkt/public"),
            ("GET", "/bkt/public?tagging"),
            ("GET", "/bkt/public?acl"), ("GET", "/bkt?torrent"), ("PUT", "/new"),
        ):  # fmt: skip
            assert await status(client, method, target, kind) in {403, 501}, target
    assert await status(client, "GET", "/bkt/public?response-content-type=text/html") == 400
    deny = [{"Effect": "Deny", "Action": "s3:GetObject", "Resource": "*"}]
    assert await status(client, "GET", "/bkt/public", "good", statements=deny) == 403
    await client("PUT", "/bkt/public", body=b"replaced")
    assert await status(client, "GET", "/bkt/public") == 403


async def test_a_public_bucket_is_listed_and_written_as_its_acl_says(client):
    await client("PUT", "/bkt", "acl", headers={"x-amz-acl": "public-read"})
    assert await status(client, "GET", "/bkt") == 200
    assert await status(client, "GET", "/bkt/missing") == 404
    assert await status(client, "GET", "/nosuch/public") == 404
    assert await status(client, "GET", "/bkt/private") == 403
    assert await status(client, "PUT", "/bkt/new", body=b"x") == 403
    await client("PUT", "/bkt", "acl", headers={"x-amz-acl": "public-read-write"})
    public = [(b"x-amz-acl", b"public-read")]
    assert await status(client, "PUT", "/bkt/new", body=b"x", more=public) == 200
    assert await status(client, "GET", "/bkt/new") == 200
    assert await status(client, "PUT", "/bkt/private?acl", more=public) == 403
    assert (await post(client, encode({"key": "form"})))[0] == 204
    assert await status(client, "DELETE", "/bkt/new") == 204
    assert await status(client, "DELETE", "/bkt") == 403
    await client("PUT", "/bkt", "acl", headers={"x-amz-acl": "authenticated-read"})
    assert await status(client, "GET", "/bkt") == 403
    assert await status(client, "GET", "/bkt", "good") == 200


async def test_acls_are_shown_and_replaced(client):
    shown = await client("GET", "/bkt/public", "acl")
    assert shown.texts("AccessControlList/Grant/Permission") == ["READ", "FULL_CONTROL"]
    assert shown.texts("AccessControlList/Grant/Grantee/URI") == [ALL]
    await client("PUT", "/bkt/private", "acl", body=shown.body)
    assert await status(client, "GET", "/bkt/private") == 200
    await client("PUT", "/bkt/private", "acl", headers={"x-amz-acl": "private"})
    assert await status(client, "GET", "/bkt/private") == 403
    await client("PUT", "/bkt/copy", headers={"x-amz-copy-source": "bkt/public"})
    assert await status(client, "GET", "/bkt/copy") == 403
    grant = {"x-amz-grant-read": f'uri="{ALL}", id="root"'}
    await client("PUT", "/bkt/copy", headers={"x-amz-copy-source": "bkt/public", **grant})
    assert await status(client, "GET", "/bkt/copy") == 200


async def test_each_version_has_its_own_acl(client):
    await client("PUT", "/bkt", "versioning", body=configuration("Enabled"))
    old = (await client("PUT", "/bkt/k", headers={"x-amz-acl": "public-read"})).headers
    await client("PUT", "/bkt/k")
    assert await status(client, "GET", "/bkt/k") == 403
    assert await status(client, "GET", f"/bkt/k?versionId={old['x-amz-version-id']}") == 200


async def test_a_bucket_may_turn_acls_off(client):
    error = await client.refused("GET", "/bkt", "ownershipControls")
    assert error.code == "OwnershipControlsNotFoundError"
    await client("PUT", "/bkt", "acl", headers={"x-amz-acl": "public-read"})
    error = await client.refused("PUT", "/bkt", "ownershipControls", body=ENFORCED)
    assert error.code == "InvalidBucketAclWithObjectOwnership"
    await client("PUT", "/bkt", "acl", headers={"x-amz-acl": "private"})
    await client("PUT", "/bkt", "ownershipControls", body=ENFORCED)
    shown = await client("GET", "/bkt", "ownershipControls")
    assert shown.text("Rule/ObjectOwnership") == "BucketOwnerEnforced"
    assert await status(client, "GET", "/bkt/public") == 403
    public = {"x-amz-acl": "public-read"}
    copy = public | {"x-amz-copy-source": "bkt/public"}
    for method, path, query, headers in (
        ("PUT", "/bkt/k", "", public), ("PUT", "/bkt/k", "", copy), ("POST", "/bkt/k", "uploads", public),
        ("PUT", "/bkt", "acl", public), ("PUT", "/bkt/private", "acl", public),
    ):  # fmt: skip
        error = await client.refused(method, path, query, headers=headers)
        assert error.code == "AccessControlListNotSupported"
    await client("PUT", "/bkt/k", headers={"x-amz-acl": "bucket-owner-full-control"})
    assert (await client("DELETE", "/bkt", "ownershipControls")).status == 204
    assert await status(client, "GET", "/bkt/public") == 200


@pytest.mark.parametrize("name", CANNED)
def test_an_acl_round_trips(name):
    acl = acl_of_headers(Headers([(b"x-amz-acl", name.encode())]))
    acl = bind(acl, {}, "root", "sales")
    body = f"<AccessControlPolicy>{acl_xml(acl, 'root', {})}</AccessControlPolicy>".encode()
    assert parse_acl(body) == (acl, "root")
    is_public = name.startswith("public-read")
    assert allows(acl, "READ", is_signed=False) == is_public
    assert allows(acl, "READ", is_signed=True, account_id="hr") == (
        is_public or name == "authenticated-read"
    )


def grant(who, permission="READ"):
    return f"<Grant><Grantee>{who}</Grantee><Permission>{permission}</Permission></Grant>"


@pytest.mark.parametrize(
    ("grants", "code"),
    [
        (grant("<ID>some body</ID>"), "InvalidArgument"),
        (grant("<EmailAddress>a@b.c</EmailAddress>"), "UnresolvableGrantByEmailAddress"),
        (grant("<URI>http://acs.amazonaws.com/groups/global/Friends</URI>"), "InvalidArgument"),
        (grant("<ID>root</ID>", "LOOK"), "MalformedACLError"),
        (grant("<ID>root</ID><URI>group</URI>"), "MalformedACLError"),
        (grant("<ID>sales</ID>") * 101, "MalformedACLError"),
    ],
)  # fmt: skip
def test_grants_that_are_refused(grants, code):
    body = (
        "<AccessControlPolicy><Owner><ID>root</ID></Owner>"
        f"<AccessControlList>{grants}</AccessControlList></AccessControlPolicy>"
    )
    with pytest.raises(S3Error) as caught:
        parse_acl(body.encode())
    assert caught.value.code == code


def test_a_canned_acl_and_grants_exclude_each_other():
    headers = Headers([(b"x-amz-acl", b"private"), (b"x-amz-grant-read", b'id="root"')])
    with pytest.raises(S3Error, match="InvalidRequest"):
        acl_of_headers(headers)


@pytest.mark.parametrize("character", ["a", "=", ",", '"', " "])
def test_a_long_grant_is_parsed_in_linear_time(character):
    headers = Headers([(b"x-amz-grant-read", character.encode() * 16_000)])
    began = time.process_time()
    with pytest.raises(S3Error, match="InvalidArgument"):
        acl_of_headers(headers)
    assert time.process_time() - began < 0.5
