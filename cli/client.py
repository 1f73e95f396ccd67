"""Sends admin requests to the node of a state directory, as JSON over HTTP on its Unix socket.

This module imports nothing from the server, because that would slow down the start of every command.
"""

import http.client
import json
import socket
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar, cast
from urllib.parse import urlencode

import msgspec

from cli import exits
from cli.exits import fail
from cluster.admin.api.base import AdminError, AdminRequest
from cluster.base.unix_path import short_path
from cluster.state.directory import SOCKET

_R = TypeVar("_R")
_EXIT_STATUSES = {400: exits.CONFIG, 404: exits.NOT_FOUND, 503: exits.UNAVAILABLE}


def call_node(state: Path | None, request: AdminRequest[_R], *, if_silent: str = "") -> _R:
    """Executes a request for a command. Ends the command if the node refuses it or does not answer.

    `if_silent` replaces the message for a node that does not answer.
    """
    try:
        return send_request(require_state(state), request)
    except AdminError as error:
        fail(str(error), _EXIT_STATUSES.get(error.status, exits.FAILED))
    except OSError as error:
        fail(if_silent or f"no node answers at {state}: {error}", exits.UNREACHABLE)


def require_state(state: Path | None) -> Path:
    """Returns the state directory. Ends the command if none was given."""
    if state is None:
        fail("name the node's state directory with --state DIR or STORECTL_STATE", exits.USAGE)
    return state


def send_request(state: Path, request: AdminRequest[_R]) -> _R:
    """Executes a request, and waits up to 90 seconds for its response.

    Raises:
        AdminError: The node has refused the request.
        OSError: No node answers, or its response cannot be decoded.
    """
    method, target = request.route.split()
    fields, body = msgspec.to_builtins(request), ""
    if request.is_change():
        body = json.dumps(fields)
    elif given := {name: value for name, value in fields.items() if value is not None}:
        target += "?" + urlencode(given, doseq=True, errors="surrogateescape")
    try:
        with exchange(state, method, target, {}, body.encode()) as response:
            content = json.loads(response.read())
        if response.status != 200:
            raise AdminError(response.status, content["error"])
        return cast("_R", msgspec.convert(content, request.response_type()))
    except (ValueError, msgspec.ValidationError) as error:
        raise OSError(f"the response is incomplete, or from another version: {error}") from error


@contextmanager
def exchange(
    state: Path, method: str, target: str, headers: Mapping[str, str], body: bytes
) -> Iterator[http.client.HTTPResponse]:
    """Sends an HTTP request for a target such as "/drives?node=a", and yields the response. Raises OSError."""
    connection = _UnixConnection(state)
    try:
        connection.request(method, target, body or None, dict(headers))
        yield connection.getresponse()
    except http.client.HTTPException as error:
        raise OSError(f"the response is incomplete, or from another version: {error}") from error
    finally:
        connection.close()


class _UnixConnection(http.client.HTTPConnection):
    def __init__(self, state: Path) -> None:
        super().__init__("localhost", timeout=90)
        self._state = state

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        with short_path(self._state / SOCKET) as path:
            self.sock.connect(path)
