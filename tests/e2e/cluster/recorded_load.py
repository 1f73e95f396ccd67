"""Clients of every node of a cluster that share their keys, retry as SDKs do, and record the responses."""

import hashlib
import http.client
import itertools
import random
import re
import statistics
import threading
import time
from typing import Any, Self

import attrs

from tests.support.e2e.client import Client
from tests.support.e2e.cluster import ClusterOfProcesses
from tests.support.sim.checkers import ListPage, Op, by_key, check_linearizable, check_page

BUCKET = "shared"
TRIES = 12  # as with an SDK that is configured for a very busy machine
GENERATION_SECONDS = 4.0  # clients then switch keys, since short histories are checked faster
KEYS = 6  # of a generation
SIZES = (40, 40, 40, 5_000, 300_000)
LARGE = 9_000_000
DONE = {200, 204}
DEFINITE = {*DONE, 404, 412}  # clients do not treat these as errors


def body_of(value: str) -> bytes:
    """Returns the bytes of a value, whose name ends with its size. Mixed bodies are detectable."""
    size = int(value.rpartition(":")[2])
    filling = hashlib.sha256(value.encode()).hexdigest().encode()
    return (value.ljust(40).encode() + filling * (size // 64 + 1))[:size]


def value_of(body: bytes) -> str:
    """Returns the value that a body belongs to, or what is wrong with it."""
    value = body[:40].decode(errors="replace").strip()
    is_whole = re.fullmatch(r"[\d.]+:\d+", value) and body == body_of(value)
    return value if is_whole else f"wrong bytes: {len(body)}, {body[:80]!r}"


@attrs.frozen(kw_only=True)
class Answer:
    """One attempt of a request. The status is 0 if the connection failed."""

    node: int
    what: str
    start: float
    end: float
    status: int
    detail: bytes = b""

    @property
    def seconds(self) -> float:
        return self.end - self.start


@attrs.define
class RecordedLoad:
    """`clients` threads for each node, until the block ends."""

    cluster: ClusterOfProcesses
    clients: int = 2
    history: list[Op] = attrs.field(factory=list)
    pages: list[ListPage] = attrs.field(factory=list)
    answers: list[Answer] = attrs.field(factory=list)
    errors: list[list[Answer]] = attrs.field(
        factory=list
    )  # all tries of each request that failed in the end
    faults: list[BaseException] = attrs.field(factory=list)  # of the clients themselves
    etags: dict[str, str] = attrs.field(factory=dict)  # the value that an ETag belongs to
    _stopped: threading.Event = attrs.field(factory=threading.Event)
    _threads: list[threading.Thread] = attrs.field(factory=list)
    _begun: float = attrs.field(factory=time.monotonic)

    def __enter__(self) -> Self:
        client = RecordingClient(self, 0, random.Random(0))
        assert client.ask("create bucket", "PUT", f"/{BUCKET}")[0] == 200
        client.close()
        for number in range(self.clients * len(self.cluster.nodes)):
            self._threads.append(threading.Thread(target=self._work, args=(number,)))
            self._threads[-1].start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        for thread in self._threads:
            thread.join()

    def _work(self, number: int) -> None:
        client = RecordingClient(self, number % len(self.cluster.nodes), random.Random(number))
        values = (f"{number}.{turn}" for turn in itertools.count())
        try:
            while not self._stopped.is_set():
                generation = int((time.monotonic() - self._begun) / GENERATION_SECONDS)
                client.do_something(f"{generation:05}", next(values))
        except BaseException as fault:
            self.faults.append(fault)
            raise
        finally:
            client.close()

    def wait_for_progress(self, answers: int) -> None:
        """Waits until this many more requests have been served."""
        deadline = time.monotonic() + 120
        first = len(self.answers)
        while sum(answer.status in DEFINITE for answer in self.answers[first:]) < answers:
            assert time.monotonic() < deadline, self.answers[first:]
            time.sleep(0.1)

    def median_seconds(self, since: float, until: float, *, without: int) -> float:
        """Returns the median latency of the requests in this interval, except on node `without`."""
        seconds = [
            answer.seconds
            for answer in list(self.answers)
            if since <= answer.start < until and answer.node != without and answer.status
        ]
        assert seconds, "nobody was served"
        return statistics.median(seconds)

    def judge(self) -> None:
        """Checks that each key's history, with listings and final reads, is linearizable."""
        if self.faults:
            raise self.faults[0]
        for number in range(len(self.cluster.nodes)):
            client = RecordingClient(self, number, random.Random(0))
            for key in sorted(by_key(self.history)):
                client.get(key[1])
            client.close()
        histories = {key: ops for (_, key), ops in by_key(self.history).items()}
        seen = [op for page in self.pages for op in check_page(page, histories)]
        check_linearizable([*self.history, *seen])


@attrs.define
class RecordingClient:
    """A client that starts with one node, and fails over to the next if that does not answer."""

    load: RecordedLoad
    home: int
    rng: random.Random
    _open: dict[int, Client] = attrs.field(factory=dict)

    def close(self) -> None:
        for client in self._open.values():
            client.close()

    def do_something(self, generation: str, value: str) -> None:
        """Performs one operation on one of the generation's keys."""
        key = f"{generation}/{self.rng.randrange(KEYS)}".encode()
        value = f"{value}:{self.rng.choice(SIZES)}"
        chance = self.rng.random()
        if chance < 0.3:
            self.write("put", key, value)
        elif chance < 0.4:
            self.write("create", key, value)
        elif chance < 0.5:
            self.write("delete", key, None)
        elif chance < 0.6:
            self.list(f"{generation}/".encode())
        elif chance < 0.61:
            self.write("put", key, f"{value.partition(':')[0]}:{LARGE}")
        elif chance < 0.62:
            self.upload(key, f"{value.partition(':')[0]}:{LARGE}")
        else:
            self.get(key)

    def write(self, kind: str, key: bytes, value: str | None) -> None:
        """Puts, conditionally creates or deletes a key."""
        body = b"" if value is None else body_of(value)
        if value is not None:
            self.load.etags[hashlib.md5(body).hexdigest()] = value
        method = "DELETE" if kind == "delete" else "PUT"
        headers = {"If-None-Match": "*"} if kind == "create" else {}
        self._write(kind, key, value, method, body, "", headers)

    def upload(self, key: bytes, value: str) -> None:
        """A multipart upload of two parts."""
        body, cut = body_of(value), 5 << 20
        path = f"/{BUCKET}/{key.decode()}"
        begun = self.ask("begin upload", "POST", path, query="uploads=")
        found = re.search(rb"<UploadId>(.+?)</UploadId>", begun[1])
        if found is None:
            return
        parts = []
        for number, part in enumerate((body[:cut], body[cut:]), 1):
            query = f"partNumber={number}&uploadId={found[1].decode()}"
            if self.ask("part", "PUT", path, part, query)[0] != 200:
                return
            parts.append(hashlib.md5(part))
        whole = hashlib.md5(b"".join(part.digest() for part in parts)).hexdigest()
        self.load.etags[f"{whole}-2"] = value
        named = "".join(
            f"<Part><PartNumber>{n}</PartNumber><ETag>{part.hexdigest()}</ETag></Part>"
            for n, part in enumerate(parts, 1)
        )
        request = f"<CompleteMultipartUpload>{named}</CompleteMultipartUpload>".encode()
        self._write("put", key, value, "POST", request, f"uploadId={found[1].decode()}", {})

    def get(self, key: bytes) -> None:
        status, body, last = self.ask("get", "GET", f"/{BUCKET}/{key.decode()}")
        if status in {200, 404}:
            value = value_of(body) if status == 200 else None
            self._record("get", key, value, last, "ok")

    def list(self, prefix: bytes) -> None:
        query = f"list-type=2&prefix={prefix.decode().replace('/', '%2F')}"
        status, body, last = self.ask("list", "GET", f"/{BUCKET}", query=query)
        if status == 200:
            rows = re.findall(
                rb"<Key>(.+?)</Key>.*?<ETag>(?:&quot;|&#34;|\")(.+?)[&\"]", body, re.DOTALL
            )
            shown = {key: self.load.etags.get(etag.decode(), etag) for key, etag in rows}
            self.load.pages.append(
                ListPage(
                    bucket=BUCKET, prefix=prefix, shown=shown, begun=last.start, ended=last.end
                )
            )

    def _write(
        self, kind: str, key: bytes, value: str | None, method: str, body: bytes, query: str, headers: dict[str, str],
    ) -> None:  # fmt: skip
        """Records each attempt separately, as an unanswered one may take effect after its retry."""
        what = "complete" if query else kind

        def record(answer: Answer) -> None:
            outcome = "ok" if answer.status in DONE else "unknown"
            if answer.status == 412:
                outcome = "refused"
            self._record(kind, key, value, answer, outcome)

        self.ask(what, method, f"/{BUCKET}/{key.decode()}", body, query, headers, record)

    def _record(self, kind: str, key: bytes, value: Any, answer: Answer, outcome: str) -> None:
        self.load.history.append(
            Op(kind, (BUCKET, key), value, start=answer.start, end=answer.end, outcome=outcome)
        )

    def ask(
        self, what: str, method: str, path: str, body: bytes = b"", query: str = "",
        headers: dict[str, str] | None = None, record: Any = None,
    ) -> tuple[int, bytes, Answer]:  # fmt: skip
        """Returns the status, body and times of the last attempt."""
        tries: list[Answer] = []
        node = self.home
        for number in range(TRIES):
            start = time.monotonic()
            try:
                if node not in self._open:
                    self._open[node] = self.load.cluster.client(node)
                status, _, data = self._open[node].ask(method, path, body, query, headers)
            except (OSError, ValueError, http.client.HTTPException) as error:
                status, data = 0, repr(error).encode()
                self._open.pop(node, None)
            answer = Answer(
                node=node,
                what=what,
                start=start,
                end=time.monotonic(),
                status=status,
                detail=data[:300],
            )
            tries.append(answer)
            self.load.answers.append(answer)
            if record is not None:
                record(answer)
            if status and status < 500:
                break
            if status == 0:
                node = (node + 1) % len(self.load.cluster.nodes)
            time.sleep(self.rng.random() * min(2**number, 8))
        if status not in DEFINITE or (status == 404 and what != "get"):
            self.load.errors.append(tries)
        return status, data, answer
