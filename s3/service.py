"""The entry point of the S3 API, which takes every request through the same steps.

A request gets an id, and is then routed, authenticated, parsed, authorized, run and logged. Health checks are answered
before routing. A request with a wrong signature never reaches storage. An unsigned request is authorized like any
other.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from random import Random
from typing import Any

import attrs
import msgspec
import trio

from cluster.base.cohorts import join_cohort
from cluster.base.errors import ClusterError
from cluster.base.fair_budget import MAX_WAIT_SECONDS, holding
from cluster.base.listening import address_group
from cluster.base.path_sizes import MAX_CACHED_BUCKET_BYTES
from cluster.base.requesters import Requester, on_behalf_of
from cluster.objects.model import Bucket
from s3.answered import RequestTrace
from s3.authorization.access import RequestAccess
from s3.authorization.acting import act_as_owner
from s3.authorization.cached_buckets import CACHED_BUCKET_OPERATIONS, run_on_cached_bucket
from s3.authorization.facts import RequestFacts
from s3.authorization.reauthorization import Identify, ReauthorizedBody, identify_again
from s3.browsers.cross_origin import CorsHandler
from s3.browsers.form_upload import read_form_upload
from s3.buckets.held import HeldBuckets, LargeSettings
from s3.buckets.lookup import BucketLookup
from s3.dialect import require_reachable_key
from s3.encryption.customer_keys import require_https
from s3.errors import S3Error
from s3.http.health import HEALTH_PREFIX, Health, answer_health
from s3.http.rate_limits import RateLimits
from s3.objects.imports import ACTS_AS
from s3.operations import S3_OPERATIONS, S3Operation
from s3.ops.provenance import note_first_use
from s3.protocol.error_mapping import subject_of, translate
from s3.protocol.messages import (
    NO_BODY,
    BodyError,
    CanStartEarly,
    CountsReceived,
    EarlyStart,
    Headers,
    RequestBody,
    RequestHead,
    Response,
    http_date,
)
from s3.protocol.names import is_bucket_name
from s3.protocol.router import (
    HEALTH,
    NOT_IMPLEMENTED,
    POST_OBJECT,
    PREFLIGHT,
    Route,
    S3Router,
    host_bucket,
)
from s3.protocol.unsupported import explain_for_path, refuse_unsupported
from s3.protocol.xml import DECLARATION, XML_TYPE, element
from s3.query_protocol import signed_service
from s3.request import (
    ANONYMOUS,
    DELEGATED_SCOPE,
    Context,
    Credential,
    Credentials,
    Identity,
    Need,
    S3Request,
)
from s3.shares import COSTLY_OPERATIONS, DocumentMemory
from s3.signatures import sigv2, sigv4
from s3.signatures.presigned import session_token_of, with_headers_of_query
from s3.signatures.sigv4 import EMPTY_SHA256, UNSIGNED, UNSIGNED_PAYLOAD, Verified
from s3.sts import SessionIssuer, TokenService, is_sts_request

_SECONDS_FOR_CORS = 5
_ACTS_AS = ACTS_AS.encode()
_DATA_OPERATIONS = frozenset({"PutObject", "UploadPart"})
# In a dialect, these may be signed for any region, as on MinIO. Clients send them before they know the right one.
_READING = frozenset({"GET", "HEAD", "OPTIONS"})
_REGIONLESS_OPERATIONS = frozenset({"ListBuckets", "GetBucketLocation"})
# Answers a request that is not meant for S3. It fills in the trace, and may raise the errors of an S3 operation.
ClaimedPath = Callable[[RequestHead, RequestBody, RequestTrace], Awaitable[Response]]
# Runs a path-style request without a body, as an anonymous caller. It raises S3Error, and publishes no event.
RunAnonymously = Callable[[RequestHead], Awaitable[Response]]
HostHandler = Callable[[RequestHead, RequestTrace, RunAnonymously], Awaitable[Response]]
# Returns what answers all requests with this Host header instead of S3, or None. It is called for every request.
HostClaim = Callable[[str], HostHandler | None]
# Answers an unsigned GET of the path /, or returns None to have it refused as a ListBuckets.
FrontPage = Callable[[RequestHead], Response | None]


class Failure(msgspec.Struct, frozen=True, kw_only=True):
    """Event: a request failed with an unexpected exception. `error` carries the traceback."""

    request_id: str
    error: BaseException


@attrs.frozen(kw_only=True)
class S3ServiceSettings:
    """The operator's settings for S3."""

    region: str = ""  # for which requests must be signed; if empty, any region is accepted
    signature_v2: bool = True
    base_domains: tuple[str, ...] = ()  # their subdomains are buckets (virtual-hosted style)
    limits: RateLimits = attrs.field(factory=RateLimits)


class _AuthenticatedRequest(msgspec.Struct, frozen=True, kw_only=True):
    """What all attempts to authorize and run a request share. A stale bucket record causes a second attempt."""

    head: RequestHead
    route: Route
    verified: Verified
    identity: Identity
    identify: Identify
    operation: S3Operation[Any]
    target: Need
    received: float  # seconds since 1970
    limits: RateLimits
    start_early: Callable[[float, list[tuple[bytes, bytes]]], Awaitable[None]]
    trace: RequestTrace


class S3Service:
    """The Handler that implements the S3 API. It answers every request, even after an unexpected exception.

    `operations` are served in addition to s3.operations.S3_OPERATIONS. One with the name or the address of a built-in
    operation replaces it. With `sessions`, STS is served, too. `paths` take over the path-style requests whose paths
    begin with their keys, `services` the requests to `/` that are signed for their keys, and `hosts` whole host names.
    `check_serving` raises S3Error while the node serves no clients.
    """

    def __init__(
        self,
        context: Context,
        *,
        settings: S3ServiceSettings,
        credentials: Credentials,
        health: Health,
        rng: Random,
        emit: Callable[[object], None],
        operations: Sequence[S3Operation[Any]] = (),
        sessions: SessionIssuer | None = None,
        paths: Mapping[bytes, ClaimedPath] | None = None,
        services: Mapping[str, ClaimedPath] | None = None,
        hosts: Sequence[HostClaim] = (),
        front_pages: Sequence[FrontPage] = (),
        check_serving: Callable[[], None] = lambda: None,
    ) -> None:
        self._check_serving = check_serving
        self._front_pages = front_pages
        self._paths = paths or {}
        self._services = services or {}
        self._hosts = hosts
        self._sts = None
        if sessions is not None:
            self._sts = TokenService(credentials, sessions, context.now, context.access_now)
        self._context = context
        self._bucket_lookup = BucketLookup(context.objects)
        self._large_settings = LargeSettings()
        self._cors = CorsHandler(self._bucket_lookup, context.objects, context.default_cors)
        self._settings = settings
        self._credentials = credentials
        self._health = health
        self._rng = rng
        self._emit = emit
        self._operations = {
            operation.name: operation for operation in (*S3_OPERATIONS, *operations)
        }
        # Only the quorum round for a key validates a cached bucket, and a replaced operation may answer without one.
        replaced = {operation.name for operation in operations}
        self._use_cached_bucket = CACHED_BUCKET_OPERATIONS - replaced
        self._router = S3Router(self._operations.values())
        self._not_in_version_2 = self._router.subresources - sigv2.SIGNED_PARAMETERS

    def configure(self, settings: S3ServiceSettings) -> None:
        """Replaces the settings for the requests that follow."""
        self._settings = settings

    async def handle(
        self, head: RequestHead, body: RequestBody, identify: Identify | None = None
    ) -> Response:
        """See s3.protocol.messages.Handler. With `identify`, the request needs no signature; see s3.delegation."""
        trace = self._begin(head)
        try:
            return self._finish(await self._respond(head, body, identify, trace), trace)
        except trio.Cancelled:
            trace.abandon(body.received if isinstance(body, CountsReceived) else 0)
            raise

    async def _respond(
        self, head: RequestHead, body: RequestBody, identify: Identify | None, trace: RequestTrace
    ) -> Response:
        """Returns the answer to a request, or the response for its error."""
        request_id = trace.request_id
        try:
            if identify is None:
                response = await self._answer(head, body, trace)
            else:
                response = await self._answer_delegated(head, body, identify, trace)
        except S3Error as error:
            trace.reason = error.reason or (error.message if error.status >= 500 else "")
            _note_error(trace, error)
            if self._context.access_verdict().lag_ms:
                _explain_expiry(error)
            response = _error_response(head, error, request_id)
        except ClusterError as error:
            translated = translate(error, subject_of(trace.route, trace.headers))
            trace.reason = translated.reason
            _note_error(trace, translated)
            response = _error_response(head, translated, request_id)
        except BodyError:
            # The connection cannot be used again. The client may still read the answer.
            trace.code = "IncompleteBody"
            response = _error_response(head, S3Error("IncompleteBody"), request_id)
            response.close = True
        except Exception as error:  # noqa: BLE001 - a bug in one request must not end the connection's task
            self._emit(Failure(request_id=request_id, error=error))
            trace.reason = "internal error; the traceback is logged with this request id"
            trace.code = "InternalError"
            response = _error_response(head, S3Error("InternalError"), request_id)
        if b"origin" in head.headers:
            # Even a cancelled request must return its response, so that the caller can close the body.
            with trio.move_on_after(_SECONDS_FOR_CORS, shield=True):
                response.headers += await self._cors.headers_for(head, trace.route.bucket)
        elif trace.identity is not None:
            response.headers += self._cors.vary_for(trace.route.bucket, trace.buckets.by_name)
        return response

    def refuse(self, remote: str, status: int, code: str, message: str) -> Response:
        """See s3.protocol.messages.Handler."""
        head = RequestHead(method="-", path=b"/", query=b"", headers=Headers(()), remote=remote)
        trace = self._begin(head)
        trace.code = code
        trace.reason = message
        body = _error_body(code, message, "", trace.request_id)
        return self._finish(Response(status=status, headers=[XML_TYPE], body=body), trace)

    def _begin(self, head: RequestHead) -> RequestTrace:
        request_id = f"{self._rng.getrandbits(64):016X}"
        memory = DocumentMemory(self._context.shares.documents)
        buckets = HeldBuckets(self._large_settings)
        return RequestTrace(request_id, head, self._context.now(), self._emit, memory, buckets)

    def _finish(self, response: Response, trace: RequestTrace) -> Response:
        """Adds the headers that every response has, and arranges for the event at the end of the response."""
        response.headers += _common_headers(trace.request_id, self._context.now())
        is_explained = response.status >= 500 or trace.code == "SignatureDoesNotMatch"
        trace.reason = self._explain(trace) if is_explained else ""
        trace.begin_response(response)
        return response

    def _explain(self, trace: RequestTrace) -> str:
        """Returns the reason to log for a failure. A lost quorum is explained with the node's known faults."""
        faults = self._health.describe_faults() if trace.code == "ServiceUnavailable" else ""
        return f"{trace.reason} ({faults})" if faults else trace.reason

    async def _answer(self, head: RequestHead, body: RequestBody, trace: RequestTrace) -> Response:
        """Passes a request on the S3 port to the first handler that claims it, or else to its S3 operation."""
        for claim in self._hosts:
            if (handler := claim(head.host)) is not None:
                self._settings.limits.address.check(address_group(head.remote), trio.current_time())
                self._check_serving()
                return await handler(head, trace, partial(self._run_anonymously, trace))
        domains = self._settings.base_domains
        if head.path.startswith(HEALTH_PREFIX) and host_bucket(head, domains) is None:
            trace.route = HEALTH
            response = await answer_health(self._health, head)
            assert isinstance(response.body, bytes)
            trace.reason = response.body.decode().strip()
            return response
        self._settings.limits.address.check(address_group(head.remote), trio.current_time())
        for prefix, answer in self._paths.items():
            if head.path.startswith(prefix) and host_bucket(head, domains) is None:
                return await answer(head, body, trace)
        if head.path == b"/" and (page := self._find_front_page(head)) is not None:
            return page
        if self._sts and is_sts_request(head) and host_bucket(head, domains) is None:
            self._check_serving()
            answer = self._services.get(signed_service(head), self._sts.answer)
            return await answer(head, body, trace)
        sent = head
        head = with_headers_of_query(head)
        trace.headers = head.headers
        route = self._router.route(head, domains)
        trace.route = route
        self._check_serving()
        if route.operation == PREFLIGHT:
            return await self._cors.answer_preflight(head, route.bucket)
        if route.operation == POST_OBJECT:
            return await self._post_object(head, body, trace)
        verified, credential = await self._authenticate(sent, head, body, trace)
        await join_cohort()
        if _ACTS_AS in head.headers:
            return await self._run_as_owner(head, route, body, verified, credential, trace)
        return await self._run_signed(head, route, body, verified, credential, trace)

    async def _answer_delegated(
        self, head: RequestHead, body: RequestBody, identify: Identify, trace: RequestTrace
    ) -> Response:
        self._settings.limits.address.check(address_group(head.remote), trio.current_time())
        route = self._router.route(head)
        trace.route = route
        self._check_serving()
        identity = await identify()
        if route.operation in {PREFLIGHT, POST_OBJECT}:
            raise S3Error("NotImplemented", "Only the S3 port serves forms and preflight requests.")
        verified = delegated_signature(identity, head)
        return await self._run(head, route, body, verified, identity, identify, trace)

    def _find_front_page(self, head: RequestHead) -> Response | None:
        if head.method != "GET" or head.query or b"authorization" in head.headers:
            return None
        if host_bucket(head, self._settings.base_domains) is not None:
            return None
        for front_page in self._front_pages:
            if (response := front_page(head)) is not None:
                return response
        return None

    async def _run_anonymously(self, trace: RequestTrace, head: RequestHead) -> Response:
        """See RunAnonymously. The trace keeps the route of the client's own request."""
        route = self._router.route(head)
        own_route = trace.route
        try:
            if route.operation == PREFLIGHT:
                return await self._cors.answer_preflight(head, route.bucket)
            return await self._run_signed(head, route, NO_BODY, UNSIGNED, None, trace)
        except ClusterError as error:
            raise translate(error, subject_of(route, head.headers)) from error
        finally:
            trace.route = own_route

    def _run_signed(
        self,
        head: RequestHead,
        route: Route,
        body: RequestBody,
        verified: Verified,
        credential: Credential | None,
        trace: RequestTrace,
    ) -> Awaitable[Response]:
        identity = ANONYMOUS if credential is None else credential.identity
        identify = partial(identify_again, self._credentials, credential)
        return self._run(head, route, body, verified, identity, identify, trace)

    async def _run_as_owner(
        self,
        head: RequestHead,
        route: Route,
        body: RequestBody,
        verified: Verified,
        credential: Credential | None,
        trace: RequestTrace,
    ) -> Response:
        """Runs a request with the header ACTS_AS, which no operation accepts by itself."""
        trace.identity = None if credential is None else credential.identity
        value = head.headers.get(_ACTS_AS) or ""
        owner = act_as_owner(credential, verified, route.operation, value)

        async def identify() -> Identity:
            await identify_again(self._credentials, credential)
            return owner

        others = Headers(item for item in head.headers.items if item[0].lower() != _ACTS_AS)
        head = msgspec.structs.replace(head, headers=others)
        return await self._run(head, route, body, verified, owner, identify, trace)

    async def _run(
        self,
        head: RequestHead,
        route: Route,
        body: RequestBody,
        verified: Verified,
        identity: Identity,
        identify: Identify,
        trace: RequestTrace,
    ) -> Response:
        """Checks an authenticated request as far as that is possible without its bucket, and then attempts it."""
        context = self._context
        limits = self._settings.limits
        received = context.access_now().latest if verified.presigned else context.now()
        trace.route = route
        trace.headers = head.headers
        trace.identity = identity
        if identity.access_key:
            limits.access_key.check(identity.parent_key or identity.access_key, trio.current_time())
        operation = self._find_operation(route, identity)
        require_https(head)
        dialect = context.dialect
        if dialect and dialect.may_differ(head, route) and verified.scope != DELEGATED_SCOPE:
            get_bucket = partial(self._bucket_lookup.get, is_signed=bool(identity.access_key))
            head, route = await dialect.translate(head, route, context.objects, get_bucket)
            trace.route = route
            trace.headers = head.headers
        refuse_unsupported(head, operation.accepts)
        target = operation.target_of(route)
        authenticated = _AuthenticatedRequest(
            head=head,
            route=route,
            verified=verified,
            identity=identity,
            identify=identify,
            operation=operation,
            target=target,
            received=received,
            limits=limits,
            start_early=partial(self._start_early, head, body, route.bucket, trace.request_id),
            trace=trace,
        )
        new_access = partial(self._new_access, authenticated)
        attempt = partial(self._attempt, authenticated)
        is_short = body.length is not None and body.length <= MAX_CACHED_BUCKET_BYTES
        cached = None
        if is_short and operation.name in self._use_cached_bucket and is_bucket_name(target.bucket):
            cached = context.objects.cached_bucket(target.bucket)
        with on_behalf_of(requester_of(identity, head, route)):
            if cached is not None:
                cached = trace.buckets.hold(cached)
                return await run_on_cached_bucket(cached, body, new_access, attempt)
            return await attempt(new_access(None), body)

    def _new_access(
        self, authenticated: _AuthenticatedRequest, cached: Bucket | None
    ) -> RequestAccess:
        """Returns the authorizer for one attempt. It looks the bucket up unless it is given a cached record."""
        context = self._context
        facts = RequestFacts(
            identity=authenticated.identity,
            verified=authenticated.verified,
            head=authenticated.head,
            region=context.region,
            received=authenticated.received,
            now=context.access_now(),
        )
        held = authenticated.trace.buckets
        return RequestAccess(
            context, self._bucket_lookup, facts, authenticated.target, cached, held
        )

    async def _attempt(
        self, authenticated: _AuthenticatedRequest, access: RequestAccess, body: RequestBody
    ) -> Response:
        """Parses, authorizes and runs a request on the bucket records of `access`. Raises S3Error or ClusterError."""
        context = self._context
        operation = authenticated.operation
        route = authenticated.route
        trace = authenticated.trace
        if body.length != 0:
            body = ReauthorizedBody(body, access, authenticated.identify)
        request = S3Request(
            head=authenticated.head,
            route=route,
            raw_body=body,
            verified=authenticated.verified,
            identity=authenticated.identity,
            request_id=trace.request_id,
            target=authenticated.target,
            access=access,
            start_early=authenticated.start_early,
            memory=trace.memory,
        )
        try:
            handler = await operation.authorize(context, request, access)
            # Only authorized requests count. Otherwise anyone could exhaust the rate limit of a private bucket.
            if route.bucket is not None and access.has_granted and not trace.is_counted:
                authenticated.limits.bucket.check(route.bucket, trio.current_time())
                trace.is_counted = True
            if context.dialect and route.key and route.key.startswith(b"/"):
                await require_reachable_key(context.dialect, route, context.objects, access.bucket)
            if request.head.method not in _READING and (
                route.key or operation.name == "DeleteObjects"
            ):
                bucket = await access.look_up(request.bucket)
                if isinstance(bucket, Bucket):
                    await note_first_use(context, request, bucket)
            await join_cohort()
            return await self._call_handler(handler, operation.name, request.head, trace.memory)
        except ClusterError as error:
            if access.must_conceal(error, request.target):
                raise access.denial(is_concealing=True) from None
            raise

    async def _call_handler(
        self,
        handler: Callable[[], Awaitable[Response]],
        name: str,
        head: RequestHead,
        memory: DocumentMemory,
    ) -> Response:
        """Runs an authorized operation within its requester's shares. Raises OverloadedError beyond them."""
        if name in COSTLY_OPERATIONS:
            async with holding(self._context.shares.costly_operations, seconds=MAX_WAIT_SECONDS):
                response = await handler()
        else:
            response = await handler()
        # The result of a change cannot be refused any more, but it is proportional to the request.
        if head.method == "GET" and isinstance(response.body, bytes):
            memory.grow_to(len(response.body))
        return response

    def _find_operation(self, route: Route, identity: Identity) -> S3Operation[Any]:
        if route.operation == NOT_IMPLEMENTED:
            raise S3Error("NotImplemented" if identity.access_key else "AccessDenied")
        return self._operations[route.operation]

    async def _start_early(
        self,
        head: RequestHead,
        body: RequestBody,
        bucket: str | None,
        request_id: str,
        after_seconds: float,
        headers: list[tuple[bytes, bytes]],
    ) -> None:
        """See S3Request.keep_client_waiting."""
        if isinstance(body, CanStartEarly):
            known_headers = [XML_TYPE, *headers, *await self._cors.headers_for(head, bucket)]
            body.allow_early_start(
                EarlyStart(
                    after_seconds=after_seconds,
                    headers=lambda: (
                        known_headers + _common_headers(request_id, self._context.now())
                    ),
                    prefix=DECLARATION.encode(),
                )
            )

    async def _post_object(
        self, head: RequestHead, body: RequestBody, trace: RequestTrace
    ) -> Response:
        """Handles POST Object, the upload of an HTML form, by running it as a PutObject."""
        settings = self._settings
        form = await read_form_upload(
            head,
            body,
            trace.route,
            self._credentials,
            region=settings.region,
            signature_v2=settings.signature_v2,
            now=self._context.access_now().latest,
            keeps_raw_metadata=self._context.keeps_raw_metadata,
        )
        stored = await self._run_signed(
            form.head, form.route, form.body, form.verified, form.credential, trace
        )
        return form.answer(stored)

    async def _authenticate(
        self, sent: RequestHead, head: RequestHead, body: RequestBody, trace: RequestTrace
    ) -> tuple[Verified, Credential | None]:
        """Verifies the signature, and returns it with its credential, which is None for an unsigned request.

        `sent` is the request as it was received, and `head` also includes the headers that a presigned URL carries.
        Raises S3Error if the signature is invalid.
        """
        settings = self._settings
        route = trace.route
        lacks_hash = self._tolerates_missing_hash(sent)
        body_digest = EMPTY_SHA256 if lacks_hash else None
        signed = sigv2.parse_v2(head) or sigv4.parse(sent, body_digest=body_digest)
        if signed is None:
            payload = head.headers.get(b"x-amz-content-sha256") or UNSIGNED_PAYLOAD
            anonymous = Verified(access_key="", payload=payload, presigned=False, signature="")
            return anonymous, None
        if isinstance(signed, sigv2.SignedV2) and not settings.signature_v2:
            raise S3Error(
                "InvalidRequest",
                "Signature Version 2 is turned off here: use AWS4-HMAC-SHA256.",
            )
        # A signed header is compared with the clock as it is, or a correct step back would lock all clients out.
        now = self._context.access_now().latest if signed.presigned else self._context.now()
        credential = await self._credentials.find(signed.access_key, session_token_of(head))
        secret = None if credential is None else credential.secret
        trace.note_claim(signed.access_key, is_known=credential is not None)
        if isinstance(signed, sigv2.SignedV2):
            if signed.presigned or head.method not in {"GET", "HEAD"}:
                _require_version_4(head, self._not_in_version_2)
            if signed.presigned:
                sigv2.refuse_listing(route.operation)
            bucket = host_bucket(head, settings.base_domains)
            verified = sigv2.verify_v2(head, signed, host_bucket=bucket, secret=secret, now=now)
        else:
            is_regionless = self._context.dialect and route.operation in _REGIONLESS_OPERATIONS
            region = "" if is_regionless else settings.region
            verified = sigv4.verify(sent, signed, secret=secret, region=region, now=now)
            if lacks_hash and body.length != 0:
                _require_object_data(route)
                verified = msgspec.structs.replace(verified, payload=UNSIGNED_PAYLOAD)
        assert credential is not None  # verify has refused an unknown key
        return verified, credential

    def _tolerates_missing_hash(self, head: RequestHead) -> bool:
        """Returns whether a request with an Authorization header lacks the hash of its body, and may do so.

        curl before version 8 then signs the hash of an empty body, even if it uploads a file. Nobody can gain this by
        removing the header from another request, if that has signed the header or a body that is not empty.
        """
        dialect = self._context.dialect
        if not (dialect and dialect.accepts_missing_payload_hash):
            return False
        return b"authorization" in head.headers and b"x-amz-content-sha256" not in head.headers


def delegated_signature(identity: Identity, head: RequestHead) -> Verified:
    """Returns what stands for the signature of a delegated request. Policies that require Version 4 accept it."""
    return Verified(
        access_key=identity.access_key,
        presigned=False,
        signature="",
        scope=DELEGATED_SCOPE,
        payload=head.headers.get(b"x-amz-content-sha256") or UNSIGNED_PAYLOAD,
    )


def requester_of(identity: Identity, head: RequestHead, route: Route) -> Requester:
    """Returns the requester. All keys and sessions of a user or a role count as one, since their number is free."""
    user = f"role:{identity.role}" if identity.role else identity.user_id
    address = address_group(head.remote)
    return Requester(f"{identity.owner_id}/{user}", address, route.bucket or "", route.key or b"")


def _require_object_data(route: Route) -> None:
    """Raises S3Error unless the body is object data. An eavesdropper could replace an unsigned document."""
    if route.operation not in _DATA_OPERATIONS:
        raise S3Error(
            "InvalidRequest",
            "The signature does not cover the body. Send its SHA-256 in the header x-amz-content-sha256.",
        )


def _require_version_4(head: RequestHead, unsigned: frozenset[str]) -> None:
    """Raises S3Error for a sub-resource that Version 2 does not sign, since the holder of a URL could have added it."""
    for name, _ in head.parameters:
        if name in unsigned:
            raise S3Error("AccessDenied", f"{name} needs a request that is signed with Version 4.")


def _note_error(trace: RequestTrace, error: S3Error) -> None:
    """Notes the code of an error, and what an operator needs to know of a denial."""
    trace.code = error.code
    if error.status == 403:
        trace.denial = error.reason or error.message
    if isinstance(access_key := error.fields.get("AWSAccessKeyId"), str):
        trace.note_claim(access_key, is_known=error.code == "SignatureDoesNotMatch")


def _explain_expiry(error: S3Error) -> None:
    """Tells the client of a node whose clock may be behind why something new can have expired."""
    if error.message.endswith("expired."):
        error.message += (
            " The clock of this node may be behind, so it goes by the latest date that may be right. If the clock is "
            "right, its operator can run `storectl node accept-clock`."
        )


def _common_headers(request_id: str, now: float) -> list[tuple[bytes, bytes]]:
    return [
        (b"x-amz-request-id", request_id.encode()),
        (b"x-amz-id-2", request_id.encode()),
        (b"Date", http_date(int(now))),
        (b"Server", b"storectl"),
    ]


def _error_response(head: RequestHead, error: S3Error, request_id: str) -> Response:
    headers = list(error.headers)
    summary = (error.code, error.message)
    if error.status == 304 or head.method == "HEAD":
        return Response(status=error.status, headers=headers, length=0, error=summary)
    fields = "".join(element(name, value) for name, value in error.fields.items())
    fields += element("Resource", head.path.decode("latin-1"))
    headers.append(XML_TYPE)
    body = _error_body(error.code, explain_for_path(error, head), fields, request_id)
    return Response(status=error.status, headers=headers, body=body, error=summary)


def _error_body(code: str, message: str, fields: str, request_id: str) -> bytes:
    body = (
        f"{DECLARATION}<Error>{element('Code', code)}{element('Message', message)}{fields}"
        f"{element('RequestId', request_id)}{element('HostId', request_id)}</Error>"
    )
    return body.encode("utf-8", "replace")
