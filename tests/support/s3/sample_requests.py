"""A small store, a successful request for every operation, and ways to send one through the gateway."""

import base64
import copy
import functools
import hashlib
import hmac
import json
import random
from collections.abc import Mapping
from urllib.parse import quote, urlencode

import attrs
import trio
from msgspec.structs import replace

from s3.http.proxies import TrustedProxies
from s3.operations import OBJECT, S3_OPERATIONS, SERVICE
from s3.policies.language import EVERYTHING, grants_of
from s3.protocol.messages import Headers, RequestHead
from s3.request import Context, Credential, Identity
from s3.service import Failure, S3Service, S3ServiceSettings
from s3.signatures import sigv4
from tests.support.s3.client import Client, Raw, etag, md5_header
from tests.support.s3.forms import BOUNDARY, encode
from tests.support.s3.keys import NamedKeys
from tests.support.s3.service import ACCESS, DATE, NOW, SECRET, FixedHealth, OneKey

CONTENT = b"content"
EVERYBODY = "http://acs.amazonaws.com/groups/global/AllUsers"
UNTIL = "2013-06-01T00:00:00Z"
_KEY = bytes(32)
CUSTOMER_KEY = {
    "x-amz-server-side-encryption-customer-algorithm": "AES256",
    "x-amz-server-side-encryption-customer-key": base64.b64encode(_KEY).decode(),
    "x-amz-server-side-encryption-customer-key-md5": md5_header(_KEY)["content-md5"],
}


def policy_text(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def rule(effect, action, resource="*", condition=None, **more):
    return {
        "Effect": effect,
        "Action": action,
        "Resource": resource,
        "Condition": condition or {},
    } | more


def user_with(*statements):
    return grants_of((policy_text(*statements),) if statements else ())


def tagging(**tags):
    rows = "".join(
        f"<Tag><Key>{key}</Key><Value>{value}</Value></Tag>" for key, value in tags.items()
    )
    return f"<Tagging><TagSet>{rows}</TagSet></Tagging>"


@attrs.frozen
class Sample:
    """A request. "{version}" and "{upload}" stand for the ids in the store, and `fields` make it a form."""

    method: str
    path: str
    query: tuple[tuple[str, str], ...] = ()
    headers: Mapping[str, str] = {}
    body: str = ""
    host: str = "h"
    is_presigned: bool = False
    is_overencoded: bool = False
    fields: Mapping[str, str] | None = None

    def adding(self, headers=None, **query):
        return attrs.evolve(
            self, headers={**self.headers, **(headers or {})}, query=(*self.query, *query.items())
        )


_BODIES = {
    "CreateBucket": (
        "<CreateBucketConfiguration>"
        "<LocationConstraint>eu</LocationConstraint></CreateBucketConfiguration>"
    ),
    "CompleteMultipartUpload":
        f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag(CONTENT)}</ETag></Part></CompleteMultipartUpload>",
    "DeleteObjects": "<Delete><Object><Key>k</Key></Object></Delete>",
    "PutBucketAcl": "<AccessControlPolicy><AccessControlList/></AccessControlPolicy>",
    "PutBucketCors":
        "<CORSConfiguration><CORSRule><AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod></CORSRule></CORSConfiguration>",
    "PutBucketEncryption":
        "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>"
        "</ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>",
    "PutBucketLifecycle":
        "<LifecycleConfiguration><Rule><ID>r</ID><Filter/><Status>Enabled</Status><Expiration><Days>1</Days></Expiration></Rule>"
        "</LifecycleConfiguration>",
    "PutBucketOwnershipControls": (
        "<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule>"
        "</OwnershipControls>"
    ),
    "PutBucketPolicy": policy_text(rule("Allow", "s3:GetObject", "arn:aws:s3:::bkt/public", Principal="*")),
    "PutBucketTagging": tagging(team="hr"),
    "PutBucketVersioning": "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>",
    "PutObject": "new",
    "PutObjectAcl": "<AccessControlPolicy><AccessControlList/></AccessControlPolicy>",
    "PutObjectLegalHold": "<LegalHold><Status>ON</Status></LegalHold>",
    "PutObjectLockConfiguration": (
        "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>"
        "</ObjectLockConfiguration>"
    ),
    "PutObjectRetention": f"<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>{UNTIL}</RetainUntilDate></Retention>",
    "PutObjectTagging": tagging(team="hr"),
    "PutPublicAccessBlock": (
        "<PublicAccessBlockConfiguration>"
        "<BlockPublicAcls>true</BlockPublicAcls></PublicAccessBlockConfiguration>"
    ),
    "UploadPart": "new",
}  # fmt: skip
_PATHS = {"CreateBucket": "/new", "DeleteBucket": "/empty"}


def _sample(operation):
    name = operation.name
    path = _PATHS.get(name) or {SERVICE: "/", OBJECT: "/bkt/k"}.get(operation.target, "/bkt")
    query = (
        {operation.query: "{upload}" if operation.query == "uploadId" else ""}
        if operation.query
        else {}
    )
    query |= {"partNumber": "2"} if name.startswith("UploadPart") else {}
    query |= {operation.query: "created"} if name == "PutBucketProvenance" else {}
    query |= {"list-type": "2"} if name == "ListObjectsV2" else {}
    headers = {"x-amz-copy-source": "bkt/a%20b"} if "Copy" in name else {}
    headers |= {"x-amz-object-attributes": "ETag"} if name == "GetObjectAttributes" else {}
    if name == "PutReplicaAttributes":
        headers |= {"x-amz-storectl-version": "{version}", "x-amz-storectl-changed": "1,1,1"}
    return Sample(operation.method, path, tuple(query.items()), headers, _BODIES.get(name, ""))


SAMPLES = {operation.name: _sample(operation) for operation in S3_OPERATIONS}


@functools.cache
def _first_store():
    async def fill():
        client = Client()
        await client("PUT", "/empty")
        await client("PUT", "/bkt", headers={"x-amz-bucket-object-lock-enabled": "true"})
        described = {"x-amz-tagging": "old=tag", "content-type": "a/b"}
        await client("PUT", "/bkt/a b", body=b"source", headers=described)
        version = (await client("PUT", "/bkt/k", body=CONTENT, headers=described)).headers[
            "x-amz-version-id"
        ]
        await client("PUT", "/bkt/k", body=CONTENT, headers=described)
        upload = (await client("POST", "/bkt/k", "uploads")).text("UploadId")
        await client("PUT", "/bkt/k", f"uploadId={upload}&partNumber=1", body=CONTENT)
        return client.objects, {"{version}": version, "{upload}": upload}

    return trio.run(fill)


_first_store()  # now, because tests run inside an event loop


class Store:
    """A fresh copy of the store behind a gateway. The one access key is that of a user with these grants."""

    def __init__(self, grants=EVERYTHING, extension=None, **settings):
        first, ids = _first_store()
        self.objects = attrs.evolve(
            first, **{k: copy.copy(v) for k, v in attrs.asdict(first, recurse=False).items()}
        )
        self.ids, self.events, self.keys = dict(ids), [], OneKey(None)
        self.grant(grants)
        context = Context(
            objects=self.objects,
            region="",
            now=lambda: NOW,
            offload=trio.to_thread.run_sync,
            key_encryption_keys=NamedKeys(),
            dialect=extension and extension.s3_dialect,
            ignores_public_acls=bool(extension and extension.ignores_public_acls),
        )
        self.gateway = S3Service(
            context, settings=S3ServiceSettings(base_domains=("s3.test",), **settings), credentials=self.keys,
            health=FixedHealth(), rng=random.Random(1), emit=self.events.append,
            operations=extension.s3_operations if extension else (),
        )  # fmt: skip

    def grant(self, grants):
        identity = Identity(
            access_key=ACCESS,
            owner="root",
            owner_id="root",
            user="ann",
            user_id="ann",
            grants=grants,
        )
        self.keys.credential = Credential(identity=identity, secret=SECRET)

    async def set_policy(self, *statements):
        await Client(self.objects)("PUT", "/bkt", "policy", body=policy_text(*statements).encode())

    def content(self):
        """Everything that is stored."""
        return [
            dict(table) for table in (self.objects.buckets, self.objects.rows, self.objects.parts)
        ]

    async def send(self, sample, *, is_signed=True, make_body=Raw):
        head, body = self._encode(sample, is_signed)
        response = await self.gateway.handle(head, make_body(body))
        response.end(received=len(body), sent=0, is_complete=True)  # publishes the event
        for event in self.events:
            if isinstance(event, Failure):
                raise event.error
        return response

    def _fill(self, text):
        for name, value in self.ids.items():
            text = text.replace(name, value)
        return text

    def _encode(self, sample, is_signed):
        body, path = self._fill(sample.body).encode(), sample.path
        headers = {"host": sample.host, "user-agent": "test", "referer": "https://page"}
        headers |= {name: self._fill(value) for name, value in sample.headers.items()}
        query = [(name, self._fill(value)) for name, value in sample.query]
        if sample.fields is not None:
            body = encode(_signed_form(sample.fields) if is_signed else sample.fields, body)
            headers["content-type"] = f"multipart/form-data; boundary={BOUNDARY}"
        elif body:
            headers |= md5_header(body)
        if sample.is_presigned:
            query += [
                (name, headers.pop(name)) for name in list(headers) if name.startswith("x-amz-")
            ]
        headers["content-length"] = str(len(body))
        head = RequestHead(
            method=sample.method, path=path.encode(), query=urlencode(query, quote_via=quote).encode(),
            headers=Headers((name.encode(), value.encode()) for name, value in headers.items()),
            remote="10.0.0.1", scheme="https", tls="1.3",
        )  # fmt: skip
        head = TrustedProxies().resolve(head)
        if is_signed and sample.fields is None:
            head = _presigned(head) if sample.is_presigned else _signed(head)
        if sample.is_overencoded:
            escaped = "&".join(
                f"{_escape(name)}={_escape(value)}" for name, value in reversed(head.parameters)
            )
            head = replace(head, query=escaped.encode())
        return head, body


def _escape(text):
    return "".join(f"%{byte:02x}" for byte in text.encode())


_SCOPE = sigv4.Scope(access_key=ACCESS, date=DATE[:8], region="us-east-1", service="s3")
_OF_SIGNATURE = {
    "X-Amz-Algorithm": sigv4.ALGORITHM,
    "X-Amz-Credential": f"{ACCESS}/{_SCOPE.text}",
    "X-Amz-Date": DATE,
}


def _signature(text):
    return hmac.digest(
        sigv4.signing_key(SECRET, _SCOPE.date, _SCOPE.region), text.encode(), "sha256"
    ).hex()


def _signed(head):
    added = sigv4.sign_request(
        head,
        access_key=ACCESS,
        secret=SECRET,
        region=_SCOPE.region,
        amz_date=DATE,
        payload=sigv4.UNSIGNED_PAYLOAD,
    )
    return replace(head, headers=Headers((*head.headers.items, *added)))


def _presigned(head):
    more = urlencode(_OF_SIGNATURE | {"X-Amz-Expires": 60, "X-Amz-SignedHeaders": "host"})
    head = replace(head, query=head.query + f"&{more}".encode())
    signed = sigv4.Signed(
        scope=_SCOPE,
        amz_date=DATE,
        signed_headers=("host",),
        signature="",
        payload=sigv4.UNSIGNED_PAYLOAD,
        presigned=True,
    )
    digest = hashlib.sha256(sigv4.canonical_request(head, signed).encode()).hexdigest()
    signature = _signature(f"{sigv4.ALGORITHM}\n{DATE}\n{_SCOPE.text}\n{digest}")
    return replace(head, query=head.query + f"&X-Amz-Signature={signature}".encode())


def _signed_form(fields):
    fields = {**_OF_SIGNATURE, **fields}
    conditions = [{"bucket": "bkt"}, *({name: value} for name, value in fields.items())]
    text = base64.b64encode(
        json.dumps({"expiration": UNTIL, "conditions": conditions}).encode()
    ).decode()
    return fields | {"policy": text, "x-amz-signature": _signature(text)}


def form(**fields):
    """The upload of SAMPLES["PutObject"] as a form."""
    return Sample(
        "POST",
        "/bkt",
        body="new",
        fields={"key": "k"} | {k.replace("_", "-"): v for k, v in fields.items()},
    )
