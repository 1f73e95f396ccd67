"""One connection to the admin listener. Hypercorn speaks HTTP on it, and this module adds the limits that it lacks.

Hypercorn bounds the wait for a request head. It would wait for ever for a client that does not send its body or read
its response, and it shields its writes from cancellation.
"""

import math
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, cast

import h11
import hypercorn
import trio
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.protocol.h2 import H2Protocol
from hypercorn.protocol.h11 import H11Protocol
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext
from hypercorn.typing import ConnectionState
from hypercorn.utils import ClientDisconnectedError
from starlette.requests import ClientDisconnect
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from cluster.base.listening import address_group
from cluster.base.supervision import Emit, run_isolated
from s3.http.lingering import linger
from s3.http.server import ServerSettings

CONNECTION = "storectl.connection"  # the key of the WebConnection in the ASGI scope
_PIECE_BYTES = 256 * 1024  # of a response, which the client must take within one pause


class WebConnection:
    """The connection of one client.

    Attributes:
        remote: The address of the peer.
        group: The addresses that count as one client; see `address_group`.
        tls: The TLS version, such as "1.3", or an empty string.
        is_protected: A request of an authenticated caller is in flight, so no new connection may displace this one.
        since: When the connection was accepted, or when its last protected request ended.
    """

    def __init__(
        self, stream: trio.SocketStream, remote: str, settings: Callable[[], ServerSettings]
    ) -> None:
        self.remote = remote
        self.tls = ""
        self.is_protected = False
        self.group = address_group(remote)
        self.since = trio.current_time()
        self._settings = settings
        self._stream = _LimitedStream(stream, self)
        self._scope = trio.CancelScope()
        self._context = WorkerContext(max_requests=None)
        self._server: TCPServer | None = None
        self._has_unread_body = False

    @property
    def settings(self) -> ServerSettings:
        """The limits in force."""
        return self._settings()

    @property
    def speaks_http2(self) -> bool:
        """Whether Hypercorn has switched to HTTP/2, as it does at the preface (RFC 9113, 3.4)."""
        return self._server is not None and isinstance(self._server.protocol.protocol, H2Protocol)

    @property
    def has_whole_request(self) -> bool:
        """Whether all of the current request has arrived."""
        protocol = self._server and self._server.protocol.protocol
        if not isinstance(protocol, H11Protocol):
            return False
        return protocol.connection.their_state in {h11.DONE, h11.MUST_CLOSE}

    async def serve(
        self, app: ASGIApp, config: hypercorn.Config, tls: ssl.SSLContext | None, emit: Emit
    ) -> None:
        """Answers requests until the connection ends, and closes it."""
        wrapped = ASGIWrapper(cast("Any", partial(self._answer, app, emit)))
        stream = cast("Any", self._stream)
        with self._scope, self._stream.socket:
            if tls is not None:
                self.tls = await self._stream.start_tls(tls)
            self._server = TCPServer(wrapped, config, self._context, ConnectionState({}), stream)
            try:
                await self._server.run()
            except* Exception:
                # Hypercorn goes on after an abort. For example, it tries to answer the cancelled request with 500.
                if not self._scope.cancel_called:
                    raise
            if self._has_unread_body:
                await linger(self._stream.socket)

    async def close_when_idle(self) -> None:
        """Closes the connection as soon as no request is in flight."""
        await self._context.terminated.set()

    def abort(self) -> None:
        """Closes the connection at once, and cancels its request."""
        self._scope.cancel()
        self._stream.socket.close()  # ends a write that Hypercorn has shielded

    async def _answer(
        self, app: ASGIApp, emit: Emit, scope: Scope, receive: Receive, send: Send
    ) -> None:
        # With HTTP/2 or a WebSocket, one connection could hold any number of tasks for any time.
        if scope["type"] != "http" or scope["http_version"] == "2":
            self.abort()
            return
        exchange = _Exchange(self, scope, receive, send)
        scope[CONNECTION] = self
        try:
            answer = partial(app, scope, exchange.receive, exchange.send)
            await run_isolated(answer, task=f"the admin request {scope['path']}", emit=emit)
        finally:
            if self.is_protected:
                self.is_protected = False
                self.since = trio.current_time()
        self._has_unread_body = not exchange.has_whole_body
        if not exchange.has_ended:
            self.abort()  # a truncated response must not look complete
        elif exchange.is_last:
            await self._stream.aclose()  # Hypercorn would read the rest, however long it is


class _Exchange:
    """The ASGI channels of one request, with a limit on the time that the client may take for its body."""

    def __init__(
        self, connection: WebConnection, scope: Scope, receive: Receive, send: Send
    ) -> None:
        headers = dict(scope["headers"])
        self._has_body = (
            b"transfer-encoding" in headers or int(headers.get(b"content-length", 0)) > 0
        )
        self._connection = connection
        self._receive = receive
        self._send = send
        # Both count from the moment at which the client last met the minimum rate.
        self._waited_seconds = 0.0
        self._received_bytes = 0
        self.has_whole_body = False
        self.has_ended = False
        self.is_last = (
            False  # of its connection, because the response began before the body was read
        )

    async def receive(self) -> Message:
        settings = self._connection.settings
        began = trio.current_time()
        if self.has_whole_body:
            seconds_left = math.inf
        else:
            seconds_left = max(0, settings.upload_pause_seconds - self._waited_seconds)
        with trio.move_on_after(seconds_left):
            try:
                message = await self._take()
            finally:  # the store cancels and repeats its reads of a slow upload
                self._waited_seconds += trio.current_time() - began
            self._received_bytes += len(message.get("body", b""))
            if self._received_bytes >= settings.rate_bytes:
                self._waited_seconds = 0.0
                self._received_bytes = 0
            return message
        self._connection.abort()
        raise ClientDisconnect

    async def send(self, message: Message) -> None:
        if message["type"] == "http.response.start" and self._has_body and not self.has_whole_body:
            self.is_last = True
            headers = [*message.get("headers", ()), (b"connection", b"close")]
            message = {**message, "headers": headers}
        try:
            await self._pass_on(message)
        except* ClientDisconnectedError:
            self._connection.abort()
        await trio.lowlevel.checkpoint_if_cancelled()

    async def _pass_on(self, message: Message) -> None:
        is_end = message["type"] == "http.response.body" and not message.get("more_body")
        if not is_end:
            await self._send(message)
            return
        # Hypercorn ends a response by queueing a message behind the body, and blocks if that queue is full.
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._discard_body)
            await self._send(message)
            self.has_ended = True
            nursery.cancel_scope.cancel()

    async def _discard_body(self) -> None:
        while True:
            await self._take()

    async def _take(self) -> Message:
        message = await self._receive()
        if message["type"] == "http.request" and not message.get("more_body"):
            self.has_whole_body = True
        return message


class _LimitedStream:
    """The stream that Hypercorn uses. It drops a client that does not read, and leaves closing to the connection."""

    def __init__(self, stream: trio.SocketStream, connection: WebConnection) -> None:
        self.socket = stream.socket
        self._stream: trio.abc.Stream = stream
        self._connection = connection
        self._receiving = trio.CancelScope()
        self._is_closed = False

    async def start_tls(self, context: ssl.SSLContext) -> str:
        """Does the handshake, and returns the version of TLS. Aborts the connection if that fails."""
        tls = trio.SSLStream(self._stream, context, server_side=True, https_compatible=True)
        self._stream = tls
        with (
            trio.move_on_after(self._connection.settings.head_seconds),
            suppress(trio.BrokenResourceError, trio.ClosedResourceError),
        ):
            await tls.do_handshake()
            return str(tls.version()).removeprefix("TLSv")
        self._connection.abort()
        return ""

    async def send_all(self, data: bytes) -> None:
        # Hypercorn cannot be told to ignore `Upgrade: h2c`, and raises if its settings are malformed.
        if not self._connection.is_protected and data.startswith(b"HTTP/1.1 101 "):
            self._connection.abort()
        # The server speaks first in HTTP/2. Afterwards h2 would buffer a frame of 16 MiB before it checks the length.
        if self._connection.speaks_http2:
            self._connection.abort()
        try:
            for start in range(0, len(data), _PIECE_BYTES):
                with trio.fail_after(self._connection.settings.download_pause_seconds):
                    await self._stream.send_all(memoryview(data)[start : start + _PIECE_BYTES])
        except (trio.TooSlowError, trio.BrokenResourceError, trio.ClosedResourceError) as error:
            self._connection.abort()
            raise trio.BrokenResourceError from error

    async def receive_some(self, max_bytes: int) -> bytes:
        data = b""
        if not self._is_closed:
            self._receiving = trio.CancelScope()
            with self._receiving, suppress(trio.BrokenResourceError):
                data = bytes(await self._stream.receive_some(max_bytes))
        if not data:
            await self._connection.close_when_idle()
            # After an empty read, Hypercorn still sends the response. After an error, it tells the application.
            if not self._connection.has_whole_request:
                raise trio.ClosedResourceError
        return data

    async def send_eof(self) -> None:
        """Does nothing, because the connection closes the socket when Hypercorn has returned."""

    async def aclose(self) -> None:
        self._is_closed = True
        self._receiving.cancel()
