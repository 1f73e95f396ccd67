"""Runs S3 operations on behalf of a caller whom an admin interface has authenticated (ADR 39).

Such a request passes through the same S3Service as one on the S3 port, so policies, quotas, locks, rate limits and
events apply to it in the same way. Only its address and its authentication differ.
"""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from urllib.parse import quote, urlencode
from xml.etree import ElementTree as ET

import attrs
import trio

from cluster.base.errors import NotFoundError
from cluster.base.ids import DEFAULT_ACCOUNT
from cluster.objects.model import Reader
from s3.authorization.access import RequestAccess
from s3.authorization.facts import RequestFacts
from s3.authorization.reauthorization import Identify
from s3.browsers.inert import PREVIEW_TYPES, inert_headers
from s3.buckets.lookup import BucketLookup
from s3.buckets.ownership import bucket_owner_id
from s3.buckets.replication import USE_REMOTE
from s3.errors import S3Error, invalid_argument
from s3.policies.language import EVERYTHING, Grants, Statements, allow_everywhere, parse_policy
from s3.protocol.messages import NO_BODY, Headers, RequestBody, RequestHead, Response
from s3.protocol.router import QueryString, Route
from s3.request import Context, Identity, Need, S3Request
from s3.service import S3Service, delegated_signature

ACT_AS_ACCOUNT = "admin:ActAsAccount"  # the IAM action that the parameter `account` needs
BUCKET_OWNER = "*"  # as `account`, the account that owns the bucket
_ADDRESS = ("bucket", "key", "account")
_OWN_PARAMETERS = frozenset({*_ADDRESS, "preview"})  # all others belong to the S3 operation
# These headers belong to the admin interface. Without Origin, a bucket's CORS rules cannot open that interface.
_NOT_PASSED_ON = frozenset(
    {
        b"authorization",
        b"cookie",
        b"origin",
        b"x-amz-date",
        b"x-amz-security-token",
    }
)
_COPIED_BYTES = 256 * 1024
_CLOSE_SECONDS = 5.0


@attrs.frozen(kw_only=True)
class S3Caller:
    """An authenticated caller of an admin interface.

    Attributes:
        identify: Returns the caller's identity. It is called for each request, and again at the end of its body.
        may_act_as_account: Whether the caller is allowed ACT_AS_ACCOUNT.
        remote: The client's IP address, for aws:SourceIp.
        is_secure: Whether nobody else can read the connection, for aws:SecureTransport and for SSE-C.
        tls: The client's TLS version, such as "1.3", or empty if it is not known.
        is_relayed: See RequestHead.
    """

    identify: Identify
    may_act_as_account: bool = False
    remote: str
    is_secure: bool
    tls: str = ""
    is_relayed: bool = False


@attrs.frozen
class S3Call:
    """An S3 request without its body.

    Attributes:
        method: The HTTP method.
        bucket: The bucket, or None for ListBuckets.
        key: The object key, or None for a request about the bucket.
        query: The decoded parameters of the S3 operation, such as `("versioning", "")`.
        headers: The headers of the S3 operation.
        account: The account whose root user the caller acts as, or BUCKET_OWNER. Callers keep their own identity if
            this is empty or names their own account, and for BUCKET_OWNER if they are not allowed ACT_AS_ACCOUNT.
    """

    method: str
    bucket: str | None = None
    key: str | None = None
    query: tuple[tuple[str, str], ...] = attrs.field(default=(), kw_only=True)
    headers: Headers = attrs.field(default=Headers(()), kw_only=True)
    account: str = attrs.field(default="", kw_only=True)


class DelegatedS3:
    """The S3 API of one process, for admin callers. Its coroutines answer errors with S3's error responses.

    The caller must pass each response to `send_body`, which frees its buffers and publishes the event of the request.
    """

    def __init__(
        self, service: S3Service, context: Context, refusal: Callable[[], str] = str
    ) -> None:
        self._service = service
        self.context = context
        self._refusal = refusal
        self._buckets = BucketLookup(context.objects)

    @property
    def default_origins(self) -> list[str] | None:
        """The patterns of the origins whose pages may use the buckets that have no CORS rules, or None if unknown."""
        default = self.context.default_cors
        return [] if default is None else getattr(default, "origins", None)

    def with_refusal(self, refusal: Callable[[], str]) -> DelegatedS3:
        """Returns the same API, which answers 503 whenever `refusal` returns a reason."""
        return DelegatedS3(self._service, self.context, refusal)

    async def run(self, call: S3Call, caller: S3Caller, body: RequestBody = NO_BODY) -> Response:
        """Runs an operation, and returns the response that the S3 port would send."""
        identify = partial(self._identify, call, caller)
        return await self._service.handle(_head_of(call, caller), body, identify)

    async def admit(self, call: S3Call, caller: S3Caller) -> S3Request:
        """Runs a listing, and returns a request with whose `access` the caller's own work on the bucket is authorized.

        The listing counts for rate limits, and is audited. Raises its S3Error, or ClusterError.
        """
        response = await self.run(call, caller)
        response.end(received=0, sent=0, is_complete=True)
        if response.error is not None:
            raise S3Error(*response.error)
        identity = await self._identify(call, caller)
        head = _head_of(call, caller)
        verified = delegated_signature(identity, head)
        now = self.context.access_now()
        facts = RequestFacts(
            identity=identity,
            verified=verified,
            head=head,
            region=self.context.region,
            received=now.latest,
            now=now,
        )
        target = Need("s3:ListBucket", call.bucket or "")
        return S3Request(
            head=head,
            route=Route(operation="-", bucket=call.bucket, key=None, query=QueryString(())),
            raw_body=NO_BODY,
            verified=verified,
            identity=identity,
            request_id=dict(response.headers)[b"x-amz-request-id"].decode(),
            target=target,
            access=RequestAccess(self.context, self._buckets, facts, target),
        )

    async def handle(self, head: RequestHead, body: RequestBody, caller: S3Caller) -> Response:
        """Answers an HTTP request whose query names the bucket, the key and the account; see docs/admin-api.md.

        A browser never treats the response as active content, whatever the object and its metadata are.
        """
        named = dict(head.parameters)
        query = tuple(
            (name, value) for name, value in head.parameters if name not in _OWN_PARAMETERS
        )
        headers = Headers(
            (name, value) for name, value in head.headers.items if name not in _NOT_PASSED_ON
        )
        call = S3Call(
            head.method,
            named.get("bucket"),
            named.get("key"),
            query=query,
            headers=headers,
            account=named.get("account", ""),
        )

        async def identify() -> Identity:
            _check_parameters(head, named)
            return await caller.identify()

        response = await self.run(call, attrs.evolve(caller, identify=identify), body)
        response.headers = inert_headers(response.headers, call.key, named.get("preview"))
        return response

    def record_refusal(self, remote: str, error: S3Error) -> None:
        """Publishes the event for a caller that was refused before it could say what it wants."""
        response = self._service.refuse(remote, error.status, error.code, error.message)
        response.end(received=0, sent=0, is_complete=True)

    async def _identify(self, call: S3Call, caller: S3Caller) -> Identity:
        """Returns the identity with which a call is authorized. Raises S3Error or ClusterError."""
        if reason := self._refusal():
            raise S3Error("ServiceUnavailable", reason, reason=reason)
        # An empty key must not turn DeleteObject into DeleteBucket.
        if call.bucket == "" or call.key == "" or (call.key and call.bucket is None):
            raise S3Error("InvalidRequest", "The name of the bucket or the key is empty.")
        identity = await caller.identify()
        if call.account in {"", identity.owner}:
            return identity
        if not caller.may_act_as_account:
            if call.account == BUCKET_OWNER:
                return identity
            raise S3Error("AccessDenied", f"Acting as another account needs {ACT_AS_ACCOUNT}.")
        account, account_id = await self._find_account(call, identity)
        if account_id == identity.owner_id:
            return identity
        # The root key pair can replace every bucket policy, so a Deny that names it would only break `storectl export`.
        is_root = identity.grants.everything and not identity.grants.limits
        return Identity(
            access_key=identity.access_key,
            owner=account,
            owner_id=account_id,
            grants=_keep_restrictions(identity.grants),
            claims=identity.claims,
            ldap=identity.ldap,
            parent_key=identity.parent_key,
            actor=None if is_root else identity,
            stands_for_root_key=identity.is_root_key,
        )

    async def _find_account(self, call: S3Call, identity: Identity) -> tuple[str, str]:
        """Returns the name and the id of the account that a call names."""
        if call.account == BUCKET_OWNER:
            try:
                bucket = await self._buckets.get(call.bucket or "", is_signed=True)
            except NotFoundError:
                return identity.owner, identity.owner_id
            return bucket.owner, bucket_owner_id(bucket)
        account_id = await self.context.find_id(call.account, "")
        if account_id is None:
            raise invalid_argument("account", call.account, "There is no such account.")
        return call.account, account_id


def _keep_restrictions(own: Grants) -> Grants:
    """Returns the grants of a root user, less what the caller's policies deny, and what its key or session excludes."""
    denials = own.statements.denials()
    if not denials:
        return Grants(everything=True, limits=own.limits)
    all_but_denied = Statements((*parse_policy(allow_everywhere("s3:*", USE_REMOTE)), *denials))
    return Grants(everything=True, limits=(*own.limits, all_but_denied))


def local_caller(name: str) -> S3Caller:
    """Returns the caller for an operator on the admin socket, such as "uid=1000", who counts as the root user."""
    identity = Identity(access_key=f"local:{name}", owner=DEFAULT_ACCOUNT, grants=EVERYTHING)

    async def identify() -> Identity:
        return identity

    return S3Caller(identify=identify, may_act_as_account=True, remote="127.0.0.1", is_secure=True)


async def send_body(
    response: Response, send: Callable[[bytes], Awaitable[None]], *, received: int = 0
) -> None:
    """Passes the body of a response to `send` in bounded pieces, and ends the response in any case.

    `received` is the number of bytes that were read from the request's body. Raises ClusterError if a read fails.
    """
    body = response.body
    sent = 0
    is_complete = False
    try:
        if isinstance(body, bytes):
            await send(body)
            sent = len(body)
        else:
            while data := await copy_next(body):
                await send(data)
                sent += len(data)
        is_complete = True
    finally:
        response.end(received=received, sent=sent, is_complete=is_complete)
        if not isinstance(body, bytes):
            with trio.move_on_after(_CLOSE_SECONDS, shield=True):
                await body.aclose()


def read_document(response: Response, *, received: int = 0) -> ET.Element:
    """Ends a response that is not a stream, and returns its XML, which may be empty. Raises S3Error for an error."""
    body = response.body
    assert isinstance(body, bytes)
    response.end(received=received, sent=len(body), is_complete=True)
    if response.error is not None:
        raise S3Error(*response.error)
    return ET.fromstring(body or b"<Empty/>")  # noqa: S314 - this process has written it


async def copy_next(body: Reader, limit: int = _COPIED_BYTES) -> bytes:
    """Returns a copy of the next bytes of a body, at most `limit`, or b"" at its end. Raises ClusterError.

    The rest goes back to the store at once, so a caller that waits for a slow client holds none of its buffers.
    """
    buffers = await body.next()
    if buffers is None:
        return b""
    taken = []
    unsent = []
    left = limit
    for buffer in buffers:
        taken.append(buffer[:left])
        if len(buffer) > left:
            unsent.append(buffer[left:])
        left = max(0, left - len(buffer))
    data = b"".join(taken)
    body.give_back(unsent)
    return data


def _check_parameters(head: RequestHead, named: Mapping[str, str]) -> None:
    """Raises S3Error for an unsafe preview, and for a repeated parameter, whose order no signature covers."""
    names = [name for name, _ in head.parameters]
    for name in _ADDRESS:
        if names.count(name) > 1:
            raise invalid_argument(name, named[name], f"The parameter {name} is repeated.")
    if "preview" in named and named["preview"] not in PREVIEW_TYPES:
        raise invalid_argument("preview", named["preview"], "This type cannot be previewed.")


def _head_of(call: S3Call, caller: S3Caller) -> RequestHead:
    names = (name for name in (call.bucket, call.key) if name is not None)
    path = "/".join(quote(name, safe="", errors="surrogateescape") for name in names)
    return RequestHead(
        method=call.method,
        path=f"/{path}".encode(),
        query=urlencode(call.query, errors="surrogateescape").encode(),
        headers=call.headers,
        remote=caller.remote,
        scheme="https" if caller.is_secure else "http",
        tls=caller.tls,
        is_relayed=caller.is_relayed,
    )
