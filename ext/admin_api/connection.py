"""Presents a request on a connection of s3/http to an ASGI application (the ASGI specification for HTTP, 2.5).

The application runs in the task of the connection, and h11 frames its response. The connection enforces the time
limits, and cancels the application when it ends.
"""

from email.utils import formatdate
from urllib.parse import unquote

import h11
import trio
from starlette.types import Message, Scope

from s3.http.body import ConnectionBody
from s3.http.connection import Connection
from s3.protocol.messages import BodyError, RequestHead

# The keys of the Connection and of the RequestHead in the ASGI scope.
CONNECTION = "storectl.connection"
HEAD = "storectl.head"
_PIECE_BYTES = 64 * 1024  # of a request's body


def make_scope(connection: Connection, head: RequestHead) -> Scope:
    """Returns the ASGI scope of a request."""
    return {
        "type": "http",
        "asgi": {"version": "3.0", "spec_version": "2.5"},
        "http_version": head.http_version,
        "method": head.method,
        "scheme": head.scheme,
        "path": unquote(head.path.decode()),
        "raw_path": head.path,
        "query_string": head.query,
        "root_path": "",
        "headers": list(head.headers.items),
        "client": (head.remote, 0),
        CONNECTION: connection,
        HEAD: head,
    }


class Exchange:
    """The two ASGI channels of one request."""

    def __init__(
        self,
        connection: Connection,
        head: RequestHead,
        body: ConnectionBody,
        parser: h11.Connection,
    ) -> None:
        self._connection = connection
        self._head = head
        self._body = body
        self._parser = parser
        self._has_more_body = True  # of the request; even an empty one takes a message
        self._has_content = False  # the response may have a body (RFC 9110, 6.4.1)
        self._has_ended = trio.Event()  # the response

    async def receive(self) -> Message:
        """Returns the next piece of the body. After the last one, it waits for the end of the response."""
        await trio.lowlevel.checkpoint()
        if not self._has_more_body:
            await self._has_ended.wait()
            return {"type": "http.disconnect"}
        buffer = memoryview(bytearray(_PIECE_BYTES))
        try:
            count = await self._body.readinto(buffer)
        except BodyError:
            return {"type": "http.disconnect"}
        self._has_more_body = not self._body.is_read
        piece = bytes(buffer[:count])
        return {"type": "http.request", "body": piece, "more_body": self._has_more_body}

    async def send(self, message: Message) -> None:
        """Sends the head of the response, or a piece of its body. If the client has gone, the request is cancelled."""
        if message["type"] == "http.response.start":
            await self._write(self._begin_response(message))
            return
        if self._has_content and message.get("body"):
            await self._write(h11.Data(message["body"]))
        if not message.get("more_body"):
            await self._write(h11.EndOfMessage())
            self._has_ended.set()
        elif not self._body.is_read and self._connection.has_hung_up():
            self._connection.scope.cancel()  # nobody reads the request, so nobody else would notice
        await trio.lowlevel.checkpoint()

    def _begin_response(self, message: Message) -> h11.Response:
        status = message["status"]
        self._has_content = self._head.method != "HEAD" and status not in {204, 304}
        self._body.wants_continue = False  # it must not follow the final status
        headers = [(name, value.strip()) for name, value in message.get("headers", ())]
        if b"date" not in dict(headers):
            headers.append((b"date", formatdate(usegmt=True).encode()))
        if not (self._body.is_read and self._connection.can_be_reused(self._head)):
            headers.append((b"connection", b"close"))
        return h11.Response(status_code=status, headers=headers)

    async def _write(self, event: h11.Response | h11.Data | h11.EndOfMessage) -> None:
        data = self._parser.send(event)
        try:
            if data:
                await self._connection.send_response(data)
        except BodyError:
            self._connection.scope.cancel()
            await trio.lowlevel.checkpoint()
        except trio.Cancelled:  # nothing may follow a piece that was cut off
            self._connection.scope.cancel()
            raise
