"""Fuzz targets for request bodies. Each returns whether the input was accepted."""

import base64
import functools
import hashlib
import hmac
import json
import xml.etree.ElementTree as ET

from s3.bodies.aws_chunked import SIGNED, SIGNED_TRAILER, UNSIGNED_TRAILER
from s3.signatures.sigv2 import sign
from s3.signatures.sigv4 import EMPTY_SHA256, parse, signing_key
from tests.support.fuzz.store import FuzzedStore
from tests.support.s3.client import Raw, etag
from tests.support.s3.forms import BOUNDARY, encode as form
from tests.support.s3.service import ACCESS, DATE, SECRET, request

_TAG = "<Tag><Key>a</Key><Value>b</Value></Tag>"
_TAGGING = f"<Tagging><TagSet>{_TAG}</TagSet></Tagging>"
_ACL = """<AccessControlPolicy xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Owner><ID>root</ID></Owner>
<AccessControlList><Grant><Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="Group">
<URI>http://acs.amazonaws.com/groups/global/AllUsers</URI></Grantee><Permission>READ</Permission></Grant>
</AccessControlList></AccessControlPolicy>"""
# Operation: method, target and a valid document.
DOCUMENTS = {
    "CreateBucket": ("PUT", "/new", """<?xml version="1.0" encoding="UTF-8"?><CreateBucketConfiguration>
        <LocationConstraint>us-east-1</LocationConstraint></CreateBucketConfiguration>"""),
    "PutBucketAcl": ("PUT", "/lock?acl", _ACL),
    "PutBucketCors": ("PUT", "/lock?cors", """<CORSConfiguration><CORSRule><AllowedOrigin>http://*</AllowedOrigin>
        <AllowedMethod>GET</AllowedMethod><AllowedHeader>x-*</AllowedHeader><ExposeHeader>ETag</ExposeHeader>
        <MaxAgeSeconds>9</MaxAgeSeconds></CORSRule></CORSConfiguration>"""),
    "PutBucketEncryption": ("PUT", "/lock?encryption", """<ServerSideEncryptionConfiguration><Rule>
        <ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault>
        </Rule></ServerSideEncryptionConfiguration>"""),
    "PutBucketLifecycle": ("PUT", "/lock?lifecycle",
        f"""<LifecycleConfiguration><Rule><ID>a</ID><Status>Enabled</Status>
        <Filter><And><Prefix>k</Prefix>{_TAG}<ObjectSizeLessThan>9</ObjectSizeLessThan></And></Filter>
        <Expiration><Date>2040-01-01T00:00:00Z</Date></Expiration></Rule><Rule><Status>Enabled</Status><Filter/>
        <Expiration><Days>1</Days></Expiration><NoncurrentVersionExpiration><NoncurrentDays>2</NoncurrentDays>
        </NoncurrentVersionExpiration><AbortIncompleteMultipartUpload><DaysAfterInitiation>3</DaysAfterInitiation>
        </AbortIncompleteMultipartUpload></Rule></LifecycleConfiguration>"""),
    "PutBucketOwnershipControls": ("PUT", "/lock?ownershipControls", """<OwnershipControls><Rule>
        <ObjectOwnership>BucketOwnerPreferred</ObjectOwnership></Rule></OwnershipControls>"""),
    "PutBucketTagging": ("PUT", "/lock?tagging", _TAGGING),
    "PutBucketVersioning": ("PUT", "/bkt?versioning", """<VersioningConfiguration><Status>Enabled</Status>
        </VersioningConfiguration>"""),
    "PutPublicAccessBlock": ("PUT", "/lock?publicAccessBlock", """<PublicAccessBlockConfiguration>
        <BlockPublicAcls>true</BlockPublicAcls></PublicAccessBlockConfiguration>"""),
    "PutObjectLockConfiguration": ("PUT", "/lock?object-lock", """<ObjectLockConfiguration>
        <ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention><Mode>GOVERNANCE</Mode><Days>1</Days>
        </DefaultRetention></Rule></ObjectLockConfiguration>"""),
    "PutObjectAcl": ("PUT", "/lock/k?acl", _ACL),
    "PutObjectLegalHold": ("PUT", "/lock/k?legal-hold", "<LegalHold><Status>ON</Status></LegalHold>"),
    "PutObjectRetention": ("PUT", "/lock/k?retention", """<Retention><Mode>COMPLIANCE</Mode>
        <RetainUntilDate>2040-01-01T00:00:00.000Z</RetainUntilDate></Retention>"""),
    "PutObjectTagging": ("PUT", "/lock/k?tagging", _TAGGING),
    "DeleteObjects": ("POST", "/lock?delete", """<Delete><Quiet>false</Quiet><Object><Key>k&amp;</Key>
        <VersionId>null</VersionId></Object><Object><Key><![CDATA[k]]></Key><ETag>e</ETag><Size>1</Size>
        <LastModifiedTime>2020-01-01T00:00:00Z</LastModifiedTime></Object></Delete>"""),
    "CompleteMultipartUpload": ("POST", "/lock/k?uploadId=", f"""<CompleteMultipartUpload><Part>
        <PartNumber>1</PartNumber><ETag>{etag(b"x")}</ETag></Part></CompleteMultipartUpload>"""),
}  # fmt: skip


def document_seeds():
    return [bytes([number]) + text.encode() for number, (*_, text) in enumerate(DOCUMENTS.values())]


def send_document(data):
    """The first byte chooses the operation. What it has stored must not break the requests that follow."""
    method, target, _ = list(DOCUMENTS.values())[data[0] % len(DOCUMENTS) if data else 0]

    async def scenario(store, target):
        await store.as_root("PUT", "/lock", headers={"x-amz-bucket-object-lock-enabled": "true"})
        await store.as_root("PUT", "/lock/k", b"x")
        if target.endswith("uploadId="):
            opened = await store.as_root("POST", "/lock/k?uploads")
            target += ET.fromstring(opened.body).findtext("{*}UploadId")
            await store.as_root("PUT", f"{target}&partNumber=1", b"x")
        if (await store.as_root(method, target, data[1:])).status >= 300:
            return False
        await store.as_root("GET", target)
        await store.as_root("PUT", "/lock/new", b"x")
        await store.as_root("HEAD", "/lock/k", headers={"origin": "http://page"})
        return True

    return FuzzedStore.run(scenario, target)


CONTENT = b"fuzzed content"
CHUNKED_FORMS = (SIGNED, SIGNED_TRAILER, UNSIGNED_TRAILER)
_CHECKSUM = b"x-amz-checksum-sha1:" + base64.b64encode(hashlib.sha1(CONTENT).digest())


@functools.cache
def _chunked_head(payload):
    more = [(b"x-amz-decoded-content-length", b"%d" % len(CONTENT)), (b"content-length", b"1")]
    more += [(b"x-amz-trailer", b"x-amz-checksum-sha1")] if payload != SIGNED else []
    return request("PUT", "/bkt/k", more=more, payload=payload)


def chunk_seeds():
    def chained(kind, *lines):
        text = "\n".join((f"AWS4-HMAC-SHA256-{kind}", DATE, signed.scope.text, previous, *lines))
        return hmac.digest(
            signing_key(SECRET, DATE[:8], "us-east-1"), text.encode(), "sha256"
        ).hex()

    for number, payload in enumerate(CHUNKED_FORMS):
        signed, body = parse(_chunked_head(payload)), b""
        previous = signed.signature
        for chunk in (CONTENT[:5], CONTENT[5:], b""):
            previous = chained("PAYLOAD", EMPTY_SHA256, hashlib.sha256(chunk).hexdigest())
            extension = "" if payload == UNSIGNED_TRAILER else f";chunk-signature={previous}"
            body += f"{len(chunk):x}{extension}\r\n".encode() + chunk + b"\r\n" * bool(chunk)
        if payload != SIGNED:
            body += _CHECKSUM + b"\r\n"
        if payload == SIGNED_TRAILER:
            signature = chained("TRAILER", hashlib.sha256(_CHECKSUM + b"\n").hexdigest())
            body += f"x-amz-trailer-signature:{signature}\r\n".encode()
        yield bytes([number]) + body + b"\r\n"


class Pieces(Raw):
    """A body that arrives a few bytes at a time."""

    async def readinto(self, buffer):
        return await super().readinto(buffer[:7])


def send_chunks(data):
    """The first byte chooses the form. Only the signed content may be stored, however the body is cut into pieces."""
    head = _chunked_head(CHUNKED_FORMS[data[0] % len(CHUNKED_FORMS) if data else 0])

    async def scenario(store):
        whole, cut = [await store.handle(head, kind(data[1:])) for kind in (Raw, Pieces)]
        assert (whole.status == 200) == (cut.status == 200)
        assert whole.status != 200 or (b"ETag", etag(CONTENT).encode()) in whole.headers
        return whole.status == 200

    return FuzzedStore.run(scenario)


_FIELDS = {"key": "in/${filename}", "Content-Type": "image/png", "x-amz-meta-a": "b"}
_POST_POLICY = {
    "expiration": "2040-01-01T00:00:00.000Z",
    "conditions": [
        {"bucket": "bkt"}, ["starts-with", "$key", "in/"], ["starts-with", "$Content-Type", "image/"],
        ["eq", "$x-amz-meta-a", "b"], ["content-length-range", 1, 100],
    ],
}  # fmt: skip


def _signed_form(policy):
    text = base64.b64encode(policy).decode()
    signature = {"AWSAccessKeyId": ACCESS, "policy": text, "signature": sign(SECRET, text).decode()}
    return form(_FIELDS | signature, b"file")


def form_seeds():
    yield form(_FIELDS | {"tagging": _TAGGING, "success_action_status": "201"}, b"file")
    yield form(_FIELDS | {"acl": "private", "success_action_redirect": "http://page/?a"}, b"file")
    yield from map(_signed_form, post_policy_seeds())


def send_form(data):
    """The input is the body of a form, sent to a bucket that everybody may write."""
    content_type = f"multipart/form-data; boundary={BOUNDARY}".encode()
    head = request("POST", "/bkt", "none", more=[(b"content-type", content_type)])

    async def scenario(store):
        await store.as_root("PUT", "/bkt?policy", _policy(Action="s3:*"))
        return (await store.handle(head, Raw(data))).status < 400

    return FuzzedStore.run(scenario)


def post_policy_seeds():
    return [json.dumps(_POST_POLICY).encode()]


def send_post_policy(data):
    """The input is the policy of a form with a valid signature."""
    return send_form(_signed_form(data))


def _policy(**fields):
    statement = {"Effect": "Allow", "Principal": "*", "Resource": "arn:aws:s3:::bkt/*"} | fields
    statement = {name: value for name, value in statement.items() if value is not None}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()


def policy_seeds():
    yield _policy(Action=["s3:Get*", "s3:?utObject"], Resource="arn:aws:s3:::bkt/${aws:Referer}*a")
    yield _policy(
        Effect="Deny",
        NotAction="s3:Put*",
        Principal=None,
        NotPrincipal={"AWS": ["arn:aws:iam::root:root"]},
    )
    for condition in (
        {"StringLike": {"aws:UserAgent": ["*a?a*${aws:Referer}*b", "${aws:username, 'x'}"]}},
        {"IpAddress": {"aws:SourceIp": ["10.0.0.0/8", "::1"]}, "Bool": {"aws:SecureTransport": True}},
        {"DateLessThanIfExists": {"aws:CurrentTime": "2040-01-01T00:00:00Z"}, "Null": {"s3:prefix": "true"}},
        {"ForAnyValue:StringEquals": {"s3:RequestObjectTagKeys": "a"}, "NumericLessThan": {"s3:max-keys": 9}},
        {"ArnNotLike": {"aws:PrincipalArn": "arn:aws:iam::*:user/*"}},
    ):  # fmt: skip
        yield _policy(Action="s3:*", Condition=condition)


def send_policy(data):
    """The input is a bucket policy. It then decides on requests with long values, which patterns may be slow for."""
    more = [(b"user-agent", b"a" * 4000), (b"referer", b"a" * 4000), (b"x-amz-tagging", b"a=b")]

    async def scenario(store):
        if (await store.as_root("PUT", "/bkt?policy", data)).status >= 300:
            return False
        await store.as_root("GET", "/bkt?policyStatus")
        for method, target in (
            ("HEAD", f"/bkt/{'a' * 1000}"),
            ("PUT", "/bkt/k"),
            ("GET", "/bkt?prefix=a"),
        ):
            await store.handle(request(method, target, "none", more=more), Raw(b""))
        return True

    return FuzzedStore.run(scenario)
