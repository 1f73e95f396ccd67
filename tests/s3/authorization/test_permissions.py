"""Every route requires its actions, and is refused before it reaches storage if one of them is not allowed."""

import json
import re

import attrs
import pytest

from cluster.base.errors import UnavailableError
from s3.objects.lock import MAY_BYPASS
from s3.operations import all_actions
from s3.policies.language import EVERYTHING, NO_GRANTS, grants_of
from s3.protocol.messages import Response
from s3.request import Credential, Identity
from tests.support.s3 import client
from tests.support.s3.client import Client, Raw, md5_header
from tests.support.s3.fake_objects import FakeObjects
from tests.support.s3.service import ACCESS, SECRET, Empty, Untouchable, gateway, request

SOURCE = ((b"x-amz-copy-source", b"/source/some%2Fkey"),)
LOCKED = (
    (b"x-amz-object-lock-mode", b"GOVERNANCE"),
    (b"x-amz-object-lock-legal-hold", b"ON"),
    (b"x-amz-object-lock-retain-until-date", b"2099-01-01T00:00:00Z"),
)
PUBLIC = ((b"x-amz-acl", b"public-read"),)
TAGS = ((b"x-amz-tagging", b"a=b"),)
SIZE = ((b"x-amz-object-attributes", b"ObjectSize"),)
IMPORTED = ((b"x-amz-storectl-last-modified", b"2020-01-01T00:00:00Z"),)
IF_MATCH = ((b"if-match", b'"0"'),)
OLD_SOURCE = ((b"x-amz-copy-source", b"/source/some%2Fkey?versionId=null"),)
IMPORT_STATUS = ("GET", "/?storectl-import=bucket")
# A request, and the permissions that it needs: "Action" is on the key where there is one, else on the bucket.
ROUTES = {
    ("PUT", "/bucket"): ["CreateBucket"],
    ("PUT", "/bucket", PUBLIC): ["CreateBucket", "PutBucketAcl"],
    ("PUT", "/bucket", ((b"x-amz-object-ownership", b"ObjectWriter"),)):
        ["CreateBucket", "PutBucketOwnershipControls"],
    ("PUT", "/bucket/some/key", IMPORTED): ["PutObject", "ReplicateObject"],
    ("POST", "/bucket/some/key?uploads", IMPORTED): ["PutObject", "ReplicateObject"],
    ("DELETE", "/bucket/some/key", IMPORTED): ["DeleteObject", "ReplicateDelete"],
    ("PUT", "/bucket/some/key?storectl-replica", ((b"x-amz-storectl-version", b"1" * 32),)): ["ReplicateObject"],
    ("PUT", "/bucket?storectl-provenance=created"): ["PutBucketTagging"],
    ("HEAD", "/bucket"): ["ListBucket"],
    ("DELETE", "/bucket"): ["DeleteBucket"],
    ("GET", "/bucket"): ["ListBucket"],
    ("GET", "/bucket?list-type=2&prefix=a"): ["ListBucket"],
    ("GET", "/bucket?versions"): ["ListBucketVersions"],
    ("GET", "/bucket?uploads"): ["ListBucketMultipartUploads"],
    ("GET", "/bucket?location"): ["GetBucketLocation"],
    ("GET", "/bucket?acl"): ["GetBucketAcl"],
    ("PUT", "/bucket?acl"): ["PutBucketAcl"],
    ("GET", "/bucket?versioning"): ["GetBucketVersioning"],
    ("PUT", "/bucket?versioning"): ["PutBucketVersioning"],
    ("GET", "/bucket?tagging"): ["GetBucketTagging"],
    ("PUT", "/bucket?tagging"): ["PutBucketTagging"],
    ("DELETE", "/bucket?tagging"): ["PutBucketTagging"],
    ("GET", "/bucket?policy"): ["GetBucketPolicy"],
    ("PUT", "/bucket?policy"): ["PutBucketPolicy"],
    ("DELETE", "/bucket?policy"): ["DeleteBucketPolicy"],
    ("GET", "/bucket?policyStatus"): ["GetBucketPolicyStatus"],
    ("GET", "/bucket?cors"): ["GetBucketCORS"],
    ("PUT", "/bucket?cors"): ["PutBucketCORS"],
    ("DELETE", "/bucket?cors"): ["PutBucketCORS"],
    ("GET", "/bucket?lifecycle"): ["GetLifecycleConfiguration"],
    ("PUT", "/bucket?lifecycle"): ["PutLifecycleConfiguration"],
    ("DELETE", "/bucket?lifecycle"): ["PutLifecycleConfiguration"],
    ("GET", "/bucket?encryption"): ["GetEncryptionConfiguration"],
    ("PUT", "/bucket?encryption"): ["PutEncryptionConfiguration"],
    ("DELETE", "/bucket?encryption"): ["PutEncryptionConfiguration"],
    ("GET", "/bucket?object-lock"): ["GetBucketObjectLockConfiguration"],
    ("PUT", "/bucket?object-lock"): ["PutBucketObjectLockConfiguration"],
    ("PUT", "/bucket", ((b"x-amz-bucket-object-lock-enabled", b"true"),)):
        ["CreateBucket", "PutBucketObjectLockConfiguration", "PutBucketVersioning"],
    ("GET", "/bucket/some/key?retention"): ["GetObjectRetention"],
    ("PUT", "/bucket/some/key?retention"): ["PutObjectRetention"],
    ("GET", "/bucket/some/key?legal-hold"): ["GetObjectLegalHold"],
    ("PUT", "/bucket/some/key?legal-hold"): ["PutObjectLegalHold"],
    ("PUT", "/bucket/some/key", LOCKED): ["PutObject", "PutObjectRetention", "PutObjectLegalHold"],
    ("GET", "/bucket?ownershipControls"): ["GetBucketOwnershipControls"],
    ("PUT", "/bucket?ownershipControls"): ["PutBucketOwnershipControls"],
    ("DELETE", "/bucket?ownershipControls"): ["PutBucketOwnershipControls"],
    ("GET", "/bucket?publicAccessBlock"): ["GetBucketPublicAccessBlock"],
    ("PUT", "/bucket?publicAccessBlock"): ["PutBucketPublicAccessBlock"],
    ("DELETE", "/bucket?publicAccessBlock"): ["PutBucketPublicAccessBlock"],
    ("GET", "/bucket?replication"): ["GetReplicationConfiguration"],
    ("GET", "/bucket?website"): ["GetBucketWebsite"],
    ("GET", "/bucket?accelerate"): ["GetAccelerateConfiguration"],
    ("GET", "/bucket?requestPayment"): ["GetBucketRequestPayment"],
    ("GET", "/bucket?logging"): ["GetBucketLogging"],
    ("GET", "/bucket?notification"): ["GetBucketNotification"],
    ("GET", "/bucket?inventory"): ["GetInventoryConfiguration"],
    ("GET", "/bucket?analytics"): ["GetAnalyticsConfiguration"],
    ("GET", "/bucket?metrics"): ["GetMetricsConfiguration"],
    ("GET", "/bucket?intelligent-tiering"): ["GetIntelligentTieringConfiguration"],
    ("PUT", "/bucket/some%2Fkey"): ["PutObject"],
    ("GET", "/bucket/some/key"): ["GetObject"],
    ("GET", "/bucket/some/key?versionId=null"): ["GetObjectVersion"],
    ("HEAD", "/bucket/some/key"): ["GetObject"],
    ("HEAD", "/bucket/some/key?versionId=null"): ["GetObjectVersion"],
    ("DELETE", "/bucket/some/key"): ["DeleteObject"],
    ("DELETE", "/bucket/some/key?versionId=null"): ["DeleteObjectVersion"],
    ("GET", "/bucket/some/key?attributes", SIZE): ["GetObject", "GetObjectAttributes"],
    ("GET", "/bucket/some/key?attributes&versionId=null", SIZE):
        ["GetObjectVersion", "GetObjectVersionAttributes"],
    ("GET", "/bucket/some/key?annotation"): ["GetObject"],
    ("GET", "/bucket/some/key?annotation&versionId=null"): ["GetObjectVersion"],
    ("GET", "/bucket/some/key?tagging"): ["GetObjectTagging"],
    ("GET", "/bucket/some/key?tagging&versionId=null"): ["GetObjectVersionTagging"],
    ("PUT", "/bucket/some/key?tagging"): ["PutObjectTagging"],
    ("PUT", "/bucket/some/key?tagging&versionId=null"): ["PutObjectVersionTagging"],
    ("DELETE", "/bucket/some/key?tagging"): ["DeleteObjectTagging"],
    ("DELETE", "/bucket/some/key?tagging&versionId=null"): ["DeleteObjectVersionTagging"],
    ("PUT", "/bucket/some/key", IF_MATCH): ["PutObject", "GetObject"],
    ("PUT", "/bucket/some/key", ((b"if-none-match", b'"0"'),)): ["PutObject", "GetObject"],
    ("PUT", "/bucket/some/key", ((b"if-none-match", b"*"),)): ["PutObject"],
    ("PUT", "/bucket/some/key", SOURCE + IF_MATCH): ["PutObject", "GetObject", "source GetObject"],
    ("POST", "/bucket/some/key?uploadId=x", IF_MATCH): ["PutObject", "GetObject"],
    ("DELETE", "/bucket/some/key", IF_MATCH): ["DeleteObject", "GetObject"],
    ("DELETE", "/bucket/some/key", ((b"x-amz-if-match-size", b"0"),)): ["DeleteObject", "GetObject"],
    ("DELETE", "/bucket/some/key", ((b"if-match", b"*"),)): ["DeleteObject"],
    ("PUT", "/bucket/some/key", TAGS): ["PutObject", "PutObjectTagging"],
    ("POST", "/bucket/some/key?uploads", TAGS): ["PutObject", "PutObjectTagging"],
    ("PUT", "/bucket/some/key", PUBLIC): ["PutObject", "PutObjectAcl"],
    ("PUT", "/bucket/some/key?acl"): ["PutObjectAcl"],
    ("PUT", "/bucket/some/key?acl&versionId=null"): ["PutObjectVersionAcl"],
    ("GET", "/bucket/some/key?acl"): ["GetObjectAcl"],
    ("GET", "/bucket/some/key?acl&versionId=null"): ["GetObjectVersionAcl"],
    ("POST", "/bucket/some/key?uploads"): ["PutObject"],
    ("PUT", "/bucket/some/key?uploadId=x&partNumber=1"): ["PutObject"],
    ("POST", "/bucket/some/key?uploadId=x"): ["PutObject"],
    ("DELETE", "/bucket/some/key?uploadId=x"): ["AbortMultipartUpload"],
    ("GET", "/bucket/some/key?uploadId=x"): ["ListMultipartUploadParts"],
    ("PUT", "/bucket/some/key", SOURCE): ["PutObject", "source GetObject"],
    ("PUT", "/bucket/some/key", OLD_SOURCE): ["PutObject", "source GetObjectVersion"],
    ("PUT", "/bucket/some/key?uploadId=x&partNumber=1", SOURCE): ["PutObject", "source GetObject"],
}  # fmt: skip
WITHOUT = {"ListBuckets", "DeleteObjects"}  # tested below


def statement(effect, action, resource):
    return {"Effect": effect, "Action": f"s3:{action}", "Resource": resource}


def grants(*statements):
    return grants_of((json.dumps({"Version": "2012-10-17", "Statement": list(statements)}),))


def resource(need, target):
    if need.startswith("source "):
        return "arn:aws:s3:::source/some/key"
    is_object = "/some" in target
    return "arn:aws:s3:::bucket/some/key" if is_object else "arn:aws:s3:::bucket"


BODIES = {
    ("PUT", "acl"): b"<AccessControlPolicy><AccessControlList/></AccessControlPolicy>",
    ("PUT", "tagging"): b"<Tagging><TagSet/></Tagging>",
    ("PUT", "ownershipControls"): (
        b"<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule>"
        b"</OwnershipControls>"
    ),
    ("PUT", "retention"): b"<Retention/>",
    ("PUT", "legal-hold"): b"<LegalHold><Status>ON</Status></LegalHold>",
    ("POST", "uploadId"): (
        b"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber>"
        b"<ETag>0</ETag></Part></CompleteMultipartUpload>"
    ),
}  # fmt: skip


async def ask(route, identity_grants):
    """Returns the response, and the operations whose handlers were reached."""
    reached = []

    async def handler(context, asked, parsed=None):
        reached.append(asked.route.operation)
        return Response(status=200)

    store = Client()
    for path in ("/bucket", "/source", "/source/some/key"):
        await store("PUT", path)
    upload = (await store("POST", "/bucket/some/key", "uploads")).text("UploadId")
    method, target, *more = route
    body = BODIES.get((method, re.match("[^?]*[?]?([^&=]*)", target)[1]), b"")
    headers = [(b"content-length", b"%d" % len(body)), *(more[0] if more else ())]
    head = request(
        method, target.replace("=x", f"={upload}"), more=headers, payload="UNSIGNED-PAYLOAD"
    )
    operations = [attrs.evolve(one, run=handler) for one in client.BY_NAME.values()]
    return await gateway(store.objects, [], operations, identity_grants).handle(
        head, Raw(body)
    ), reached


async def test_the_matrix_has_every_route():
    reached = set()
    for route in (*ROUTES, IMPORT_STATUS):
        reached |= set((await ask(route, EVERYTHING))[1])
    assert reached | WITHOUT == set(client.BY_NAME)


@pytest.mark.parametrize(("route", "needs"), ROUTES.items(), ids=str)
async def test_a_route_requires_its_actions_and_nothing_else(route, needs):
    statements = [
        statement("Allow", n.removeprefix("source "), resource(n, route[1])) for n in needs
    ]
    assert (await ask(route, grants(*statements)))[0].status == 200
    for missing in range(len(statements)):
        few = statements[:missing] + statements[missing + 1 :]
        other = {**statements[missing], "Resource": statements[missing]["Resource"] + "x"}
        denied = {**statements[missing], "Effect": "Deny"}
        for lacking in ([*few, other], [*statements, denied]):
            answer, reached = await ask(route, grants(*lacking))
            assert (answer.status, reached) == (403, [])
            assert b"<Code>AccessDenied<" in answer.body or route[0] == "HEAD"


@pytest.mark.parametrize(("action", "status"), [("ReplicateObject", 200), ("PutObject", 403)])
async def test_whoever_may_import_into_some_bucket_may_ask_what_was_imported(action, status):
    allowed = statement("Allow", action, "arn:aws:s3:::other/prefix/*")
    assert (await ask(IMPORT_STATUS, grants(allowed)))[0].status == status


@pytest.mark.parametrize("route", [*ROUTES, IMPORT_STATUS, ("GET", "/")], ids=str)
async def test_without_policies_nothing_is_disclosed_or_changed(route):
    method, target, *more = route
    objects = FakeObjects()
    await objects.create_bucket("bucket", "root", b"")
    subject = gateway(objects, [], grants=NO_GRANTS)
    answer = await subject.handle(request(method, target, more=more[0] if more else ()), Empty())
    assert answer.status == 403
    assert (list(objects.buckets), objects.rows) == (["bucket"], {})


def test_the_actions_that_are_known_are_those_of_the_matrix():
    wanted = {f"s3:{n.removeprefix('source ')}" for needs in ROUTES.values() for n in needs}
    assert set(all_actions()) == wanted | {
        "s3:ListAllMyBuckets",
        "s3:TagResource",
        MAY_BYPASS,
        "s3:ReplicateTags",
    }


async def test_a_user_sees_the_buckets_that_it_may_list():
    subject = Client()
    for name in ("alpha", "beta", "gamma"):
        await subject("PUT", f"/{name}")
    allow = statement("Allow", "ListAllMyBuckets", "*")
    for given, seen in [
        ((allow,), ["alpha", "beta", "gamma"]),
        ((statement("Allow", "ListAllMyBuckets", "arn:aws:s3:::*a*m*"),), ["gamma"]),
        ((allow, statement("Deny", "*", "arn:aws:s3:::beta")), ["alpha", "gamma"]),
    ]:
        subject.grants = grants(*given)
        assert (await subject("GET", "/")).texts("Buckets/Bucket/Name") == seen


async def test_each_key_of_a_delete_is_authorized_separately():
    subject = Client()
    await subject("PUT", "/bucket")
    for key in ("mine/1", "mine/2", "other"):
        await subject.put(f"/bucket/{key}", b"x")
    body = "".join(f"<Object><Key>{key}</Key></Object>" for key in ("mine/1", "other"))
    body += "<Object><Key>mine/2</Key><VersionId>null</VersionId></Object>"
    data = f"<Delete>{body}</Delete>".encode()
    subject.grants = grants(statement("Allow", "DeleteObject", "arn:aws:s3:::bucket/mine/*"))
    answer = await subject("POST", "/bucket", "delete", body=data, headers=md5_header(data))
    assert answer.texts("Deleted/Key") == ["mine/1"]
    assert answer.texts("Error/Key") == ["other", "mine/2"]
    assert answer.texts("Error/Code") == ["AccessDenied"] * 2
    subject.grants = EVERYTHING
    assert (await subject("GET", "/bucket")).texts("Contents/Key") == ["mine/2", "other"]


@pytest.mark.parametrize("more", [(), SOURCE])
async def test_the_absence_of_a_key_is_disclosed_to_users_who_may_list(more):
    objects = FakeObjects()
    for name in ("bucket", "source"):
        await objects.create_bucket(name, "root", b"")
    method, where = ("PUT", "source") if more else ("GET", "bucket")
    use = [statement("Allow", "*Object", "*")]
    for given, status in [
        (use, 403),
        ([*use, statement("Allow", "ListBucket", f"arn:aws:s3:::{where}")], 404),
    ]:
        subject = gateway(objects, [], grants=grants(*given))
        answer = await subject.handle(request(method, "/bucket/some/key", more=more), Empty())
        assert answer.status == status, answer.body


@pytest.mark.parametrize(
    ("condition", "status"),
    [
        ({"s3:prefix": "t/*"}, 404),
        ({"s3:prefix": "t/"}, 404),
        ({"s3:prefix": "t/*", "s3:delimiter": "/"}, 404),
        ({"s3:prefix": "t/log/", "s3:delimiter": "/"}, 404),
        ({"s3:prefix": ["", "t/"], "s3:delimiter": "/"}, 403),
        ({"s3:prefix": "other/*"}, 403),
    ],
)
async def test_a_key_is_reported_missing_if_an_allowed_listing_would_show_it(condition, status):
    objects = FakeObjects()
    await objects.create_bucket("bucket", "root", b"")
    listing = statement("Allow", "ListBucket", "*") | {"Condition": {"StringLike": condition}}
    subject = gateway(objects, [], grants=grants(statement("Allow", "GetObject", "*"), listing))
    assert (await subject.handle(request("HEAD", "/bucket/t/log/key"), Empty())).status == status


@pytest.mark.parametrize(
    "target", ["/bucket%2Fsome/key", "/bucket%2Fsome%2Fkey", "/..%2Fbucket/some/key"]
)
async def test_a_slash_in_a_bucket_name_does_not_select_another_bucket(target):
    """The authorized resource must be the requested one. No bucket has such a name, even if a policy allows its ARN."""
    subject = gateway(Untouchable(), [], grants=grants(statement("Allow", "*", "arn:aws:s3:::bucket/*")))  # fmt: skip
    answer = await subject.handle(request("GET", target), Empty())
    assert answer.status in {403, 404}


async def test_a_star_in_a_key_is_not_a_wildcard():
    given = grants(statement("Allow", "GetObject", "arn:aws:s3:::bucket/a"))
    answer, reached = await ask(("GET", "/bucket/*"), given)
    assert (answer.status, reached) == (403, [])


async def test_a_failure_to_look_up_the_caller_gives_503_and_not_403():
    class Away:
        async def find(self, access_key, token="", *, has_begun=False):
            raise UnavailableError("no quorum")

    subject = gateway(Untouchable(), [])
    subject._credentials = Away()
    answer = await subject.handle(request("GET", "/bucket"), Empty())
    assert answer.status == 503
    assert dict(answer.headers)[b"Retry-After"]


def test_a_secret_is_not_displayed():
    identity = Identity(access_key=ACCESS, owner="root", grants=NO_GRANTS)
    assert SECRET not in repr(Credential(identity=identity, secret=SECRET))
