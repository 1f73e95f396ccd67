"""Calls S3 operations as the gateway does once a request is authenticated: routed, unsigned payload, one owner."""

import base64
import hashlib
import xml.etree.ElementTree as ET
from collections.abc import Mapping
from urllib.parse import quote

import attrs
import trio

from cluster.base.access_clock import PossibleTime
from cluster.base.errors import ClusterError
from s3.authorization.access import RequestAccess
from s3.authorization.facts import RequestFacts
from s3.buckets.lookup import BucketLookup
from s3.encryption.customer_keys import require_https
from s3.errors import S3Error
from s3.operations import S3_OPERATIONS, S3Operation
from s3.policies.language import EVERYTHING, Grants
from s3.protocol.error_mapping import subject_of, translate
from s3.protocol.messages import Headers, RequestHead, Response
from s3.protocol.router import NOT_IMPLEMENTED, S3Router
from s3.protocol.unsupported import refuse_unsupported
from s3.request import Context, Identity, KeySource, S3Request
from s3.signatures.sigv4 import UNSIGNED_PAYLOAD, Verified
from tests.support.s3.fake_objects import START_MS, FakeObjects

XMLNS = "{http://s3.amazonaws.com/doc/2006-03-01/}"
BY_NAME = {operation.name: operation for operation in S3_OPERATIONS}
route = S3Router(S3_OPERATIONS).route


@attrs.define
class Raw:
    """A request body in memory."""

    data: bytes
    at: int = 0
    is_chunked: bool = False

    @property
    def length(self) -> int | None:
        return None if self.is_chunked else len(self.data)

    async def readinto(self, buffer: memoryview) -> int:
        count = min(len(buffer), len(self.data) - self.at)
        buffer[:count] = self.data[self.at : self.at + count]
        self.at += count
        return count


@attrs.frozen
class Answer:
    """A response, read to its end."""

    status: int
    headers: Mapping[str, str]
    body: bytes
    length: int | None

    @property
    def xml(self) -> ET.Element:
        return ET.fromstring(self.body.decode().replace(f' xmlns="{XMLNS[1:-1]}"', ""))

    def texts(self, path: str) -> list[str]:
        return [node.text or "" for node in self.xml.findall(path)]

    def text(self, path: str) -> str | None:
        return self.xml.findtext(path)


@attrs.define
class Client:
    """A client that calls S3 operations directly on an object store."""

    objects: FakeObjects = attrs.field(factory=FakeObjects)
    region: str = "us-east-1"  # that the operator has named
    signs_for: str = ""
    grants: Grants = EVERYTHING
    key_encryption_keys: KeySource | None = None
    scheme: str = "http"
    operations: Mapping[str, S3Operation] = BY_NAME
    context: Context = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.context = Context(
            objects=self.objects,
            region=self.region,
            now=lambda: START_MS / 1000 + 500,
            offload=trio.to_thread.run_sync,
            key_encryption_keys=self.key_encryption_keys,
        )

    async def __call__(
        self,
        method: str,
        path: str,
        query: str = "",
        *,
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
    ) -> Answer:
        """Raises S3Error as the gateway would turn it into a response."""
        items = [(name.lower().encode(), value.encode()) for name, value in (headers or {}).items()]
        is_chunked = any(name == b"transfer-encoding" for name, _ in items)
        if method in {"PUT", "POST"} and not is_chunked:
            items.append((b"content-length", str(len(body)).encode()))
        items.append((b"host", b"localhost"))
        head = RequestHead(
            method=method, path=quote(path).encode(), query=query.encode(), headers=Headers(items), remote="test",
            scheme=self.scheme,
        )  # fmt: skip
        require_https(head)
        found = route(head, ())
        if found.operation == NOT_IMPLEMENTED:
            raise S3Error("NotImplemented")
        refuse_unsupported(head, self.operations[found.operation].accepts)
        verified = Verified(
            access_key="AK", payload=UNSIGNED_PAYLOAD, presigned=False, signature="", region=self.signs_for,
        )  # fmt: skip
        identity = Identity(access_key="AK", owner="root", grants=self.grants)
        operation, context = self.operations[found.operation], self.context
        target, now = operation.target_of(found), context.now()
        facts = RequestFacts(
            identity=identity,
            verified=verified,
            head=head,
            region=self.region,
            received=now,
            now=PossibleTime.exactly(now),
        )
        access = RequestAccess(context, BucketLookup(context.objects), facts, target)
        request = S3Request(
            head=head, route=found, raw_body=Raw(body, is_chunked=is_chunked), verified=verified,
            identity=identity, request_id="0", target=target, access=access,
        )  # fmt: skip
        try:
            response = await (await operation.authorize(context, request, access))()
        except ClusterError as error:
            raise translate(error, subject_of(found, head.headers)) from error
        return await _read(response)

    async def refused(self, *args: str, **kwargs: object) -> S3Error:
        """Returns the error of a request that must fail."""
        try:
            answer = await self(*args, **kwargs)  # type: ignore[arg-type]
        except S3Error as error:
            return error
        raise AssertionError(f"answered {answer.status}")

    async def put(self, path: str, body: bytes = b"", **headers: str) -> Answer:
        return await self(
            "PUT", path, body=body, headers={k.replace("_", "-"): v for k, v in headers.items()}
        )


async def _read(response: Response) -> Answer:
    names = {name.decode().lower(): value.decode() for name, value in response.headers}
    body = response.body
    if isinstance(body, bytes):
        return Answer(response.status, names, body, response.length)
    data = bytearray()
    while (pieces := await body.next()) is not None:
        for piece in pieces:
            data += piece
    await body.aclose()
    assert len(data) == response.length
    return Answer(response.status, names, bytes(data), response.length)


def md5_header(body: bytes) -> dict[str, str]:
    return {"content-md5": base64.b64encode(hashlib.md5(body).digest()).decode()}


def etag(body: bytes) -> str:
    return f'"{hashlib.md5(body).hexdigest()}"'
