"""Follows an S3 request, and publishes one event when its response has ended.

The log, the audit log, the live feed and the metrics all consume that event.
"""

import string
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from urllib.parse import quote

import msgspec
import trio

from cluster.base.deletion_effects import DeletionEffect
from cluster.base.meters import GaugeMeter
from cluster.base.request_waits import RequestWaits, begin_waits
from cluster.objects.model import Bucket
from s3.buckets.held import HeldBuckets
from s3.protocol.messages import ReadVersion, RequestHead, Response
from s3.protocol.router import NOWHERE, QueryString, Route
from s3.protocol.version_ids import VERSION_ID
from s3.request import ANONYMOUS, Identity
from s3.shares import DocumentMemory

NO_RESPONSE = 499  # the status that nginx logs for a connection that was closed before its response
REQUESTS_IN_FLIGHT = GaugeMeter(
    "s3_requests_in_flight", "S3 requests that are being received or answered."
)

_SIGNATURE_VERSIONS = {"AWS": 2, "AWS4-HMAC-SHA256": 4}  # by the scheme of the header Authorization
# Any other parameter that has a value may be a signature or a token.
_HARMLESS_PARAMETERS = frozenset(
    {
        "delimiter",
        "encoding-type",
        "key-marker",
        "list-type",
        "marker",
        "max-keys",
        "partNumber",
        "prefix",
        "start-after",
        "uploadId",
        "versionId",
        "x-id",
        "X-Amz-Algorithm",
        "X-Amz-Date",
        "X-Amz-Expires",
    }
)


class RequestDetails(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about a request that few consumers need. They never contain a secret."""

    target: str = ""  # the path and the query, in which values that may be secret are "XXXX"
    http_version: str = "1.1"
    tls: str = ""  # such as "1.3"
    referer: str = ""  # without its query, because it may be a presigned URL
    caller_arn: str = ""
    signature_version: int | None = None  # 2 or 4, if the header or the query has a signature
    is_presigned: bool = False
    total_size: int | None = None  # in bytes, of what a successful request has read from or written


class Answered(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """Event: a request has ended, even if its client left or its response failed. It never contains a secret."""

    request_id: str
    remote: str
    method: str  # "-" if the request could not be parsed
    operation: str
    bucket: str | None
    key: str | None
    access_key: str | None
    status: int  # NO_RESPONSE if a time limit or the node's stop has cancelled the request
    code: str | None  # of an S3 error
    seconds: float  # from the end of the request's head until the kernel had the whole response
    # It is set for every 5xx status, and for a signature that a proxy may have broken.
    reason: str | None = None
    denial: str | None = None  # why the request, or a key of a DeleteObjects, was denied
    claimed_key: str | None = (
        None  # of a refused signature; only its beginning if the key is unknown
    )
    waits: RequestWaits = {}
    started: float = 0.0  # seconds since 1970
    first_byte_seconds: float = 0.0  # until the status and the headers were known
    received_bytes: int = 0  # of the request's body
    sent_bytes: int = 0  # of the response's body
    is_complete: bool = True  # the whole response was sent
    account: str | None = None
    user: str | None = None  # None for an account's own key
    version_id: str | None = None  # the version that was read, written or deleted
    named_version_id: str | None = None  # the version that a DELETE has asked for
    copy_source: str | None = None  # the header x-amz-copy-source
    deleted: Sequence[tuple[str, str | None]] = ()  # the keys and version ids of a DeleteObjects
    deletion_effects: Sequence[DeletionEffect] = ()  # of each of those, or of a DeleteObject
    read: ReadVersion | None = None  # set if a read of an object's data or attributes has succeeded
    host: str | None = None
    scheme: str = "http"
    user_agent: str | None = None
    traceparent: str | None = None  # the header of W3C Trace Context, not validated
    # The records that the request has looked up, by name. They can be large, so a consumer must not keep them.
    buckets: Mapping[str, Bucket] = {}
    details: Callable[[], RequestDetails] = RequestDetails  # computes them when it is called


class RequestTrace:
    """What is known about a request so far. The service fills it in, and uses it for error responses, too."""

    route: Route = NOWHERE
    identity: Identity | None = None
    code: str | None = None
    reason = ""  # why the request has failed
    denial: str | None = None
    _claimed_key: str | None = None
    is_counted = False  # against the rate limit of its bucket
    _status = NO_RESPONSE
    _first_byte_seconds: float | None = None
    _version_id: str | None = None
    _response_headers: Sequence[tuple[bytes, bytes]] = ()
    _length: int | None = None  # of the response
    _deleted: Sequence[tuple[str, str | None]] = ()
    _deletion_effects: Sequence[DeletionEffect] = ()
    _read: ReadVersion | None = None

    def __init__(
        self,
        request_id: str,
        head: RequestHead,
        started: float,
        emit: Callable[[object], None],
        memory: DocumentMemory,
        buckets: HeldBuckets,
    ) -> None:
        self.memory = memory  # is released when the request ends
        self.buckets = buckets  # likewise
        self.request_id = request_id
        self.headers = head.headers  # later including those that a presigned URL carries
        self._head = head
        self._started = started
        self._emit = emit
        self._began = trio.current_time()
        self._waits = begin_waits()
        REQUESTS_IN_FLIGHT.add(1)

    def note_claim(self, access_key: str, *, is_known: bool) -> None:
        """Notes the key of a signature that may be refused. An unknown one may be a secret in the wrong field."""
        self._claimed_key = access_key if is_known else f"{access_key[: len(access_key) // 3]}…"

    def begin_response(self, response: Response) -> None:
        """Makes the end of this response publish the event."""
        self._status = response.status
        self._first_byte_seconds = trio.current_time() - self._began
        for name, value in response.headers:
            if name == VERSION_ID:
                self._version_id = value.decode()
        self._response_headers = response.headers
        self._length = response.length
        self._deleted = response.deleted
        self._deletion_effects = response.deletion_effects
        self._read = response.read
        self.denial = self.denial or response.denial
        response.on_end = self._publish

    def abandon(self, received: int) -> None:
        """Publishes the event for a request that was cancelled before it had a response."""
        self._publish(received, 0, is_complete=False)

    def _publish(self, received: int, sent: int, is_complete: bool) -> None:
        head = self._head
        route = self.route
        identity = self.identity or ANONYMOUS
        seconds = trio.current_time() - self._began
        REQUESTS_IN_FLIGHT.add(-1)
        self.memory.release()
        self.buckets.release()
        first_byte_seconds = self._first_byte_seconds
        if first_byte_seconds is None:
            first_byte_seconds = seconds
        self._emit(
            Answered(
                request_id=self.request_id,
                remote=head.remote,
                method=head.method,
                operation=route.operation,
                bucket=route.bucket,
                key=None if route.key is None else route.key.decode(),
                access_key=identity.access_key or None,
                status=self._status,
                code=self.code,
                seconds=seconds,
                reason=self.reason or None,
                denial=self.denial,
                claimed_key=None if identity.access_key else self._claimed_key,
                waits=self._waits,
                started=self._started,
                first_byte_seconds=first_byte_seconds,
                received_bytes=received,
                sent_bytes=sent,
                is_complete=is_complete,
                account=identity.owner or None,
                user=(identity.actor or identity).user or None,
                version_id=self._version_id,
                named_version_id=route.query.get("versionId") if head.method == "DELETE" else None,
                copy_source=self.headers.get(b"x-amz-copy-source"),
                deleted=self._deleted,
                deletion_effects=self._deletion_effects,
                read=self._read,
                host=head.headers.get(b"host"),
                scheme=head.scheme,
                user_agent=head.headers.get(b"user-agent"),
                traceparent=head.headers.get(b"traceparent"),
                buckets=self.buckets.by_name,
                details=self._describe,
            )
        )

    def _describe(self) -> RequestDetails:
        head = self._head
        identity = self.identity or ANONYMOUS
        query = self.route.query
        shown = (_shown_parameter(name, value) for name, value in query.pairs)
        path = quote(head.path, safe=string.punctuation)
        version_in_query = _signature_version_in(query)
        scheme = (head.headers.get(b"authorization") or "").partition(" ")[0]
        return RequestDetails(
            target=f"{path}?{'&'.join(shown)}" if query.pairs else path,
            http_version=head.http_version,
            tls=head.tls,
            referer=(head.headers.get(b"referer") or "").partition("?")[0],
            caller_arn=identity.arn if identity.access_key else "",
            signature_version=version_in_query or _SIGNATURE_VERSIONS.get(scheme),
            is_presigned=version_in_query is not None,
            total_size=self._total_size() if self._status < 300 else None,
        )

    def _total_size(self) -> int | None:
        """Returns the size that the headers state. A short response has only its body, and gives None."""
        headers = self._head.headers
        if self._head.method == "PUT":
            text = headers.raw(b"x-amz-decoded-content-length") or headers.raw(b"content-length")
        else:
            text = dict(self._response_headers).get(b"Content-Range", b"").rpartition(b"/")[2]
        if text and text.isdigit() and len(text) < 20:
            return int(text)
        return self._length


def _signature_version_in(query: QueryString) -> int | None:
    if "X-Amz-Signature" in query:
        return 4
    return 2 if "Signature" in query else None


def _shown_parameter(name: str, value: str) -> str:
    encode = partial(quote, safe="", errors="surrogateescape")
    if not value:
        return encode(name)
    return f"{encode(name)}={encode(value) if name in _HARMLESS_PARAMETERS else 'XXXX'}"
