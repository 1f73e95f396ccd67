"""Clients that record the outcome of each request. They never retry, and compare every byte that they read."""

import contextlib
import functools
import http.client
import random
import re
import ssl
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

import attrs

from tests.support.e2e.client import Client, ask, client_of

KIB, MIB = 1 << 10, 1 << 20
PATIENCE_SECONDS = 60  # without a byte, as in the AWS SDKs
OK, SLOW_DOWN, WRONG_BYTES = "ok", "SlowDown", "wrong bytes"
LOAD_BUCKET = "load"
_PAUSE_AFTER_FAILURE_SECONDS = 0.5


@attrs.frozen
class Request:
    """A PUT, GET or DELETE of an object of up to 8 MiB, whose content follows from its key."""

    method: str
    key: str
    size: int

    @property
    def content(self) -> memoryview:
        start = random.Random(self.key).randrange(len(_noise()) - self.size)
        return _noise()[start : start + self.size]


@attrs.frozen
class Reply:
    """The end of a request. `outcome` is OK, WRONG_BYTES, an error code of S3, or the name of an exception."""

    request: Request
    node: int
    outcome: str
    seconds: float


class Clients:
    """Concurrent clients, which are spread over the nodes. Each sends one batch of requests in order."""

    def __init__(
        self, nodes: Sequence, batches: Sequence[Iterable[Request]], pause_seconds: float = 0
    ) -> None:
        self.replies: list[Reply] = []
        self._nodes, self._batches, self._pause_seconds = nodes, batches, pause_seconds
        self._stopped = threading.Event()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Sends requests during the block, and afterwards waits for those that have begun."""
        with self._threads():
            try:
                yield
            finally:
                self.stop()

    def run_all(self) -> list[Reply]:
        """Sends all requests, and returns their replies."""
        with self._threads():
            return self.replies

    def stop(self) -> None:
        """Lets no further request begin."""
        self._stopped.set()

    @contextlib.contextmanager
    def _threads(self) -> Iterator[None]:
        _noise()  # or each thread would compute it
        with ThreadPoolExecutor(len(self._batches)) as pool:
            results = pool.map(self._send_batch, range(len(self._batches)))
            yield
            list(results)  # raises the errors of the threads

    def _send_batch(self, number: int) -> None:
        node = number % len(self._nodes)
        with client_of(self._nodes[node]) as client:
            client.connection.timeout = PATIENCE_SECONDS
            for request in self._batches[number]:
                began, pause = time.monotonic(), self._pause_seconds
                outcome = _send(client, request)
                self.replies.append(Reply(request, node, outcome, time.monotonic() - began))
                if outcome != OK:
                    client.close()  # the next request opens a new connection
                    pause = _PAUSE_AFTER_FAILURE_SECONDS
                if self._stopped.wait(pause):
                    return


def create_bucket(node) -> None:
    """Creates the bucket that the clients use."""
    status, body = ask(node, "PUT", f"/{LOAD_BUCKET}")
    assert status == 200, body


def count_bytes(replies: Iterable[Reply]) -> int:
    """Returns the total size of the requests that have succeeded."""
    return sum(reply.request.size for reply in replies if reply.outcome == OK)


def _send(client: Client, request: Request) -> str:
    unsent = request.content if request.method == "PUT" else b""
    try:
        connection = client.begin(request.method, f"/{LOAD_BUCKET}/{request.key}", unsent, 0)
        with contextlib.suppress(ConnectionError, ssl.SSLEOFError):  # a refusal may come first
            while unsent:  # the timeout of sendall would apply to the whole body
                unsent = unsent[connection.sock.send(unsent) :]
        response = connection.getresponse()
        body = response.read()
    except (OSError, http.client.HTTPException) as error:
        return type(error).__name__
    if response.status not in {200, 204}:
        code = re.search(rb"<Code>(\w+)<", body)
        return code[1].decode() if code else f"status {response.status}"
    return OK if request.method != "GET" or body == bytes(request.content) else WRONG_BYTES


@functools.cache
def _noise() -> memoryview:
    """Returns the bytes of which every object is a slice, so that hundreds of clients need little memory."""
    return memoryview(random.Random(0).randbytes(16 * MIB))
