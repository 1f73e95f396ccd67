"""ListenBucketNotification, MinIO's extension of S3 that `mc watch` uses: an endless response with a line per event."""

from collections.abc import Awaitable, Callable, Sequence

import msgspec
import trio

from cluster.admin.api.base import AdminCaller, AdminError
from cluster.base.fair_budget import FairBudget, fixed_budget
from cluster.base.requesters import current_requester
from ext.notifications.api import ObjectEvent, WatchBucket, WatchPage
from ext.notifications.events import WATCHABLE_PATTERNS, event_record
from ext.notifications.watching import BucketWatch
from ext.site import S3PortSite
from s3.errors import S3Error, invalid_argument
from s3.operations import BUCKET, S3Operation
from s3.protocol.messages import Response
from s3.protocol.names import check_key
from s3.request import Context, Credential, Need, Parsed, S3Request, find_bucket
from s3.signatures.presigned import session_token_of

_MAX_LISTENERS = 32  # of one process, since each polls all nodes
_PING_SECONDS = 5.0  # also how soon a client that has left is noticed


def listen_operation(find_site: Callable[[], Awaitable[S3PortSite]]) -> S3Operation[Parsed]:
    """Returns the operation. `find_site` returns the S3 port of the process that runs it."""
    slots = fixed_budget(_MAX_LISTENERS)

    async def listen(context: Context, request: S3Request) -> Response:
        # gRPC's Watch passes its session token on. The admin interfaces remove that header.
        if request.verified.scope == "delegated" and b"x-amz-security-token" not in request.headers:
            raise S3Error("NotImplemented", "Only the S3 port serves this. Use WatchBucket.")
        # A policy that allows s3:List* also allows this action, and may not be meant to.
        if not request.identity.access_key:
            raise S3Error("AccessDenied")
        watch = _parse_watch(request)
        listing = Need("s3:ListBucket", request.bucket, arguments={"s3:prefix": watch.prefix})
        await request.access.require([listing])
        owner = (await find_bucket(request)).owner
        stream = EventStream(await find_site(), request, watch, request.region(context), owner)
        await stream.begin(slots)
        # Without the second header, nginx would hold the lines back.
        headers = [(b"Content-Type", b"application/x-ndjson"), (b"X-Accel-Buffering", b"no")]
        return Response(status=200, headers=headers, body=stream, close=True)

    return S3Operation(
        "ListenBucketNotification",
        "GET",
        BUCKET,
        query="events",
        action="s3:ListenBucketNotification",
        accepts=frozenset({"events"}),
        run=listen,
    )


def _parse_watch(request: S3Request) -> WatchBucket:
    """Leaves out events that never happen here, because `mc` also asks for the creation of buckets."""
    asked = [value for name, value in request.query.pairs if name == "events"]
    events = tuple(WATCHABLE_PATTERNS.intersection(asked))
    if not events:
        raise invalid_argument("events", asked[0], "None of these events is supported.")
    prefix = request.query.get("prefix") or ""
    suffix = request.query.get("suffix") or ""
    for part in filter(None, (prefix, suffix)):
        check_key(part.encode(errors="surrogateescape"))
    return WatchBucket(request.bucket, prefix, suffix, events)


class EventStream:
    """The Reader of the response. It ends when the caller loses its permission, or the events cannot be read."""

    def __init__(
        self, site: S3PortSite, request: S3Request, watch: WatchBucket, region: str, owner: str
    ) -> None:
        self._site = site
        self._request = request
        self._region = region
        self._owner = owner
        identity = request.identity
        caller = AdminCaller(
            "s3",
            identity.arn,
            user=identity.user,
            access_key=identity.access_key,
            remote=request.head.remote,
        )
        self._watch = BucketWatch(site.execute, caller, watch)
        self._secret = ""  # with which the request was signed
        self._requester = current_requester()
        self._slots: FairBudget | None = None
        self._ping_at = trio.current_time() + _PING_SECONDS

    async def begin(self, slots: FairBudget) -> None:
        """Begins the watch, and takes a slot until `aclose`. Raises S3Error or UnavailableError."""
        self._secret = (await self._find_credential()).secret
        try:
            await self._watch.next()
        except AdminError as error:
            raise S3Error("ServiceUnavailable", reason=str(error)) from error
        if not slots.try_acquire(self._requester, 1):
            raise S3Error("SlowDown", "Too many clients are listening for events.")
        self._slots = slots

    async def next(self) -> Sequence[memoryview] | None:
        """See Reader."""
        try:
            page = await self.next_page()
        except S3Error:
            return None  # clients connect again, and then get the reason
        if page is None:
            return []
        if not page.events:
            return [_line_of([])]  # a ping, which fails if the client has left
        return [_line_of([self._record_of(event)]) for event in page.events]

    async def next_page(self) -> WatchPage | None:
        """Waits half a second, and returns the events, or None if there is no news. Raises S3Error or ClusterError."""
        try:
            page = await self._watch.next()
        except AdminError as error:
            raise S3Error("ServiceUnavailable", reason=str(error)) from error
        has_news = page.events or page.skipped or page.unreachable
        if not has_news and trio.current_time() < self._ping_at:
            return None
        await self._authorize_again()
        self._ping_at = trio.current_time() + _PING_SECONDS
        return page

    def give_back(self, unsent: list[memoryview]) -> None:
        """See Reader. A body without a length is always sent completely."""
        assert not unsent

    async def aclose(self) -> None:
        """See Reader."""
        slots = self._slots
        self._slots = None
        if slots is not None:
            slots.release(self._requester, 1)

    def _record_of(self, event: ObjectEvent) -> dict[str, object]:
        """Unlike AWS, MinIO's clients expect the prefix of the event's name, and a key that is not encoded."""
        record = event_record(event, rule="", region=self._region, owner=self._owner)
        record["s3"]["object"]["key"] = event.key
        return record | {"eventName": event.name, "source": {"host": event.remote}}

    async def _find_credential(self) -> Credential:
        request = self._request
        token = session_token_of(request.head)
        credential = await self._site.credentials.find(request.identity.access_key, token)
        if credential is None:
            raise S3Error("InvalidAccessKeyId", AWSAccessKeyId=request.identity.access_key)
        return credential

    async def _authorize_again(self) -> None:
        current = await self._find_credential()
        if current.secret != self._secret:
            raise S3Error("AccessDenied")
        await self._request.access.renew(current.identity)


def _line_of(records: list[dict[str, object]]) -> memoryview:
    return memoryview(msgspec.json.encode({"Records": records}) + b"\n")
