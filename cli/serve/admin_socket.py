"""Serves the admin operations to local operators, as JSON over HTTP on a Unix socket.

The socket is in the state directory and has mode 0600. That is the only access control: any client that can connect may
run every operation.
"""

import socket
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any

import trio

from cli.serve.fault_injection import FAULT_OPERATIONS
from cli.serve.records.operations import FEED_OPERATIONS
from cli.serve.sharing import S3Port, no_s3_port, sharing_operations
from cluster.admin.api.base import API_PREFIX, AdminCaller, AdminError, AdminRequest
from cluster.admin.api.nodes import CreateJoinToken
from cluster.admin.encoding import MAX_REQUEST_BYTES, decode_http_request, encode_admin_response
from cluster.admin.handlers.iam import PolicyHandlers
from cluster.admin.handlers.nodes import create_join_token
from cluster.admin.service import (
    AdminOperation,
    OperationTable,
    supervise_operation,
)
from cluster.admin.table import built_in_operations
from cluster.base.errors import ConfigError
from cluster.base.supervision import Emit
from cluster.base.unix_path import short_path
from cluster.layout.levels import SECOND_LEVEL, require_level
from cluster.node.join.server import JoinServer
from cluster.state.directory import SOCKET
from ext.identity.join_tokens import CREATE_JOIN_TOKEN
from ext.identity.oidc.operations import PROVIDER_OPERATIONS
from ext.identity.roles.operations import ROLE_OPERATIONS
from ext.identity.session_operations import TokenHandlers, self_service_operations
from ext.site import admin_actions, outage_actions
from s3.authorization.admin_actions import ASSUME_ACTIONS
from s3.authorization.validation import validate_policy
from s3.delegation import DelegatedS3, local_caller
from s3.operations import S3_OPERATIONS, S3Operation, all_actions
from s3.policies.conditions import PolicyError
from s3.policies.language import BUILT_IN, names_roles, uses_ldap_keys, without_effect
from s3.protocol.messages import (
    BodyError,
    RequestBody,
    RequestHead,
    Response,
    read_short_body,
)


def node_operations(
    extra: Iterable[AdminOperation[Any]] = (),
    find_port: Callable[[], S3Port] = no_s3_port,
    extra_s3: Iterable[S3Operation[Any]] = (),
) -> OperationTable:
    """Returns the operations of a node, with those of extensions. Raises ConfigError if two of them collide."""
    s3_actions = all_actions([*S3_OPERATIONS, *extra_s3])

    def actions() -> list[str]:
        return [*s3_actions, *admin_actions(table), *ASSUME_ACTIONS]

    def validate(name: str, document: str, level: int) -> list[str]:
        try:
            statements = validate_policy(document, actions())
        except PolicyError as error:
            raise ConfigError(f"policy {name}: {error}") from None
        if names_roles(statements):
            require_level(level, SECOND_LEVEL, "a role as the Resource of a policy")
        if uses_ldap_keys(statements):
            require_level(level, SECOND_LEVEL, "a condition on LDAP")
        return list(without_effect(statements, actions()))

    built_in = built_in_operations(PolicyHandlers(BUILT_IN, validate))
    tokens = TokenHandlers(actions, lambda: outage_actions(table)).operations()
    of_identities = [*tokens, *self_service_operations(), *PROVIDER_OPERATIONS, *ROLE_OPERATIONS]
    try:
        table = OperationTable(
            [
                *built_in,
                *of_identities,
                CREATE_JOIN_TOKEN,
                *sharing_operations(find_port, s3_actions),
                *FEED_OPERATIONS,
                *FAULT_OPERATIONS,
                *extra,
            ]
        )
    except ValueError as error:
        raise ConfigError(f"node.extensions: {error}") from error
    return table


class AdminHandler:
    """The HTTP handler of the admin socket, which decodes a request, executes it, and encodes the result."""

    def __init__(
        self,
        operations: OperationTable,
        execute: Callable[[AdminRequest[Any], AdminCaller], Awaitable[Any]],
        s3: DelegatedS3 | None = None,
    ) -> None:
        self._operations, self._execute, self._s3 = operations, execute, s3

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
    (state / SOCKET).unlink(missing_ok=True)
    sock = trio.socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        with short_path(state / SOCKET) as path:
            await sock.bind(path)
        (state / SOCKET).chmod(0o600)
    except BaseException:
        sock.close()
        raise
    sock.listen(16)
    return trio.SocketListener(sock)
