"""What all routes of the admin listener share: the head of the request, errors in JSON, and security headers."""

from collections.abc import Mapping, Sequence
from contextlib import aclosing
from functools import partial

from starlette.applications import Starlette
from starlette.datastructures import MutableHeaders
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import BaseRoute
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from cluster.admin.api.base import AdminError
from cluster.admin.encoding import MAX_REQUEST_BYTES, encode_admin_response
from cluster.admin.service import admin_status_of
from cluster.base.errors import ClusterError
from ext.admin_api.connection import HEAD
from s3.protocol.messages import RequestHead

# A route that sets one of these headers itself keeps its own value.
DEFAULT_HEADERS = {
    "cache-control": "no-store",
    "content-security-policy": "default-src 'none'; frame-ancestors 'none'",
    "cross-origin-resource-policy": "same-origin",
    "referrer-policy": "same-origin",
    "x-content-type-options": "nosniff",
}
_HEADERS_OF_STATUS = {401: {"www-authenticate": "Bearer"}, 503: {"retry-after": "5"}}


def build_application(routes: Sequence[BaseRoute]) -> ASGIApp:
    """Returns the application that serves these routes. It raises only for a bug, after it has answered with 500."""
    errors = (AdminError, ClusterError, HTTPException, ClientDisconnect, Exception)
    app = Starlette(routes=routes, exception_handlers=dict.fromkeys(errors, _answer_error))
    app.router.redirect_slashes = False
    return partial(_answer, app)


def head_of(request: Request) -> RequestHead:
    """Returns a request's head, with the address, scheme and host of the client even behind a trusted proxy."""
    head: RequestHead = request.scope[HEAD]
    return head


async def read_limited_body(request: Request, limit: int = MAX_REQUEST_BYTES) -> bytes:
    """Returns the whole body of a request. Raises AdminError (413) if it has more than `limit` bytes."""
    body = bytearray()
    async with aclosing(request.stream()) as stream:
        async for data in stream:
            body += data
            if len(body) > limit:
                raise AdminError(413, f"the request is larger than {limit} bytes")
    return bytes(body)


def json_response(
    content: object, status: int = 200, headers: Mapping[str, str] | None = None
) -> Response:
    """Returns a response with a JSON body."""
    return Response(encode_admin_response(content), status, headers, "application/json")


async def _answer(app: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
    async def send_with_headers(message: Message) -> None:
        if message["type"] == "http.response.start":
            message.setdefault("headers", [])
            headers = MutableHeaders(scope=message)
            for name, value in DEFAULT_HEADERS.items():
                headers.setdefault(name, value)
        await send(message)

    await app(scope, receive, send_with_headers)


async def _answer_error(request: Request, error: Exception) -> Response:
    match error:
        case AdminError():
            status = error.status
            message = str(error)
        case ClusterError():
            status = admin_status_of(error)
            message = str(error)
        case HTTPException():
            message = f"{request.method} {request.scope['path']}: {error.detail.lower()}"
            return json_response({"error": message}, error.status_code, error.headers)
        case ClientDisconnect():
            status = 400
            message = "the body is incomplete"
        case _:
            status = 500
            message = "internal error; the node's log has the traceback"
    return json_response({"error": message}, status, _HEADERS_OF_STATUS.get(status))
