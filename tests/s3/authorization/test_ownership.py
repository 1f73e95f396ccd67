"""Who owns an object that another account writes, and who may use it then."""

import xml.etree.ElementTree as ET

import pytest

from tests.support.s3.accounts import SALES, Store, allow, policy
from tests.support.s3.bucket_policies import block
from tests.support.s3.client import etag

FULL = {"x_amz_acl": "bucket-owner-full-control"}


@pytest.fixture
async def store():
    """The account root has a bucket, into which the account sales may write."""
    store = Store()
    assert await store.status("rob", "PUT", "/bkt", x_amz_grant_write="id=sales") == 200
    return store


async def set_ownership(store, ownership):
    rule = f"<Rule><ObjectOwnership>{ownership}</ObjectOwnership></Rule>"
    writes = policy(allow(SALES, "PutObject", "PutObjectAcl", "ListMultipartUploadParts"))
    body = f"<OwnershipControls>{rule}</OwnershipControls>".encode()
    assert await store.status("rob", "PUT", "/bkt?policy", writes) == 204
    await store.ask("rob", "PUT", "/bkt?acl", x_amz_acl="private")
    assert await store.status("rob", "PUT", "/bkt?ownershipControls", body) == 200


async def texts(store, who, target, path, method="GET", **headers):
    answer = await store.ask(who, method, target, **headers)
    assert answer.status == 200, answer.body
    steps = "/".join("{*}" + step for step in path.split("/"))
    return [node.text for node in ET.fromstring(answer.body).findall(f".//{steps}")]


async def grants(store, who, target):
    root = ET.fromstring((await store.ask(who, "GET", target)).body)
    return [
        f"{grant[0][0].text.rpartition('/')[2]} {grant[1].text}"
        for grant in root.findall(".//{*}Grant")
    ]


async def create_upload(store, **headers):
    """Returns the target of a new upload by ann, and the body that completes it."""
    (upload,) = await texts(store, "ann", "/bkt/k?uploads", "UploadId", "POST", **headers)
    target = f"/bkt/k?uploadId={upload}"
    part = await store.ask("ann", "PUT", f"{target}&partNumber=1", b"x")
    listed = b"<Part><PartNumber>1</PartNumber><ETag>%s</ETag></Part>" % dict(part.headers)[b"ETag"]
    return target, b"<CompleteMultipartUpload>%s</CompleteMultipartUpload>" % listed


@pytest.mark.parametrize("how", ["put", "copy", "multipart"])
@pytest.mark.parametrize(
    ("ownership", "acl", "owner", "listed", "readers"),
    [
        ("ObjectWriter", None, "sales", ["sales FULL_CONTROL"], "ann"),
        ("ObjectWriter", "bucket-owner-read", "sales", ["sales FULL_CONTROL", "root READ"], "ann rob root"),
        ("ObjectWriter", "bucket-owner-full-control", "sales",
         ["sales FULL_CONTROL", "root FULL_CONTROL"], "ann rob root"),
        ("ObjectWriter", "public-read", "sales", ["AllUsers READ", "sales FULL_CONTROL"], "ann nobody rob root"),
        ("BucketOwnerPreferred", "private", "sales", ["sales FULL_CONTROL"], "ann"),
        ("BucketOwnerPreferred", "bucket-owner-full-control", "root", ["root FULL_CONTROL"], "rob root"),
        ("BucketOwnerEnforced", None, "root", ["root FULL_CONTROL"], "rob root"),
        ("BucketOwnerEnforced", "bucket-owner-full-control", "root", ["root FULL_CONTROL"], "rob root"),
    ],
)  # fmt: skip
async def test_the_owner_of_a_new_object(store, how, ownership, acl, owner, listed, readers):
    await set_ownership(store, ownership)
    headers = {"x_amz_acl": acl} if acl else {}
    if how == "multipart":
        target, body = await create_upload(store, **headers)
        for who, listing in (("rob", "/bkt?uploads"), ("ann", target)):
            assert await texts(store, who, listing, "Initiator/ID") == ["sales"]
            assert await texts(store, who, listing, "Owner/ID") == [owner]
        assert await store.status("ann", "POST", target, body) == 200
    else:
        if how == "copy":
            await store.ask("ann", "PUT", "/own")
            await store.ask("ann", "PUT", "/own/k", b"x", x_amz_acl="public-read")
            headers["x_amz_copy_source"] = "own/k"
        assert await store.status("ann", "PUT", "/bkt/k", **headers) == 200
    for listing in ("/bkt", "/bkt?list-type=2&fetch-owner=true", "/bkt?versions"):
        assert await texts(store, "rob", listing, "Owner/ID") == [owner]
    user = "ann" if owner == "sales" else "rob"
    assert await texts(store, user, "/bkt/k?acl", "Owner/ID") == [owner]
    assert await grants(store, user, "/bkt/k?acl") == listed
    callers = ("ann", "bob", "nobody", "rob", "root")
    assert [c for c in callers if await store.status(c, "HEAD", "/bkt/k") == 200] == readers.split()


async def test_the_bucket_owner_can_deny_and_delete_a_foreign_object_but_not_read_or_share_it(
    store,
):
    await store.ask("ann", "PUT", "/bkt/k", b"x")
    await store.ask("rob", "PUT", "/bkt?policy", policy(allow("*", "*")))
    for who in ("rob", "root", "nobody"):
        for method, target, headers in (
            ("GET", "/bkt/k", {}), ("GET", "/bkt/k?acl", {}), ("PUT", "/bkt/k?acl", {"x_amz_acl": "public-read"}),
            ("GET", "/bkt/k?attributes", {"x_amz_object_attributes": "ETag"}),
            ("PUT", "/bkt/copy", {"x_amz_copy_source": "bkt/k"}),
        ):  # fmt: skip
            assert await store.status(who, method, target, **headers) == 403, (who, target)
    assert await store.status("ann", "PUT", "/bkt/k?acl", x_amz_acl="bucket-owner-read") == 200
    assert [await store.status("rob", "GET", t) for t in ("/bkt/k", "/bkt/k?acl")] == [200, 403]
    assert await store.status("ann", "PUT", "/bkt/k?acl", **FULL) == 200
    assert await store.status("rob", "PUT", "/bkt/k?acl", x_amz_acl="private") == 200
    assert await grants(store, "ann", "/bkt/k?acl") == ["sales FULL_CONTROL"]
    await store.ask("rob", "PUT", "/bkt?policy", policy(allow(SALES, "GetObject", effect="Deny")))
    assert await store.status("ann", "GET", "/bkt/k") == 403
    assert await store.status("rob", "DELETE", "/bkt/k") == 204


async def test_enforced_ownership_takes_over_existing_objects_while_it_lasts(store):
    await store.ask("ann", "PUT", "/bkt/k", b"x")
    for ownership, owner, statuses in (
        ("BucketOwnerEnforced", "root", [200, 403]), ("ObjectWriter", "sales", [403, 200]),
    ):  # fmt: skip
        await set_ownership(store, ownership)
        assert await texts(store, "rob", "/bkt", "Owner/ID") == [owner]
        assert [await store.status(who, "GET", "/bkt/k") for who in ("rob", "ann")] == statuses


async def test_enforced_ownership_accepts_only_full_control_for_the_bucket_owner(store):
    await set_ownership(store, "BucketOwnerEnforced")
    refused = b"AccessControlListNotSupported"
    assert await store.status("rob", "PUT", "/bkt/k", x_amz_acl="private") == 200
    assert await store.status("ann", "PUT", "/bkt/k", x_amz_grant_full_control="id=root") == 200
    for acl in ("private", "bucket-owner-read"):
        assert await store.code("ann", "PUT", "/bkt/k", x_amz_acl=acl) == refused
    for target in ("/bkt?acl", "/bkt/k?acl"):
        assert await store.code("rob", "PUT", target, x_amz_acl="private") == refused


async def test_an_anonymous_writer_owns_nothing(store):
    await store.ask("rob", "PUT", "/bkt?acl", x_amz_acl="public-read-write")
    assert await store.status("nobody", "PUT", "/bkt/k", b"x") == 200
    assert [await store.status(who, "GET", "/bkt/k") for who in ("rob", "nobody")] == [200, 403]


@pytest.mark.parametrize("target", ["/own?acl", "/own/k?acl"])
async def test_an_acl_is_stored_as_given_and_gives_the_owners_users_nothing(store, target):
    await store.ask("ann", "PUT", "/own")
    await store.ask("ann", "PUT", "/own/k", b"x")
    given = {
        "x_amz_grant_read": 'id=root, uri="http://acs.amazonaws.com/groups/s3/LogDelivery"',
        "x_amz_grant_full_control": "id=sales",
    }
    assert await store.status("ann", "PUT", target, **given) == 200
    assert await grants(store, "ann", target) == [
        "LogDelivery READ",
        "root READ",
        "sales FULL_CONTROL",
    ]
    assert await store.status("bob", "GET", target) == 403
    empty = b"<AccessControlPolicy><AccessControlList/></AccessControlPolicy>"
    assert await store.status("ann", "PUT", target, empty) == 200
    assert await grants(store, "ann", target) == []
    assert await store.status("ann", "GET", target.removesuffix("?acl")) == 200
    other = empty.replace(
        b"<AccessControlList/>", b"<Owner><ID>root</ID></Owner><AccessControlList/>"
    )
    assert await store.code("ann", "PUT", target, other) == b"AccessDenied"


async def test_an_account_of_the_same_name_inherits_no_grant_and_owns_nothing(store):
    await store.ask("ann", "PUT", "/own")
    await store.ask("ann", "PUT", "/bkt/hers", b"x")
    await store.ask("rob", "PUT", "/bkt/shared", b"x", x_amz_grant_read="id=sales")
    requests = [("GET", "/own"), ("GET", "/bkt/hers"), ("GET", "/bkt/shared"), ("PUT", "/bkt/new")]
    assert [await store.status("ann", *one) for one in requests] == [200] * 4
    store.ids["sales"] = "sales:2"
    assert [await store.status("ann", *one) for one in requests] == [403] * 4
    assert await texts(store, "ann", "/", "Bucket/Name") == []
    assert await store.code("ann", "PUT", "/own") == b"BucketAlreadyExists"
    assert await grants(store, "rob", "/bkt/shared?acl") == ["sales:1 READ"]


async def test_an_upload_with_a_public_acl_is_not_completed_after_the_block(store):
    target, body = await create_upload(store, x_amz_acl="public-read")
    await store.ask("rob", "PUT", "/bkt?publicAccessBlock", block(BlockPublicAcls=True))
    assert await store.code("ann", "POST", target, body) == b"AccessDenied"
    assert await store.status("nobody", "GET", "/bkt/k") == 403
    assert await store.status("ann", "DELETE", target) == 204
    assert await store.status("rob", "PUT", "/bkt?acl", x_amz_acl="log-delivery-write") == 200


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
async def test_a_conditional_write_does_not_confirm_the_content_of_a_foreign_object(store, method):
    await store.ask("ann", "PUT", "/bkt/k", b"secret")
    await store.ask("rob", "PUT", "/bkt/own", b"secret")
    unlisted = policy(allow("*", "GetObject", "PutObject", "DeleteObject"))
    assert await store.status("rob", "PUT", "/bkt?policy", unlisted) == 204
    for guess in (b"wrong", b"secret"):
        assert await store.status("nobody", method, "/bkt/k", if_match=etag(guess)) == 403
    assert await store.status("nobody", method, "/bkt/own", if_match=etag(b"secret")) < 300
    # A listing shows the ETag anyway.
    assert await store.status("rob", method, "/bkt/k", if_match=etag(b"secret")) < 300


async def test_a_grant_to_the_buckets_owner_needs_no_permission_for_acls(store):
    await store.ask("rob", "PUT", "/bkt?acl", x_amz_acl="private")
    await store.ask("rob", "PUT", "/bkt?policy", policy(allow(SALES, "PutObject")))
    everyone = "uri=http://acs.amazonaws.com/groups/global/AllUsers"
    for grant, status in ("id=root", 200), (f"id=root, {everyone}", 403):
        assert await store.status("ann", "PUT", "/bkt/k", x_amz_grant_full_control=grant) == status
    assert await store.status("rob", "GET", "/bkt/k") == 200
