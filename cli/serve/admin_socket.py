"""Answers the commands of operators on a node: HTTP with JSON over a unix socket in the state folder."""

import json
import socket
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qs

import msgspec
import trio

from cli import access_calls, bucket_calls, drive_calls, layout_calls, node_calls, upkeep_calls
from cli.node_calls import make_token
from cli.recovery_calls import RECOVERY_CALLS
from cli.serve.chaos_calls import CHAOS_CALLS
from cluster.admin import status as admin
from cluster.base.errors import (
    ConfigError,
    ExistsError,
    NotFoundError,
    QuorumError,
    UnavailableError,
)
from cluster.base.supervision import TaskFailed
from cluster.base.unix_path import short_path
from cluster.node.running import Node
from cluster.state.directory import SOCKET
from s3.messages import BodyError, RequestBody, RequestHead, Response

if TYPE_CHECKING:
    from cluster.node.join.server import JoinDesk

_CALLS = {
    **access_calls.ACCESS_CALLS,
    **bucket_calls.BUCKET_CALLS,
    **node_calls.NODE_CALLS,
    **layout_calls.LAYOUT_CALLS,
    **upkeep_calls.UPKEEP_CALLS,
    **drive_calls.DRIVE_CALLS,
    **RECOVERY_CALLS,
    **CHAOS_CALLS,
}
_MAX_ARGUMENTS = 128 * 1024  # enough for a policy in JSON, with its escapes


class AdminHandler:
    """Implements s3.messages.Handler for operators: only they can open the socket, in a folder of mode 0700."""

    def __init__(self, node: Node, emit: Callable[[object], None]) -> None:
        self._node, self._emit = node, emit

    async def handle(self, head: RequestHead, body: RequestBody) -> Response:
        """See s3.messages.Handler."""
        query = {name: values[0] for name, values in parse_qs(head.query.decode()).items()}
        try:
            call = _CALLS.get((head.method, head.path))
            if call is not None:
                return _json(200, await call(self._node, query | await _arguments(body)))
            if head.method == "GET" and head.path == b"/cluster/status":
                return _json(200, await admin.describe_cluster(self._node))
            if head.method == "GET" and head.path == b"/object":
                return _json(
                    200,
                    await admin.inspect_object(
                        self._node, query.get("bucket", ""), query.get("key", "")
                    ),
                )
        except NotFoundError as error:
            return _json(404, {"error": str(error)})
        except ConfigError as error:
            return _json(400, {"error": str(error)})
        except ExistsError as error:
            return _json(409, {"error": str(error)})
        except QuorumError as error:
            changed = "; nothing was changed" if head.method == "POST" else ""
            return _json(503, {"error": f"{error}{changed}"})
        except UnavailableError as error:
            return _json(503, {"error": str(error)})
        except BodyError:  # the command ended before its request did
            return Response(status=400, close=True)
        except Exception as error:  # noqa: BLE001 - a bug in one call must not end the node
            self._emit(TaskFailed(task=f"{head.method} {head.path.decode()}", error=error))
            return _json(500, {"error": f"{type(error).__name__}: {error}"})
        return _json(404, {"error": "no such admin call"})

    def refuse(self, remote: str, status: int, code: str, message: str) -> Response:
        """See s3.messages.Handler."""
        del remote, code
        return _json(status, {"error": message})


class LobbyHandler:
    """Implements s3.messages.Handler while the first nodes of a cluster gather: it only makes join tokens."""

    def __init__(self, desk: "JoinDesk") -> None:
        self._desk = desk

    async def handle(self, head: RequestHead, body: RequestBody) -> Response:
        """See s3.messages.Handler."""
        try:
            if (head.method, head.path) == ("POST", b"/node/token"):
                return _json(200, make_token(self._desk, await _arguments(body)))
        except ConfigError as error:
            return _json(400, {"error": str(error)})
        return _json(
            503, {"error": "the cluster is not formed yet: the node waits for others to join"}
        )

    def refuse(self, remote: str, status: int, code: str, message: str) -> Response:
        """See s3.messages.Handler."""
        del remote, code
        return _json(status, {"error": message})


async def _arguments(body: RequestBody) -> dict[str, str]:
    """Reads the arguments of a command. Raises ConfigError."""
    data, buffer = b"", bytearray(16 * 1024)
    while count := await body.readinto(memoryview(buffer)):
        data += buffer[:count]
        if len(data) > _MAX_ARGUMENTS:
            raise ConfigError(f"more than {_MAX_ARGUMENTS} bytes cannot be taken")
    try:
        return msgspec.json.decode(data, type=dict[str, str]) if data else {}
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise ConfigError(f"the arguments cannot be read: {error}") from error


def _json(status: int, content: Any) -> Response:
    return Response(
        status=status,
        headers=[(b"Content-Type", b"application/json")],
        body=json.dumps(content).encode() + b"\n",
    )


async def listen(folder: Path) -> trio.SocketListener:
    """Opens the listener. The drives' locks prove that the process of an older socket file has ended."""
    (folder / SOCKET).unlink(missing_ok=True)
    sock = trio.socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    with short_path(folder / SOCKET) as path:
        await sock.bind(path)
    (folder / SOCKET).chmod(0o600)
    sock.listen(16)
    return trio.SocketListener(sock)
