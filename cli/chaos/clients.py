"""Clients that write, read, list and delete while the store is broken, and try again as SDKs do."""

import http.client
import random
import re
import threading
import time
from collections import Counter
from collections.abc import Container, Sequence
from datetime import UTC, datetime
from urllib.parse import quote, urlsplit
from xml.sax.saxutils import unescape

import attrs

from cli.chaos.messages import HttpReply, HttpRequest
from cli.chaos.records import Records, body_of
from cluster.state.secrets import KeyPair
from s3.protocol.messages import Headers, RequestHead
from s3.signatures.sigv4 import UNSIGNED_PAYLOAD, sign_request

BUCKET = "chaos"
SIZES = (100, 4_096, 30_000, 300_000, 3_000_000)
_KEYS = 60  # of one client at a time
_TRIES = 6
_FIRST_PAUSE, _LONGEST_PAUSE = 0.1, 3.0
_WORK = ("put", "put", "put", "get", "get", "get", "list", "delete")
_LISTED = re.compile(rb"<Key>(.*?)</Key>.*?<Size>(\d+)</Size>", re.DOTALL)


class ClientConnection:
    """A connection to one node."""

    def __init__(self, endpoint: str, keys: KeyPair) -> None:
        self.host, self._keys = urlsplit(endpoint).netloc, keys
        self._connection = http.client.HTTPConnection(self.host, timeout=30)

    def ask(self, method: str, path: str, body: bytes = b"", query: str = "") -> tuple[int, bytes]:
        """Status and body of an answer. Raises OSError, HTTPException."""
        reply = self.send(HttpRequest(method, path, query, body))
        return reply.status, reply.body

    def send(self, request: HttpRequest) -> HttpReply:
        """Sign a request and send it once. Raises OSError, HTTPException."""
        method, path, query, body, headers = request
        headers = {"host": self.host, **headers}
        head = RequestHead(
            method=method, path=quote(path).encode(), query=query.encode(),
            headers=Headers((name.encode(), value.encode()) for name, value in headers.items()), remote="",
        )  # fmt: skip
        signed = sign_request(
            head, access_key=self._keys.access_key, secret=self._keys.secret_key, region="us-east-1",
            amz_date=datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ"), payload=UNSIGNED_PAYLOAD,
        )  # fmt: skip
        headers |= {name.decode(): value.decode() for name, value in signed}
        try:
            target = quote(path) + (f"?{query}" if query else "")
            self._connection.request(method, target, body=body, headers=headers)
            answer = self._connection.getresponse()
            received = {name.lower(): value for name, value in answer.getheaders()}
            reply = HttpReply(answer.status, answer.read(), received)
        except (OSError, http.client.HTTPException):
            self._connection.close()
            raise
        if "transfer-encoding" in received:
            # The status of a slow copy or completion says nothing, and its version id is in a trailer.
            raise http.client.HTTPException("the response began before the outcome was known")
        return reply

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()


@attrs.define
class Felt:
    """What clients felt in some time."""

    operations: Counter[str] = attrs.field(factory=Counter)
    errors: Counter[str] = attrs.field(factory=Counter)  # that were left after all tries
    longest_seconds: float = 0.0  # of one operation, with its tries
    failed_first: int = 0  # operations whose first attempt has failed

    def reset(self) -> None:
        """Begin to count anew."""
        self.operations, self.errors, self.longest_seconds = Counter(), Counter(), 0.0
        self.failed_first = 0

    def copy(self) -> "Felt":
        """Copy the counts."""
        return Felt(
            self.operations.copy(), self.errors.copy(), self.longest_seconds, self.failed_first
        )

    def add(self, kind: str, seconds: float, error: str, tries: int = 1) -> None:
        """Count an operation."""
        self.operations[kind] += 1
        self.failed_first += bool(error) or tries > 1
        self.longest_seconds = max(self.longest_seconds, seconds)
        if error:
            self.errors[f"{kind}: {error}"] += 1


class ChaosClient(threading.Thread):
    """One client with keys of its own. It asks another node where one does not answer."""

    def __init__(
        self,
        number: int,
        endpoints: Sequence[str],
        keys: KeyPair,
        seed: int,
        felt: Sequence[Felt],
        drained: Container[str] = (),
    ) -> None:
        """`felt`: where each operation is counted. `drained`: the addresses that get no requests now."""
        super().__init__(name=f"chaos-client-{number}", daemon=True)
        self._number, self._felt, self._drained = number, felt, drained
        self._rng = random.Random(f"{seed}-{number}")  # noqa: S311 - no secret
        self._nodes = [ClientConnection(endpoint, keys) for endpoint in endpoints]
        self._names = [0] * _KEYS  # the present name of each key
        self._writes = 0
        self.records = Records()
        self._ending = threading.Event()

    def run(self) -> None:
        """Work until `end`, with short pauses."""
        while not self._ending.wait(self._rng.random() * 0.05):
            kind = self._rng.choice(_WORK)
            if kind == "list":
                self._list()
            elif kind == "get":
                self.read(self._choose())
            else:
                self._write(self._choose(), kind)

    def end(self) -> None:
        """End the work, and wait until the present operation is over."""
        self._ending.set()
        self.join()

    def check_everything(self) -> None:
        """Read every key once more, and list them. After `end`."""
        for key in list(self.records.keys):
            self.read(key)
        self._list()
        for node in self._nodes:
            node.close()

    def _choose(self) -> str:
        slot = self._rng.randrange(_KEYS)
        key = f"{self._number}/{slot}-{self._names[slot]}"
        if not self.records.may_write(key):
            self._names[slot] += 1
            key = f"{self._number}/{slot}-{self._names[slot]}"
        return key

    def _write(self, key: str, kind: str) -> None:
        self._writes += 1
        content = (self._writes, self._rng.choice(SIZES)) if kind == "put" else None
        body = body_of(key, content) if content is not None else b""
        method = "PUT" if content is not None else "DELETE"
        status, _, tries = self._ask(kind, method, f"/{BUCKET}/{key}", body)
        self.records.written(
            key, content, is_acknowledged=status in {200, 204}, was_repeated=tries > 1
        )

    def read(self, key: str) -> None:
        """Read a key, and check the answer."""
        status, body, _ = self._ask("get", "GET", f"/{BUCKET}/{key}")
        if status in {200, 404}:
            self.records.check_body(key, body if status == 200 else None)

    def _list(self) -> None:
        query = f"list-type=2&max-keys=1000&prefix={self._number}%2F"
        status, body, _ = self._ask("list", "GET", f"/{BUCKET}", query=query)
        if status == 200 and b"<IsTruncated>false" in body:
            found = _LISTED.findall(body)
            self.records.check_listing({unescape(key.decode()): int(size) for key, size in found})

    def _connect(self, turn: int) -> ClientConnection:
        """Choose among the nodes that are not drained, and close the connections to the others."""
        usable = []
        for node in self._nodes:
            if node.host in self._drained:
                node.close()
            else:
                usable.append(node)
        return usable[turn % len(usable)]

    def _ask(
        self, kind: str, method: str, path: str, body: bytes = b"", query: str = ""
    ) -> tuple[int, bytes, int]:
        """Status, body and number of tries. Status 0: no node has answered."""
        begun, at, pause = time.monotonic(), self._rng.randrange(len(self._nodes)), _FIRST_PAUSE
        status, data, error, tries = 0, b"", "", 0
        for tries in range(1, _TRIES + 1):
            try:
                status, data = self._connect(at + tries).ask(method, path, body, query)
                is_expected = status in {200, 204} or (status == 404 and method == "GET")
                error = "" if is_expected else f"status {status}"
            except (OSError, http.client.HTTPException) as problem:
                status, data, error = 0, b"", type(problem).__name__
            if not error or 400 <= status < 500:
                break
            time.sleep(pause * (0.5 + self._rng.random()))
            pause = min(2 * pause, _LONGEST_PAUSE)
        for felt in self._felt:
            felt.add(kind, time.monotonic() - begun, error, tries)
        return status, data, tries
