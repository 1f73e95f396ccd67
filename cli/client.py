"""Sends admin requests as JSON over HTTP, to the admin socket of a state directory or to a remote admin listener.

A `state` of None means the remote node that the running command names; see cli.target. This module imports nothing from
the server, because that would slow down the start of every command.
"""

import http.client
import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import cast
from urllib.parse import quote, urlencode

import msgspec

from cli import exits
from cli.exits import fail
from cli.local_nodes import list_running_nodes
from cli.target import (
    announce_found_node,
    describe_running_nodes,
    fail_without_node,
    find_endpoint,
    refuse_remote,
)
from cluster.admin.api.base import API_PREFIX, AdminError, AdminRequest
from cluster.base.private_socket import connect_privately
from cluster.state.directory import SOCKET
lazy from cli import remote

_SECONDS = 90.0
_EXIT_STATUSES = {
    400: exits.CONFIG,
    401: exits.FORBIDDEN,
    403: exits.FORBIDDEN,
    404: exits.NOT_FOUND,
    503: exits.UNAVAILABLE,
}
# Within `sharing_connection`, it holds the connection while no request uses it.
_idle = ContextVar[list[http.client.HTTPConnection] | None]("idle", default=None)


def call_node[R](state: Path | None, request: AdminRequest[R], *, if_silent: str = "") -> R:
    """Executes a request for a command. Ends the command if the node refuses it or does not answer.

    `if_silent` replaces the message for a node that does not answer.
    """
    try:
        return send_request(state, request)
    except AdminError as error:
        fail(str(error), exit_status_of(error.status))
    except OSError as error:
        fail(if_silent or describe_silence(state, error), exits.UNREACHABLE)


def exit_status_of(http_status: int) -> int:
    """Returns the exit status of a command whose request was refused."""
    return _EXIT_STATUSES.get(http_status, exits.FAILED)


def describe_silence(state: Path | None, error: OSError) -> str:
    """Returns the message for a node that does not answer."""
    if state is not None and isinstance(error, FileNotFoundError | ConnectionRefusedError):
        if any(node.state == state.resolve() for node in list_running_nodes()):
            return (
                f"the node at {state} is running, but does not answer. It may be starting, stopping, or waiting for "
                "its seeds: see its log"
            )
        return (
            f"no node answers at {state}: start the node, or check that this is its state directory"
            + describe_running_nodes()
        )
    return f"no node answers at {state or find_endpoint().url}: {error}"


def require_state(state: Path | None, reason: str) -> Path:
    """Returns the state directory for a command that cannot run remotely. Ends the command if none was given."""
    refuse_remote(reason)
    if state is None:
        fail_without_node(f", because {reason}")
    return state


def send_request[R](state: Path | None, request: AdminRequest[R]) -> R:
    """Executes a request, and waits up to 90 seconds for its response.

    Raises:
        AdminError: The node has refused the request.
        OSError: No node answers, or its response cannot be decoded.
    """
    if request.is_change():
        announce_found_node()
    method, target = request.route.split()
    fields = msgspec.to_builtins(request)
    body = ""
    headers = {"content-type": "application/json"}
    if request.has_body():
        body = json.dumps(fields)
    else:
        query = {name: value for name, value in fields.items() if value is not None}
        if query:
            target += "?" + urlencode(query, doseq=True, errors="surrogateescape", quote_via=quote)
    try:
        with exchange(state, method, target, headers, body.encode()) as response:
            if response.getheader("content-type") != "application/json":
                raise OSError(
                    f"the response (status {response.status}) is not from an admin listener: is this the S3 port?"
                )
            content = json.loads(response.read())
        if response.status != 200:
            raise AdminError(response.status, content["error"])
        return cast("R", msgspec.convert(content, request.response_type()))
    except (ValueError, KeyError, TypeError, msgspec.ValidationError) as error:
        raise OSError(f"the response is incomplete, or from another version: {error}") from error


@contextmanager
def exchange(
    state: Path | None, method: str, target: str, headers: Mapping[str, str], body: bytes
) -> Iterator[http.client.HTTPResponse]:
    """Sends an HTTP request for a target such as "/drives?node=a", and yields the response. Raises OSError."""
    target = API_PREFIX + target
    idle = _idle.get()
    connection = idle.pop() if idle else None
    if state is not None:
        connection = connection or _UnixConnection(state)
    else:
        endpoint = find_endpoint()
        headers = remote.credential_headers(endpoint, method, target, headers, body)
        connection = connection or remote.connect_to(endpoint, _SECONDS)
    is_reusable = False
    try:
        connection.request(method, target, body or None, dict(headers))
        response = connection.getresponse()
        yield response
        is_reusable = response.isclosed() and not response.will_close
    except http.client.HTTPException as error:
        raise OSError(f"the response is incomplete, or from another version: {error}") from error
    finally:
        if is_reusable and idle is not None:
            idle.append(connection)
        else:
            connection.close()


@contextmanager
def sharing_connection() -> Iterator[None]:
    """Lets the requests of the block share a connection. They must go to one node, and follow without a pause."""
    idle: list[http.client.HTTPConnection] = []
    try:
        with _idle.set(idle):
            yield
    finally:
        for connection in idle:
            connection.close()


class _UnixConnection(http.client.HTTPConnection):
    def __init__(self, state: Path) -> None:
        super().__init__("localhost", timeout=_SECONDS)
        self._state = state

    def connect(self) -> None:
        self.sock = connect_privately(self._state / SOCKET, _SECONDS)
