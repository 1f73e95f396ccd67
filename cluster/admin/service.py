"""Executes admin operations on a node: looks up the handler, translates errors, logs changes, and forwards requests.

Every interface, such as the unix socket, authenticates its caller, decodes a request of one of the table's types, and
passes both to `AdminService.execute`.
"""

import json
import re
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, cast

import attrs
import msgspec
import trio

from cluster.admin.api.base import AdminCaller, AdminError, AdminRequest
from cluster.admin.encoding import decode_admin_request, encode_admin_response
from cluster.base.errors import (
    ClusterError,
    ConfigError,
    ExistsError,
    NotFoundError,
    OutcomeUnknownError,
    QuorumError,
    StorageFullError,
    UnavailableError,
)
from cluster.base.ids import NodeId
from cluster.base.supervision import Emit, TaskFailed
from cluster.layout.names import find_node, name_of, node_names
from cluster.node.gateways.messages import ExecuteAdmin, StorageReply
from cluster.node.running import Node
from cluster.rpc import messages as rpc
from cluster.rpc.errors import CALL_ERRORS

_FORWARD_SECONDS = 80.0  # longer than any operation takes, and shorter than a command waits
_LAYOUT_SECONDS = 5.0  # to receive a layout that the other node of a forwarded request has
_ASK_SECONDS = 5.0  # for a node's share of an answer about the whole cluster
_MAX_LOGGED = 1024  # characters of a text in a request, and of a whole request that has failed
# Within a JSON string. Other programs take keys in the URL of a server, so people try that here.
_URL_CREDENTIALS = re.compile(r'://(?:[^"\\]|\\.)*@')
_STATUSES = (
    (NotFoundError, 404),
    (ConfigError, 400),
    (ExistsError, 409),
    (UnavailableError, 503),
    (StorageFullError, 507),
)


class AdminCall(msgspec.Struct, frozen=True, kw_only=True):
    """Event: an operation has ended, or was refused. `status` is 200, or that of its AdminError."""

    action: str
    is_change: bool
    caller: AdminCaller
    request: str = "{}"  # JSON, without secrets
    status: int
    seconds: float = 0.0
    audience: str = "public"  # that of the operation, if it was executed; see AdminRequest


@attrs.frozen
class AdminOperation[Q: AdminRequest[Any]]:
    """A type of request and its handler, which returns the request's type of response, or raises ClusterError."""

    request: type[Q]
    handler: Callable[[AdminContext, Q], Awaitable[Any]]


class OperationTable:
    """An immutable collection of operations. Extend it with `OperationTable([*table, *more])`."""

    def __init__(self, operations: Iterable[AdminOperation[Any]]) -> None:
        """Raises ValueError if two operations have the same route or the same IAM action."""
        self._by_route: dict[str, AdminOperation[Any]] = {}
        actions = set()
        for operation in operations:
            route = operation.request.route
            action = operation.request.action()
            if route in self._by_route or action in actions:
                raise ValueError(f"the admin operation {action} ({route}) is defined twice")
            self._by_route[route] = operation
            actions.add(action)

    def __iter__(self) -> Iterator[AdminOperation[Any]]:
        return iter(self._by_route.values())

    def find(self, route: str) -> AdminOperation[Any]:
        """Returns the operation with a route such as "GET /drives". Raises AdminError (404) if there is none."""
        if route not in self._by_route:
            raise AdminError(404, f"this node has no admin operation {route}")
        return self._by_route[route]


@attrs.frozen
class AdminContext:
    """What a handler works with: the node on which it runs, and the caller.

    `credential` is what the caller has presented to the admin listener. It is None on the admin socket, and in a
    forwarded request.
    """

    node: Node
    caller: AdminCaller
    credential: object = None
    operations: OperationTable = attrs.field(factory=lambda: OperationTable(()))  # of this node

    def find_node(self, name: str) -> NodeId:
        """Returns the node that a request names, or this one for an empty name. Raises NotFoundError, ConfigError."""
        if not name:
            return self.node.core.me
        first, *others = find_node(self.node.layout, name)
        if others:
            raise ConfigError(f"the machine {name} has several nodes: name one of them")
        return first.node

    async def ask_nodes[R](
        self, request: AdminRequest[R], answer_here: Callable[[], Awaitable[R]], *, only: str = ""
    ) -> tuple[dict[str, R], list[str]]:
        """Collects each node's own answer to a forwardable request. Call it from the handler of that request.

        A request that was forwarded gets only this node's answer. `only` restricts the question to the named node or
        machine. Raises NotFoundError if there is none, and what `answer_here` raises.

        Returns:
            The answers by the names of their nodes, and the names of those that did not answer within five seconds.
        """
        core = self.node.core
        names = node_names(core.layout.nodes)
        answers = dict[NodeId, R]()
        if self.caller.via:
            return {names[core.me]: await answer_here()}, []
        entries = find_node(core.layout, only) if only else core.layout.nodes
        asked = [entry.node for entry in entries if entry.node not in core.layout.excluded]

        async def ask(node: NodeId) -> None:
            with trio.move_on_after(_ASK_SECONDS), suppress(AdminError, UnavailableError):
                answers[node] = await self.forward(node, request)

        if core.me in asked:
            answers[core.me] = await answer_here()
        async with trio.open_nursery() as nursery:
            for node in set(asked) - {core.me}:
                nursery.start_soon(ask, node)
        silent = [names[node] for node in asked if node not in answers]
        return {names[node]: answers[node] for node in asked if node in answers}, silent

    async def forward[R](self, target: NodeId, request: AdminRequest[R]) -> R:
        """Executes a request on another node on behalf of the caller. A request is forwarded at most once.

        When this returns, this node has normally learned of any change that the request has made to the layout or to
        the other node's drives.

        Raises:
            AdminError: The other node has refused the request.
            UnavailableError: The other node is down, and nothing was changed.
            OutcomeUnknownError: The connection broke while the other node was executing a change.
        """
        core = self.node.core
        peer = core.peers.node(target)
        name = name_of(core.layout, target)
        if self.caller.via:  # another node has forwarded the request to this one
            raise UnavailableError(f"the request concerns node {name} after all; try again")
        if not peer.is_up:
            raise UnavailableError(
                f"this operation has to run on node {name}, which is down ({peer.reason}). Start that node, or check "
                "the network, and try again"
            )
        message = rpc.Forward(
            request.route,
            msgspec.json.encode(request),
            self.caller.kind,
            self.caller.name,
            core.layout.epoch,
        )
        reply = None
        problem = "it did not answer in time"
        try:
            with trio.move_on_after(_FORWARD_SECONDS), peer.while_up():
                async with peer.open_call(message, seconds=_FORWARD_SECONDS) as call:
                    reply = await peer.receive(call)
        except CALL_ERRORS as error:
            problem = str(error)
        if not isinstance(reply, rpc.Forwarded):
            failure = f"the request was forwarded to node {name}, but there is no result: {problem}"
            if request.is_change():
                raise OutcomeUnknownError(f"{failure}. The change may or may not have been made")
            raise UnavailableError(failure)
        if reply.status != 200:
            raise AdminError(reply.status, f"node {name}: {reply.body.decode(errors='replace')}")
        if request.is_change():
            await core.agreement.wait_for(reply.epoch, _LAYOUT_SECONDS)
            await peer.refresh_drives()
        return cast("R", msgspec.json.decode(reply.body, type=request.response_type()))


@attrs.frozen
class AdminService:
    """Executes the operations of a table on a running node."""

    node: Node
    operations: OperationTable
    emit: Emit
    is_for_import: bool = False  # it may make changes while an import refuses those of others

    async def execute[R](
        self, request: AdminRequest[R], caller: AdminCaller, credential: object = None
    ) -> R:
        """Executes a request for a caller who is allowed its action. Raises only AdminError."""
        with supervise_operation(request, caller, self.emit):
            # An interrupted import begins again, which would undo a change that was made during it. A node that is
            # still waiting to start accepts changes anyway, because it may need one to start at all.
            is_foreign_change = request.is_change() and not self.is_for_import
            if is_foreign_change and self.node.import_status and self.node.waits is None:
                raise AdminError(503, self.node.import_status)
            handler = self.operations.find(request.route).handler
            await self.node.core.peers.wait_current()
            response = await handler(
                AdminContext(self.node, caller, credential, self.operations), request
            )
            if request.is_change():
                # The operator's next S3 request must see the change.
                await self.node.core.gateways.sync()
            return cast("R", response)

    async def answer_gateway(self, message: ExecuteAdmin) -> StorageReply:
        """Executes a request that a gateway of this node has received. See `execute_in_storage`."""
        try:
            request = decode_admin_request(
                self.operations.find(message.route).request, message.request
            )
            response = await self.execute(
                request, msgspec.json.decode(message.caller, type=AdminCaller)
            )
        except AdminError as error:
            return StorageReply(ok=False, reason=str(error), status=error.status)
        return StorageReply(ok=True, response=encode_admin_response(response))

    async def answer_peer(self, peer: NodeId, message: rpc.Forward) -> rpc.Forwarded:
        """Executes a request that another node has forwarded. That node has authenticated and authorized the caller."""
        core = self.node.core
        caller = AdminCaller(message.caller_kind, message.caller_name, name_of(core.layout, peer))
        try:
            kind = self.operations.find(message.route).request
            request = decode_admin_request(kind, message.body)
            await core.agreement.wait_for(message.epoch, _LAYOUT_SECONDS)
            if kind.is_forwardable:
                status = 200
                body = msgspec.json.encode(await self.execute(request, caller))
            else:
                status = 400
                body = f"{kind.action()} cannot be forwarded".encode()
        except AdminError as error:
            status = error.status
            body = str(error).encode(errors="replace")
        return rpc.Forwarded(status, body, core.layout.epoch)


async def execute_in_storage[R](
    ask: Callable[[ExecuteAdmin], Awaitable[StorageReply]],
    request: AdminRequest[R],
    caller: AdminCaller,
) -> R:
    """Makes the storage process execute a request that a gateway has received. Raises only AdminError."""
    reply = await ask(
        ExecuteAdmin(request.route, msgspec.json.encode(request), msgspec.json.encode(caller))
    )
    if not reply.ok:
        raise AdminError(reply.status, reply.reason)
    return cast("R", msgspec.convert(json.loads(reply.response), request.response_type()))


def admin_status_of(error: ClusterError) -> int:
    """Returns the HTTP status with which the admin API reports an error of the store."""
    return next((code for kind, code in _STATUSES if isinstance(error, kind)), 409)


@contextmanager
def supervise_operation(
    request: AdminRequest[Any], caller: AdminCaller, emit: Emit
) -> Iterator[None]:
    """Translates any error of the block to AdminError, and emits AdminCall."""
    status = 503  # it stays so if the block is cancelled
    began = trio.current_time()
    try:
        yield
        status = 200
    except AdminError as error:
        status = error.status
        raise
    except ClusterError as error:
        status = admin_status_of(error)
        is_unchanged = isinstance(error, QuorumError) and request.is_change()
        note = "; nothing was changed" if is_unchanged else ""
        raise AdminError(status, f"{error}{note}") from error
    except Exception as error:  # a bug in one operation must not end the node
        status = 500
        emit(TaskFailed(task=request.action(), error=error))
        raise AdminError(status, f"{type(error).__name__}: {error}") from error
    finally:
        emit(
            AdminCall(
                action=request.action(),
                is_change=request.is_change(),
                caller=caller,
                request=_describe_request(request, is_accepted=status == 200),
                status=status,
                seconds=trio.current_time() - began,
                audience=request.audience,
            )
        )


def _describe_request(request: AdminRequest[Any], *, is_accepted: bool) -> str:
    """Returns a request in JSON, without secrets. An accepted one keeps all fields, so that padding can hide none."""
    logged = {
        name: value[:_MAX_LOGGED] if isinstance(value, str) else value
        for name, value in msgspec.structs.asdict(request).items()
        if name not in request.unlogged and value is not msgspec.UNSET
    }
    text = msgspec.json.encode(logged).decode()
    return text if is_accepted else _URL_CREDENTIALS.sub("://…@", text[:_MAX_LOGGED])
