"""Hostile callers with ordinary rights, which stay within the limits of a node. docs/reference/load.md lists them."""

import contextlib
import datetime as dt
import http.client
import re
import socket
import time
import urllib.parse
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

import attrs

from s3.signatures.sigv4 import presign_query
from tests.support.e2e.client import Client, ask, client_of, connect_to
from tests.support.load.clients import KIB, MIB

_BUCKET = "/hostile"
_OBJECT = f"{_BUCKET}/object"
_HOLD_SECONDS = 8  # after which the caller hangs up on a stalled upload or a paused download
_LISTED_KEYS = 1000
_FILLING_CLIENTS = 20


@attrs.frozen
class Target:
    """The address of a node and a key pair, in a form that another process can receive."""

    endpoint: str
    access_key: str
    secret_key: str

    def presigned_head(self, method: str, path: str, size: int = 0, **parameters: str) -> bytes:
        """Returns the head of a request to a presigned URL, which announces a body of `size` bytes."""
        host = urllib.parse.urlsplit(self.endpoint).netloc
        query = presign_query(
            method,
            host,
            path,
            parameters,
            access_key=self.access_key,
            secret=self.secret_key,
            region="us-east-1",
            amz_date=dt.datetime.now(dt.UTC).strftime("%Y%m%dT%H%M%SZ"),
            seconds=3600,
        )
        return f"{method} {path}?{query} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {size}\r\n\r\n".encode()

    def begin(self, first_bytes: bytes, timeout_seconds: float) -> socket.socket:
        """Opens a connection, and sends these bytes on it."""
        opened = connect_to(self.endpoint, timeout_seconds)
        opened.connect()
        with contextlib.ExitStack() as stack:
            connection = stack.enter_context(opened.sock)
            connection.sendall(first_bytes)
            stack.pop_all()
        return connection


def prepare(kind: str, target: Target) -> None:
    """Creates the bucket and the objects that a hostile caller of this kind needs."""

    def put(path: str, body: bytes = b"") -> None:
        status, answer = ask(target, "PUT", path, body)
        assert status == 200, answer

    if ask(target, "HEAD", _BUCKET)[0] == 404:
        put(_BUCKET)
    put(_OBJECT, bytes(32 * MIB if kind == "paused" else 4 * KIB))
    if kind == "listings":
        paths = [f"{_BUCKET}/{number:0200}" for number in range(_LISTED_KEYS)]
        with ThreadPoolExecutor(_FILLING_CLIENTS) as pool:
            list(pool.map(put, paths))


def _stall_uploads(target: Target, deadline: float) -> int:
    first_bytes = target.presigned_head("PUT", _OBJECT, 4 * MIB) + bytes(8 * KIB)
    return _begin_and_hold(target, deadline, first_bytes, per_second=200)


def _pause_downloads(target: Target, deadline: float) -> int:
    return _begin_and_hold(target, deadline, target.presigned_head("GET", _OBJECT), per_second=40)


def _trickle_uploads(target: Target, deadline: float) -> int:
    first_bytes = target.presigned_head("PUT", _OBJECT, 100 * MIB) + bytes(8 * KIB)
    with contextlib.ExitStack() as stack:
        held = [stack.enter_context(target.begin(first_bytes, 10)) for _ in range(300)]
        for connection in held:
            connection.setblocking(False)
        while time.monotonic() < deadline:
            time.sleep(1)
            for connection in held:
                with contextlib.suppress(OSError):
                    connection.send(bytes(1536))
    return len(held)


def _list_pages(target: Target, deadline: float) -> int:
    def list_page(client: Client) -> None:
        client.ask("GET", _BUCKET, query="list-type=2")

    return _repeat(target, deadline, [list_page] * 32)


def _use_one_key(target: Target, deadline: float) -> int:
    def write(client: Client) -> None:
        client.ask("PUT", _OBJECT, bytes(4 * KIB))

    def read(client: Client) -> None:
        client.ask("GET", _OBJECT)

    return _repeat(target, deadline, [write, read] * 32)


def _abort_uploads(target: Target, deadline: float) -> int:
    half = bytes(5 * MIB // 2)

    def abort_during_a_part(client: Client) -> None:
        _, _, created = client.ask("POST", _OBJECT, query="uploads=")
        if found := re.search(rb"<UploadId>(.*?)<", created):
            upload = found[1].decode()
            head = target.presigned_head(
                "PUT", _OBJECT, 2 * len(half), partNumber="1", uploadId=upload
            )
            with target.begin(head + half, 10) as connection:
                client.ask("DELETE", _OBJECT, query=f"uploadId={upload}")
                connection.sendall(half)
                connection.recv(KIB)

    return _repeat(target, deadline, [abort_during_a_part] * 16)


# Each runs until a deadline of time.monotonic(), and returns how many times it has done its work.
HOSTILE_CALLERS: dict[str, Callable[[Target, float], int]] = {
    "stalled": _stall_uploads,
    "trickling": _trickle_uploads,
    "paused": _pause_downloads,
    "listings": _list_pages,
    "hot-key": _use_one_key,
    "aborts": _abort_uploads,
}


def _begin_and_hold(target: Target, deadline: float, first_bytes: bytes, per_second: int) -> int:
    """Begins requests at a constant rate, and neither sends nor reads any more until it hangs up."""
    held: deque[socket.socket] = deque()
    count = 0
    due = time.monotonic()
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            held.append(target.begin(first_bytes, 1))
            count += 1
        if len(held) > per_second * _HOLD_SECONDS:
            held.popleft().close()
        due += 1 / per_second
        time.sleep(max(0, due - time.monotonic()))
    for connection in held:
        connection.close()
    return count


def _repeat(target: Target, deadline: float, actions: Sequence[Callable[[Client], None]]) -> int:
    """Repeats each action on a connection of its own, whatever the answers are."""

    def repeat_action(action: Callable[[Client], None]) -> int:
        count = 0
        with client_of(target) as client:
            while time.monotonic() < deadline:
                with contextlib.suppress(OSError, http.client.HTTPException):
                    action(client)
                    count += 1
        return count

    with ThreadPoolExecutor(len(actions)) as pool:
        return sum(pool.map(repeat_action, actions))
