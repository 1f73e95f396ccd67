"""Asks the node of a state folder on behalf of a command: HTTP with JSON over a unix socket.

This module loads nothing of the node, because every command waits for its imports.
"""

import http.client
import json
import socket
from pathlib import Path
from typing import Any
from urllib.parse import quote

from cluster.base.unix_path import short_path
from cluster.state.directory import SOCKET


class AdminError(Exception):
    """The node refused a call. `status` is the HTTP status."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class _UnixConnection(http.client.HTTPConnection):
    def __init__(self, folder: Path) -> None:
        super().__init__("localhost", timeout=90)
        self._folder = folder

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        with short_path(self._folder / SOCKET) as path:
            self.sock.connect(path)


def read_from_node(folder: Path, path: str, /, **query: str) -> Any:
    """Reads from the node of a state folder. Raises OSError if no node answers, AdminError if it refuses."""
    text = "&".join(f"{name}={quote(value, safe='')}" for name, value in query.items())
    return _exchange(folder, "GET", f"{path}?{text}" if text else path, None)


def change_at_node(folder: Path, path: str, /, **arguments: str) -> Any:
    """Changes something at the node of a state folder. Raises like read_from_node."""
    return _exchange(folder, "POST", path, json.dumps(arguments))


def _exchange(folder: Path, method: str, target: str, body: str | None) -> Any:
    connection = _UnixConnection(folder)
    try:
        connection.request(method, target, body)
        answer = connection.getresponse()
        content = json.loads(answer.read())
    finally:
        connection.close()
    if answer.status != 200:
        raise AdminError(answer.status, content["error"])
    return content
