"""Serves the admin operations to local operators, as JSON over HTTP on a Unix socket.

Only the node's own user and root can open the socket's file. That is the only access control: any client that can
connect may run every operation.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import trio

from cluster.admin.api.base import API_PREFIX, AdminCaller, AdminError, AdminRequest
from cluster.admin.api.nodes import CreateJoinToken
from cluster.admin.encoding import MAX_REQUEST_BYTES, decode_http_request, encode_admin_response
from cluster.admin.handlers.nodes import create_join_token
from cluster.admin.service import (
    OperationTable,
    supervise_operation,
)
from cluster.base.private_socket import listen_privately
from cluster.base.supervision import Emit
from cluster.node.join.server import JoinServer
from cluster.state.directory import SOCKET
from s3.delegation import DelegatedS3, local_caller
from s3.protocol.messages import (
    BodyError,
    RequestBody,
    RequestHead,
    Response,
    read_short_body,
)


class AdminHandler:
    """The HTTP handler of the admin socket, which decodes a request, executes it, and encodes the result."""

    def __init__(
        self,
        operations: OperationTable,
        execute: Callable[[AdminRequest[Any], AdminCaller], Awaitable[Any]],
        s3: DelegatedS3 | None = None,
    ) -> None:
        self._operations = operations
        self._execute = execute
        self._s3 = s3

    async def handle(self, head: RequestHead, body: RequestBody) -> Response:
        """See s3.protocol.messages.Handler."""
        path = head.path.decode("latin-1").removeprefix(API_PREFIX)
        if path == "/s3" and self._s3 is not None:
            return await self._s3.handle(head, body, local_caller(head.remote))
        try:
            kind = self._operations.find(f"{head.method} {path}").request
            request = decode_http_request(kind, head.parameters, await _read_body(body))
            return _json(200, await self._execute(request, AdminCaller("local", head.remote)))
        except AdminError as error:
            return _json(error.status, {"error": str(error)})
        except BodyError:  # the client disconnected before sending the whole request
            return Response(status=400, close=True)

    def refuse(self, remote: str, status: int, code: str, message: str) -> Response:
        """See s3.protocol.messages.Handler."""
        return _json(status, {"error": message})


def open_bootstrap_admin(
    server: JoinServer, operations: OperationTable, emit: Emit
) -> AdminHandler:
    """Returns the handler for use during bootstrap, which can only create join tokens."""
    return AdminHandler(operations, partial(_execute_during_bootstrap, server, emit))


async def _execute_during_bootstrap(
    server: JoinServer, emit: Emit, request: AdminRequest[Any], caller: AdminCaller
) -> Any:
    if not isinstance(request, CreateJoinToken):
        raise AdminError(503, "the cluster is not formed yet: the node waits for others to join")
    with supervise_operation(request, caller, emit):
        return create_join_token(server, request)


async def _read_body(body: RequestBody) -> bytes:
    if (data := await read_short_body(body, MAX_REQUEST_BYTES)) is None:
        raise AdminError(400, f"the request is larger than {MAX_REQUEST_BYTES} bytes")
    return data


def _json(status: int, content: Any) -> Response:
    return Response(
        status=status,
        headers=[(b"Content-Type", b"application/json")],
        body=encode_admin_response(content),
    )


async def listen(state: Path) -> trio.SocketListener:
    """Opens the listener. A stale socket file is safe to replace, because this process holds the node's locks."""
    sock = await trio.to_thread.run_sync(listen_privately, state / SOCKET)
    return trio.SocketListener(trio.socket.from_stdlib_socket(sock))
