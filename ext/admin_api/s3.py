"""Serves S3 operations and ZIP archives at /api/v1/s3, streamed in both directions (ADR 39)."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial

import attrs
import trio
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import Route
from starlette.types import Receive, Scope, Send

from cluster.admin.api.base import API_PREFIX, AdminError
from cluster.base.errors import ClusterError
from cluster.base.fair_budget import FairBudget, fixed_budget
from cluster.base.requesters import Requester
from ext.admin_api.application import json_response
from ext.site import AdminSite, WebCaller
from s3.archive import Archive
from s3.browsers.inert import download_headers
from s3.delegation import ACT_AS_ACCOUNT, S3Caller, send_body
from s3.errors import S3Error
from s3.http.connection import ResponseBroken
from s3.protocol.messages import BodyError, RequestHead
from s3.request import Identity

_MAX_ARCHIVES = 4  # at a time, since each keeps the names of its members in memory
_DISCARD_SECONDS = 30.0


def s3_routes(site: AdminSite) -> list[Route]:
    """Returns the routes. They need no admin action, because the caller's S3 permissions decide."""
    path = f"{API_PREFIX}/s3"
    archives = fixed_budget(_MAX_ARCHIVES)
    return [
        Route(path, _Streaming(partial(_run, site)), methods=["GET", "PUT", "POST", "DELETE"]),
        Route(
            f"{path}/archive", _Streaming(partial(_send_archive, site, archives)), methods=["GET"]
        ),
        Route(f"{path}/archive/plan", partial(_plan_archive, site, archives)),
    ]


@attrs.frozen
class _Streaming:
    """An ASGI application for a function that sends its response itself."""

    answer: Callable[[Request, Send], Awaitable[None]]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await self.answer(Request(scope, receive), send)


class _AsgiBody:
    """The RequestBody of an ASGI request."""

    def __init__(self, request: Request, head: RequestHead) -> None:
        is_chunked = b"transfer-encoding" in head.headers
        self.length = None if is_chunked else int(head.headers.get(b"content-length") or 0)
        self.received = 0
        self._receive = request.receive
        self._pending = memoryview(b"")
        self._has_more = True

    async def readinto(self, buffer: memoryview) -> int:
        """See RequestBody."""
        while not self._pending and self._has_more:
            await self._receive_more()
        count = min(len(buffer), len(self._pending))
        buffer[:count] = self._pending[:count]
        self._pending = self._pending[count:]
        self.received += count
        return count

    async def discard(self) -> None:
        """Reads the rest of the body, for a limited time."""
        with trio.move_on_after(_DISCARD_SECONDS), suppress(BodyError):
            while self._has_more:
                await self._receive_more()

    async def _receive_more(self) -> None:
        with suppress(ClientDisconnect):
            message = await self._receive()
            if message["type"] == "http.request":
                self._pending = memoryview(message.get("body", b""))
                self._has_more = message.get("more_body", False)
                return
        raise BodyError("the client has disconnected")


async def _run(site: AdminSite, request: Request, send: Send) -> None:
    caller = await site.authenticate(request)
    head = caller.head
    body = _AsgiBody(request, head)
    response = await site.s3.handle(head, body, _s3_caller(site, request, caller))
    headers = list(response.headers)
    if response.status not in {204, 304}:
        body_bytes = len(response.body) if isinstance(response.body, bytes) else 0
        headers.append((b"Content-Length", b"%d" % (response.length or body_bytes)))
    stream = _ResponseStream(send, response.status, headers)
    # A browser reports a network error, and not the response, if it cannot send its whole body.
    if response.status >= 400 and b"origin" in head.headers:
        stream.before_start = body.discard
    with stream.reporting_failure(site, head):
        await send_body(response, stream.write, received=body.received)
        await stream.end()


async def _plan_archive(site: AdminSite, slots: FairBudget, request: Request) -> Response:
    async with _open_archive(site, slots, request) as (archive, _):
        return json_response({"objects": len(archive)})


async def _send_archive(site: AdminSite, slots: FairBudget, request: Request, send: Send) -> None:
    async with _open_archive(site, slots, request) as (archive, head):
        name = archive.prefix.rstrip("/").rpartition("/")[2] or archive.bucket
        stream = _ResponseStream(send, 200, download_headers(f"{name}.zip", "application/zip"))
        with stream.reporting_failure(site, head):
            if head.method != "HEAD":
                await archive.write(stream.write)
            await stream.end()


@asynccontextmanager
async def _open_archive(
    site: AdminSite, slots: FairBudget, request: Request
) -> AsyncIterator[tuple[Archive, RequestHead]]:
    """Lists the members that a request names, and holds one of the slots for the archive."""
    caller = await site.authenticate(request)
    query = dict(caller.head.parameters)
    requester = Requester(caller.credential.identity.arn)
    if not slots.try_acquire(requester, 1):
        raise AdminError(503, "this node is sending too many archives already: try again later")
    try:
        archive = Archive(
            site.s3,
            _s3_caller(site, request, caller),
            query.get("bucket", ""),
            query.get("prefix", ""),
            query.get("account", ""),
        )
        selected = [value for key, value in caller.head.parameters if key == "only"]
        try:
            for name in selected or [""]:  # the empty name stands for the whole prefix
                await archive.add(name)
        except S3Error as error:
            raise AdminError(error.status, error.message) from error
        yield archive, caller.head
    finally:
        slots.release(requester, 1)


def _s3_caller(site: AdminSite, request: Request, caller: WebCaller) -> S3Caller:
    """Returns a caller that is authenticated again at each later use, so that a revocation ends its work."""
    may_act_as_account = caller.may(ACT_AS_ACCOUNT)
    is_first_use = True

    async def identify() -> Identity:
        nonlocal is_first_use
        if is_first_use:
            is_first_use = False
            return caller.identity
        try:
            current = await site.authenticate(request)
        except AdminError as error:
            code = "ServiceUnavailable" if error.status == 503 else "InvalidAccessKeyId"
            raise S3Error(code, str(error), reason=str(error)) from error
        if may_act_as_account and not current.may(ACT_AS_ACCOUNT):
            raise S3Error("InvalidAccessKeyId", "Your permissions have changed. Try again.")
        return current.identity

    return S3Caller(
        identify=identify,
        may_act_as_account=may_act_as_account,
        remote=caller.head.remote,
        is_secure=caller.head.scheme == "https",
        tls=caller.head.tls,
        is_relayed=caller.head.is_relayed,
    )


@attrs.define
class _ResponseStream:
    """A response whose head is sent with its first bytes."""

    _send: Send
    _status: int
    _headers: Sequence[tuple[bytes, bytes]]
    before_start: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
    _has_started: bool = False

    async def write(self, data: bytes, *, is_last: bool = False) -> None:
        if not self._has_started:
            self._has_started = True
            await self.before_start()
            headers = [(name.lower(), value) for name, value in self._headers]
            await self._send(
                {"type": "http.response.start", "status": self._status, "headers": headers}
            )
        await self._send({"type": "http.response.body", "body": data, "more_body": not is_last})

    async def end(self) -> None:
        await self.write(b"", is_last=True)

    @contextmanager
    def reporting_failure(self, site: AdminSite, head: RequestHead) -> Iterator[None]:
        """Logs a failure of the store. The response is then left unfinished, which aborts the connection."""
        try:
            yield
        except (ClusterError, S3Error) as error:
            site.emit(
                ResponseBroken(
                    request_id=dict(self._headers).get(b"x-amz-request-id", b"").decode(),
                    remote=head.remote,
                    host=head.host,
                    path=f"{head.path.decode('latin-1')}?{head.query.decode('latin-1')}",
                    reason=f"{type(error).__name__}: {error}",
                )
            )
