"""Serves one HTTP/1.1 connection.

guard.py has h11 parse each request head, body.py reads the body, and responses.py formats the head of the response.
Responses bypass h11, because its writer costs more than the rest of a small GET. Each request therefore needs a new h11
parser.
"""

import math
from abc import abstractmethod
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress

import h11
import msgspec
import trio

from cluster.base.cohorts import join_cohort
from cluster.base.errors import ClusterError
from cluster.objects.model import Reader
from s3.http.body import ConnectionBody
from s3.http.client_socket import ClientSocket
from s3.http.guard import MAX_HEAD_BYTES, HeadError, check_incomplete_head, parse_head
from s3.http.lingering import linger
from s3.http.responses import LAST_CHUNK, EarlyResponse, as_chunk, response_head, stream_head
from s3.protocol.messages import BodyError, EarlyStart, Handler, RequestHead, Response

_CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"


class ResponseBroken(msgspec.Struct, frozen=True, kw_only=True):
    """Event: the server failed while sending a response, so the client got a truncated one and was disconnected."""

    request_id: str
    remote: str
    host: str
    path: str  # as in the request, percent-encoded
    reason: str


class SlowClientDisconnected(msgspec.Struct, frozen=True, kw_only=True):
    """Event: a connection was closed because its client stalled in the middle of a request or response."""

    remote: str
    method: str
    host: str
    path: str  # as in the request, percent-encoded
    reason: str


class Responder:
    """An application that sends its responses itself, whereas a Handler returns them.

    It also decides which requests matter: until it sets `Connection.is_protected`, a new connection may displace one.
    It is no ABC, because each request asks `isinstance`, which would then call a Python function.
    """

    @abstractmethod
    async def respond(
        self,
        connection: Connection,
        head: RequestHead,
        body: ConnectionBody,
        parser: h11.Connection,
    ) -> None:
        """Frames a response with `parser`, and passes it to `Connection.send_response`. May raise HeadError before."""

    @abstractmethod
    def refuse(self, remote: str, status: int, code: str, message: str) -> Response:
        """See Handler."""


class Connection:
    """The connection of one client. The server reads `busy`, `since` and `progress` to find idle and slow clients."""

    def __init__(
        self,
        client: ClientSocket,
        handler: Handler | Responder,
        remote: str,
        emit: Callable[[object], None],
        resolve: Callable[[RequestHead], RequestHead],
        note_idle: Callable[..., None],
        admit: Callable[[Connection, RequestHead], AbstractContextManager[object]],
    ) -> None:
        self._admit = admit  # surrounds each request, or refuses it with HeadError
        self._client = client
        self._handler = handler
        self.remote = remote
        self._emit = emit
        self._resolve = resolve  # finds the client behind a proxy
        self._note_idle = note_idle  # called with this connection and `is_idle` by `is_protected`
        self._tls = ""  # see RequestHead
        self._pending = bytearray()  # received but not yet parsed
        self.scope = trio.CancelScope()
        self.requests = 0
        self.busy = False  # a request is being read or answered
        self._is_protected = False
        self.closing = False  # the server stops, so the connection ends after the current request
        # The next response tells the client to reconnect. Unlike closing an idle connection, that can fail no request.
        self.is_leaving = False
        self.progress = client.progress
        self.since = trio.current_time()  # when the current phase began
        self.reading_head = False  # or waiting for the TLS handshake, which has the same time limit
        self.is_download = False  # the current or last response is that of a successful GET
        self._head: RequestHead | None = None  # of the current or last request
        self._is_handling = False  # the handler has yet to return the response
        self._early: EarlyResponse | None = None
        self._early_unsent = b""
        self._sent = 0  # bytes of the body of the current response

    @property
    def is_protected(self) -> bool:
        """Whether no new connection may displace this one. It ends with each request."""
        return self._is_protected

    @is_protected.setter
    def is_protected(self, is_protected: bool) -> None:
        if is_protected != self._is_protected:
            self._note_idle(self, is_idle=not is_protected)
        self._is_protected = is_protected

    async def serve(self) -> None:
        """Answers requests until a response ends the connection, or the client disconnects or sends a malformed one.

        It raises only for a bug in the server.
        """
        with self.scope, suppress(BodyError):  # caused by the client
            self.reading_head = True
            self._tls = await self._client.handshake()
            self._begin_phase(busy=False, handling=False)
            try:
                while not self.closing:
                    if not await self._serve_one():
                        break
            except HeadError as error:
                await self._refuse(error)
        if not self.busy:  # a truncated response must not look complete
            self._client.announce_end()

    async def _serve_one(self) -> bool:
        """Answers one request, and returns whether the connection can be reused."""
        raw = await self._receive_head()
        if raw is None:
            return False
        self.requests += 1
        head, parser = parse_head(raw, self.remote, self._tls)
        head = self._resolve(head)
        self._head = head
        self.is_download = False
        with self._admit(self, head):
            body = ConnectionBody(self, head, parser)
            if body.wants_continue and body.is_read:
                # The body is empty, but without "100 Continue" botocore misreads the next response on the connection.
                await self.send_continue()
            self._begin_phase(busy=True, handling=True)
            if isinstance(self._handler, Responder):
                await self._handler.respond(self, head, body, parser)
                return await self._end_exchange(body, parser)
            return await self._answer(self._handler, head, body)

    async def _end_exchange(self, body: ConnectionBody, parser: h11.Connection) -> bool:
        """Ends a request that a Responder has answered. Returns whether the connection can be reused."""
        if parser.our_state not in {h11.DONE, h11.MUST_CLOSE}:  # the response is truncated
            return False
        self.progress.wait()  # its end may still be in the socket
        self._begin_phase(busy=False, handling=False)
        if not body.is_read:
            await self._linger()
        return parser.our_state is h11.DONE

    async def _answer(self, handler: Handler, head: RequestHead, body: ConnectionBody) -> bool:
        """Calls the handler and sends its response. Returns whether the connection can be reused."""
        await join_cohort()
        response = await handler.handle(head, body)
        await join_cohort()
        self._begin_phase(busy=True, handling=False)
        keep = not response.close and body.is_worth_reading and _keeps_alive(head)
        self.is_download = head.method == "GET" and response.status < 300
        early = self._early
        self._early = None
        self._sent = 0
        is_complete = False
        try:
            if early is not None and early.has_begun:
                # Its head has not announced the end, so `is_leaving` must wait for the next response.
                keep = keep and early.is_chunked and not self.closing
                await self._finish_early(early, response)
            else:
                keep = keep and not self.closing and not self.is_leaving
                await self._respond(head, response, keep=keep)
            is_complete = True
        except BodyError:
            raise
        except Exception as error:
            self._emit(_broken(head, response, error))
            if isinstance(error, ClusterError):  # other errors are bugs
                return False
            raise
        finally:
            response.end(received=body.received, sent=self._sent, is_complete=is_complete)
        is_streamed = not isinstance(response.body, bytes)
        response.body = b""  # the client can delay the following steps
        if keep and not body.is_read:
            await body.skip()
        self._begin_phase(busy=False, handling=False)
        if not keep:
            await self._wait_before_closing(body, is_streamed=is_streamed)
        return keep

    async def _wait_before_closing(self, body: ConnectionBody, *, is_streamed: bool) -> None:
        """Keeps the socket open after the last response for as long as closing it could destroy that response."""
        if not body.is_read:
            await self._linger()
        elif is_streamed and not self.closing:
            # Megabytes may still be queued, and the kernel would drop them from a closed socket if the client pauses.
            await self._linger(longest=math.inf, quiet=math.inf, most=MAX_HEAD_BYTES)

    def has_bytes_in_transit(self) -> bool:
        """Returns whether the next request has begun to arrive, or the last response has yet to leave the socket."""
        return bool(self._pending) or self.progress.has_unread or self.progress.has_unsent

    def is_read_abandoned(self) -> bool:
        """Returns whether the handler works on a GET or HEAD whose client has gone."""
        is_read = self._head is not None and self._head.method in {"GET", "HEAD"}
        return self._is_handling and is_read and self.has_hung_up()

    def excuse(self, seconds: float, now: float) -> None:
        """Exempts the last `seconds` from the client's time limits, because the server did not run in them."""
        self.since = min(now, self.since + seconds)
        self.progress.excuse(seconds, now)

    def disconnect_slow_client(self, reason: str) -> None:
        """Closes the connection, and logs the request that this interrupts."""
        head = self._head
        if head is not None and not self.scope.cancel_called:
            self._emit(
                SlowClientDisconnected(
                    remote=head.remote,
                    method=head.method,
                    host=head.host,
                    path=head.path.decode(),
                    reason=reason,
                )
            )
        self.scope.cancel()

    def allow_early_start(self, start: EarlyStart) -> None:
        """See s3.protocol.messages.CanStartEarly."""
        assert self._head is not None
        self._early = EarlyResponse(start, self._head.http_version, trio.current_time())

    def keep_client_waiting(self, now: float) -> None:
        """Sends more of an early response, if there is one, without blocking. Errors surface when the response ends."""
        if self._early is not None:
            with suppress(BodyError):
                if not self._early_unsent:
                    self._early_unsent = self._early.more(now)
                count = self._client.send_some([self._early_unsent])
                self._early_unsent = self._early_unsent[count:]

    def _begin_phase(self, *, busy: bool, handling: bool) -> None:
        if busy != self.busy:
            self.is_protected = busy and not isinstance(self._handler, Responder)
        self.busy = busy
        self.reading_head = False
        self._is_handling = handling
        self.since = trio.current_time()
        if busy:  # otherwise the client may still be reading the last response
            self.progress.restart(math.inf if handling else self.since)

    async def _receive_head(self) -> bytes | None:
        """Returns the next head with its empty line, or None if the client has closed the stream. Raises HeadError."""
        # A client may pipeline many requests, so let other tasks run between them.
        if self._pending:
            await trio.lowlevel.checkpoint()
        searched = 0
        while True:
            end = self._pending.find(b"\r\n\r\n", max(0, searched - 3))
            if end >= 0:
                head = bytes(self._pending[: end + 4])
                del self._pending[: end + 4]
                return head
            check_incomplete_head(self._pending, searched)
            searched = len(self._pending)
            data = await self._client.receive()
            # The connection may have been closed as idle after this task was woken. A response would then be cut.
            if not data or self.scope.cancel_called:
                return None
            if not self.busy:
                self._begin_phase(busy=True, handling=False)
                self.reading_head = True
            self._pending += data
            if self._pending[:2] == b"\r\n":
                del self._pending[:2]  # RFC 9112 2.2: ignore an empty line before the request line

    # -- for the body; see ClientSocket for `expected`

    def take_received(self, buffer: memoryview) -> int:
        """Moves bytes that have already been received into the buffer, and returns their count."""
        count = min(len(buffer), len(self._pending))
        if count:
            buffer[:count] = self._pending[:count]
            del self._pending[:count]
        return count

    async def receive_into(self, buffer: memoryview, expected: int) -> int:
        """Receives from the socket directly into the buffer. Returns the count, or 0 at the end of the stream."""
        count = 0
        self.progress.wait()
        try:
            count = await self._client.receive_into(buffer, expected)
        finally:
            self.progress.stop_waiting(count)
        return count

    async def receive(self, expected: int) -> bytes:
        """Returns the next bytes, or b"" at the end of the stream. It holds no buffer while it waits."""
        if self._pending:
            data = bytes(self._pending)
            self._pending.clear()
            return data
        data = b""
        self.progress.wait()
        try:
            data = await self._client.receive(expected)
        finally:
            self.progress.stop_waiting(len(data))
        return data

    async def send_continue(self) -> None:
        """Sends "100 Continue" to a client that waits for it before it sends its body."""
        await self._send(_CONTINUE)

    def give_back(self, data: bytes) -> None:
        """Pushes back bytes that were given to the parser but belong to the next request."""
        self._pending[:0] = data

    # -- for a Responder

    def can_be_reused(self, head: RequestHead) -> bool:
        """Returns whether the client and the server both want another request to follow this one."""
        return _keeps_alive(head) and not self.closing and not self.is_leaving

    def has_hung_up(self) -> bool:
        """See ClientSocket."""
        return self._client.has_hung_up()

    async def send_response(self, data: bytes) -> None:
        """Sends the next bytes of a response, within the time limit of a download. Raises BodyError."""
        if self._is_handling:
            self._begin_phase(busy=True, handling=False)
            self.is_download = True
        self.progress.wait()
        await self._send(data)
        self.progress.stop_waiting()

    # -- the responses of a Handler

    async def _respond(self, head: RequestHead, response: Response, *, keep: bool) -> None:
        body = response.body
        if isinstance(body, bytes):
            start = response_head(head.http_version, response, len(body), keep=keep)
            if head.method == "HEAD":
                body = b""
            await self._send(start + body)
            self._sent = len(body)
            return
        try:
            if response.length is None:
                await self._stream(head, response, body)
                return
            start = response_head(head.http_version, response, response.length, keep=keep)
            if head.method == "HEAD":
                await self._send(start)
                return
            left = response.length
            while left:
                left -= await self._send_some(start, body, left)
                start = b""
                self._sent = response.length - left
                await self._client.flush()
                if left:
                    await self._client.wait_writable()
            if start:
                await self._send(start)
        finally:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + 5):
                await body.aclose()

    async def _finish_early(self, early: EarlyResponse, response: Response) -> None:
        """Sends the result of a request whose status and headers the client has got already."""
        unsent = self._early_unsent
        self._early_unsent = b""
        await self._send(unsent + early.finish(response))
        self._sent = len(response.body) if isinstance(response.body, bytes) else 0

    async def _stream(self, head: RequestHead, response: Response, body: Reader) -> None:
        """Sends a body of unknown length as its pieces appear, until it ends or the server stops."""
        is_chunked = head.http_version == "1.1"
        await self._send(stream_head(response, is_chunked=is_chunked))
        while not self.closing:
            self.progress.stop_waiting()
            buffers = await body.next()
            self.progress.wait()
            if buffers is None:
                break
            data = b"".join(buffers)
            await self._send(as_chunk(data) if is_chunked else data)
            self._sent += len(data)
        if is_chunked:
            await self._send(LAST_CHUNK)

    async def _refuse(self, error: HeadError) -> None:
        response = self._handler.refuse(self.remote, error.status, error.code, str(error))
        assert isinstance(response.body, bytes)
        start = response_head("1.1", response, len(response.body), keep=False)
        sent = 0
        try:
            await self._send(start + response.body)
            sent = len(response.body)
        finally:
            response.end(received=0, sent=sent, is_complete=sent > 0)
        self._begin_phase(busy=False, handling=False)
        await self._linger()

    async def _linger(self, **limits: float) -> None:
        self._client.announce_end()
        await self._client.flush()
        await linger(self._client.socket, **limits)

    async def _send_some(self, start: bytes, body: Reader, left: int) -> int:
        """Sends `start` and as much of the body as the socket accepts now. Returns the number of body bytes sent.

        The unsent bytes go back to the body, so that the connection holds no buffers while it waits for the client.
        """
        self.progress.stop_waiting()
        buffers = await body.next()
        self.progress.wait()
        size = 0 if buffers is None else sum(map(len, buffers))
        if buffers is None or size > left:
            raise ValueError(f"the body has {size} bytes where {left} were announced")
        pending = [memoryview(start), *buffers] if start else list(buffers)
        count = self._client.send_some(pending)
        _remove_sent(pending, count)
        count -= len(start)
        if count < 0:  # the rest of `start` cannot be given back to the body
            await self._send(pending.pop(0))
        body.give_back(pending)
        return max(0, count)

    async def _send(self, data: bytes | memoryview) -> None:
        """Sends all bytes, usually without a checkpoint, since the task waits for the client next."""
        while (count := self._client.send_some([data])) < len(data):
            data = memoryview(data)[count:]
            await self._client.wait_writable()
        await self._client.flush()


def _remove_sent(pending: list[memoryview], count: int) -> None:
    done = 0
    while done < len(pending) and count >= len(pending[done]):
        count -= len(pending[done])
        done += 1
    del pending[:done]
    if count:
        pending[0] = pending[0][count:]


def _broken(head: RequestHead, response: Response, error: Exception) -> ResponseBroken:
    return ResponseBroken(
        request_id=dict(response.headers).get(b"x-amz-request-id", b"").decode(),
        remote=head.remote,
        host=head.host,
        path=head.path.decode("latin-1"),
        reason=f"{type(error).__name__}: {error}",
    )


def _keeps_alive(head: RequestHead) -> bool:
    if b"transfer-encoding" in head.headers and b"content-length" in head.headers:
        return False  # a proxy may disagree on where the next request begins
    option = (head.headers.raw(b"connection") or b"").lower()
    if head.http_version == "1.1":
        return option != b"close"
    return option == b"keep-alive"
