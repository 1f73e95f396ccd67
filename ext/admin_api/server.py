"""Serves the ASGI application of the admin listener with the HTTP server of s3/http."""

from functools import partial
from typing import override

import attrs
import h11
from starlette.types import ASGIApp

from cluster.admin.encoding import encode_admin_response
from cluster.base.supervision import Emit, TaskFailed, run_isolated
from ext.admin_api.application import DEFAULT_HEADERS
from ext.admin_api.connection import Exchange, make_scope
from s3.http.body import ConnectionBody
from s3.http.certificate import Certificate
from s3.http.connection import Connection, Responder
from s3.http.guard import HeadError
from s3.http.server import HttpServer, ServerSettings
from s3.protocol.messages import RequestHead, Response


class WebServer(HttpServer):
    """Serves an ASGI application until `stop` is called.

    At a limit of connections, a new one displaces one that has no authenticated request in flight. Clients without
    credentials therefore cannot lock the operator out by holding connections.
    """

    def __init__(
        self, app: ASGIApp, settings: ServerSettings, certificate: Certificate | None, emit: Emit
    ) -> None:
        """With a `certificate` it serves HTTPS."""
        super().__init__(
            _AsgiResponder(app, emit),
            settings,
            emit=partial(_emit_failure, emit),
            certificate=certificate,
            is_s3_port=False,
        )


@attrs.frozen
class _AsgiResponder(Responder):
    _app: ASGIApp
    _emit: Emit

    @override
    async def respond(
        self,
        connection: Connection,
        head: RequestHead,
        body: ConnectionBody,
        parser: h11.Connection,
    ) -> None:
        upgrade = (head.headers.raw(b"upgrade") or b"").lower()
        if upgrade in {b"h2c", b"websocket"} and head.method == "GET":
            raise HeadError(400, "InvalidRequest", "use HTTP/1.1, without an Upgrade header")
        scope = make_scope(connection, head)
        exchange = Exchange(connection, head, body, parser)
        answer = partial(self._app, scope, exchange.receive, exchange.send)
        await run_isolated(answer, task=f"the admin request {scope['path']}", emit=self._emit)

    @override
    def refuse(self, remote: str, status: int, code: str, message: str) -> Response:
        if status == 414 or code == "RequestHeaderSectionTooLarge":
            status = 431  # the admin API has one status for a head that is too large (RFC 6585, 5)
        headers = {"content-type": "application/json", **DEFAULT_HEADERS}
        return Response(
            status=status,
            headers=[(name.encode(), value.encode()) for name, value in headers.items()],
            body=encode_admin_response({"error": message}),
        )


def _emit_failure(emit: Emit, event: object) -> None:
    """Passes on only bugs, because the log and the metrics attribute the server's other events to the S3 port."""
    if isinstance(event, TaskFailed):
        emit(event)
