"""Clients that write, read, list and delete objects during a chaos run, and retry as SDKs do."""

import http.client
import random
import re
import threading
import time
from collections import Counter
from collections.abc import Container, Mapping, Sequence
from datetime import UTC, datetime
from urllib.parse import quote, urlsplit
from xml.sax.saxutils import unescape

import attrs

from cli.chaos.messages import HttpReply, HttpRequest
from cli.chaos.records import Content, Records
from cli.demo.local_cluster import make_connection
from cluster.state.secrets import KeyPair
from s3.protocol.messages import Headers, RequestHead
from s3.signatures.sigv4 import UNSIGNED_PAYLOAD, sign_request

CHAOS_BUCKET = "chaos"
SIZES = (100, 4_096, 30_000, 300_000, 3_000_000)
_TRIES = 6
_FIRST_PAUSE = 0.1
_LONGEST_PAUSE = 3.0
_WORK = ("put", "put", "put", "get", "get", "get", "list", "delete")
_LISTED = re.compile(rb"<Key>(.*?)</Key>.*?<Size>(\d+)</Size>", re.DOTALL)


class ClientConnection:
    """A connection to one node."""

    def __init__(self, endpoint: str, keys: KeyPair) -> None:
        self.host = urlsplit(endpoint).netloc
        self._keys = keys
        self._connection = make_connection(endpoint, 30)

    def ask(self, method: str, path: str, body: bytes = b"") -> tuple[int, bytes]:
        """Sends a request, and returns the status and body of the response. Raises OSError or HTTPException."""
        reply = self.send(HttpRequest(method, path, "", body))
        return reply.status, reply.body

    def send(self, request: HttpRequest) -> HttpReply:
        """Signs a request and sends it once. Raises OSError or HTTPException."""
        method, path, query, body, headers = request
        headers = {"host": self.host, **headers}
        head = RequestHead(
            method=method,
            path=quote(path).encode(),
            query=query.encode(),
            headers=Headers((name.encode(), value.encode()) for name, value in headers.items()),
            remote="",
        )
        signed = sign_request(
            head,
            access_key=self._keys.access_key,
            secret=self._keys.secret_key,
            region="us-east-1",
            amz_date=datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ"),
            payload=UNSIGNED_PAYLOAD,
        )
        headers |= {name.decode(): value.decode() for name, value in signed}
        try:
            target = quote(path) + (f"?{query}" if query else "")
            self._connection.request(method, target, body=body, headers=headers)
            answer = self._connection.getresponse()
            received = {name.lower(): value for name, value in answer.getheaders()}
            reply = HttpReply(answer.status, answer.read(), received)
        except OSError, http.client.HTTPException:
            self._connection.close()
            raise
        if reply.has_late_error:
            raise http.client.HTTPException("an error has followed the status")
        return reply

    def close(self) -> None:
        """Closes the connection."""
        self._connection.close()


@attrs.define
class ClientStats:
    """The operations, errors and latency that clients observed during a period."""

    operations: Counter[str] = attrs.field(factory=Counter)
    errors: Counter[str] = attrs.field(factory=Counter)  # errors that persisted after all retries
    longest_seconds: float = 0.0  # of one operation, including retries
    first_errors: Counter[str] = attrs.field(factory=Counter)  # errors of first attempts

    def reset(self) -> None:
        """Resets the counters."""
        self.operations = Counter()
        self.errors = Counter()
        self.longest_seconds = 0.0
        self.first_errors = Counter()

    def copy(self) -> ClientStats:
        """Returns a snapshot of the counters."""
        return ClientStats(
            self.operations.copy(),
            self.errors.copy(),
            self.longest_seconds,
            self.first_errors.copy(),
        )

    def add(self, kind: str, seconds: float, error: str, first_error: str = "") -> None:
        """Records an operation, with the errors of its last and its first attempt."""
        self.operations[kind] += 1
        if first_error or error:
            self.first_errors[f"{kind}: {first_error or error}"] += 1
        self.longest_seconds = max(self.longest_seconds, seconds)
        if error:
            self.errors[f"{kind}: {error}"] += 1


class ChaosClient(threading.Thread):
    """A client with its own set of object keys. It retries on another node if one does not answer."""

    bucket = CHAOS_BUCKET
    slots = 60  # keys that it uses at a time
    is_content_shared = False  # see Records
    longest_pause = 0.05  # seconds between two operations

    def __init__(
        self,
        number: int,
        endpoints: Sequence[str],
        keys: KeyPair,
        seed: int,
        stats: Sequence[ClientStats],
        drained: Container[str] = (),
    ) -> None:
        """Each operation is recorded in every element of `stats`. Addresses in `drained` get no requests."""
        super().__init__(name=f"chaos-client-{number}", daemon=True)
        self._number = number
        self._all_stats = stats
        self._drained = drained
        self._rng = random.Random(f"{seed}-{number}")  # noqa: S311 - no secret
        self._nodes = [ClientConnection(endpoint, keys) for endpoint in endpoints]
        self._names = [0] * self.slots  # the current suffix of each key
        self._writes = 0
        self.records = Records(is_content_shared=self.is_content_shared)
        self._ending = threading.Event()

    def run(self) -> None:
        """Sends random requests, with short pauses, until `end` is called."""
        while not self._ending.wait(self._rng.random() * self.longest_pause):
            self._step()

    def end(self) -> None:
        """Stops the client, and waits for its current operation to finish."""
        self._ending.set()
        self.join()

    def check_everything(self) -> None:
        """Reads and lists all keys one last time. Call it after `end`."""
        for key in list(self.records.keys):
            if not self.read(key):
                self.records.unreadable(key)
        self._list()
        for node in self._nodes:
            node.close()

    def _step(self) -> None:
        kind = self._rng.choice(_WORK)
        if kind == "list":
            self._list()
        elif kind == "get":
            self.read(self._choose())
        elif kind == "put":
            self._put(self._choose())
        else:
            self._write(kind, self._choose(), None)

    def _choose(self) -> str:
        slot = self._rng.randrange(self.slots)
        key = f"{self._number}/{slot}-{self._names[slot]}"
        if not self.records.may_write(key):
            self._names[slot] += 1
            key = f"{self._number}/{slot}-{self._names[slot]}"
        return key

    def _put(self, key: str) -> None:
        self._write("put", key, self._draw_content())

    def _draw_content(self) -> Content:
        return self._writes, self._rng.choice(SIZES)

    def _write(
        self, kind: str, key: str, content: Content, headers: Mapping[str, str] | None = None
    ) -> HttpReply:
        self._writes += 1
        body = self.records.body(key, content) if content is not None and kind == "put" else b""
        method = "PUT" if content is not None else "DELETE"
        reply, tries = self._request(kind, method, f"/{self.bucket}/{key}", body, headers=headers)
        self.records.written(
            key, content, is_acknowledged=reply.status in {200, 204}, was_repeated=tries > 1
        )
        return reply

    def read(self, key: str) -> bool:
        """Reads a key, and checks the response. Returns False if all attempts have failed."""
        reply, _ = self._request("get", "GET", f"/{self.bucket}/{key}")
        if reply.status not in {200, 404}:
            return False
        self.records.check_body(key, reply.body if reply.status == 200 else None)
        return True

    def _list(self) -> None:
        query = f"list-type=2&max-keys=1000&prefix={self._number}%2F"
        reply, _ = self._request("list", "GET", f"/{self.bucket}", query=query)
        if reply.status == 200 and b"<IsTruncated>false" in reply.body:
            listed = _LISTED.findall(reply.body)
            self.records.check_listing({unescape(key.decode()): int(size) for key, size in listed})

    def _connect(self, attempt: int) -> ClientConnection:
        """Chooses a node that is not drained, and closes the connections to drained nodes."""
        usable = []
        for node in self._nodes:
            if node.host in self._drained:
                node.close()
            else:
                usable.append(node)
        return usable[attempt % len(usable)]

    def _request(
        self,
        kind: str,
        method: str,
        path: str,
        body: bytes = b"",
        query: str = "",
        *,
        headers: Mapping[str, str] | None = None,
    ) -> tuple[HttpReply, int]:
        """Sends a request with retries. Returns the last response, and the number of attempts."""
        begun = time.monotonic()
        first_node = self._rng.randrange(len(self._nodes))
        pause = _FIRST_PAUSE
        reply = HttpReply()
        error = first_error = ""
        tries = 0
        for tries in range(1, _TRIES + 1):
            try:
                request = HttpRequest(method, path, query, body, headers or {})
                reply = self._connect(first_node + tries).send(request)
                status = reply.status
                is_expected = status in {200, 204} or (status == 404 and method == "GET")
                error = "" if is_expected else f"status {status}"
            except (OSError, http.client.HTTPException) as problem:
                reply = HttpReply()
                error = type(problem).__name__
            first_error = first_error or error
            if not error or 400 <= reply.status < 500:
                break
            time.sleep(pause * (0.5 + self._rng.random()))
            pause = min(2 * pause, _LONGEST_PAUSE)
        for stats in self._all_stats:
            stats.add(kind, time.monotonic() - begun, error, first_error)
        return reply, tries
