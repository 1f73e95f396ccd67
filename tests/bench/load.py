"""The load generator. It uses raw keep-alive sockets and signs in advance, so the server is the bottleneck."""

import contextlib
import datetime as dt
import hashlib
import itertools
import multiprocessing
import selectors
import socket
import ssl
import time
import urllib.parse

import attrs

from s3.protocol.messages import Headers, RequestHead
from s3.signatures.sigv4 import sign_request
from tests.support.e2e.client import trusting_context

GRACE_SECONDS = 60.0  # for responses that are in flight at the deadline


@attrs.frozen
class Result:
    """A run's operation count, duration, sorted latencies in seconds, and error statuses."""

    operations: int
    seconds: float
    latencies: list
    errors: list

    @property
    def rate(self):
        return self.operations / self.seconds

    def quantile(self, q):
        return self.latencies[min(len(self.latencies) - 1, int(len(self.latencies) * q))]


def signed(endpoint, keys, method, path, body=b"", query="", headers=(), digest=None, length=None):
    """Returns the head and the body of a signed request. Many requests may share the body.

    `digest` is the body's digest, if known. `length` is the size of a body that the caller sends
    separately.
    """
    host = urllib.parse.urlsplit(endpoint).netloc
    items = [(b"host", host.encode()), *headers]
    head = RequestHead(
        method=method, path=path.encode(), query=query.encode(), headers=Headers(items), remote=""
    )
    date = dt.datetime.now(dt.UTC).strftime("%Y%m%dT%H%M%SZ")
    added = sign_request(
        head,
        access_key=keys[0],
        secret=keys[1],
        region="us-east-1",
        amz_date=date,
        payload=digest if digest is not None else hashlib.sha256(body).hexdigest(),
    )
    target = path + (f"?{query}" if query else "")
    lines = [f"{method} {target} HTTP/1.1".encode()] + [n + b": " + v for n, v in [*items, *added]]
    if body or method in {"PUT", "POST"}:
        lines.append(b"Content-Length: %d" % (len(body) if length is None else length))
    return b"\r\n".join(lines) + b"\r\n\r\n", body


class _Client:
    """One connection, one request at a time."""

    def __init__(self, url, requests):
        self.url = url
        self.connect()
        self.requests = requests
        self.buffer = bytearray()
        self.scratch = memoryview(bytearray(1 << 18))
        self.left = -1

    def connect(self):
        self.sock = socket.create_connection((self.url.hostname, self.url.port))
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.sock.setblocking(False)
        self.must_reconnect = False

    def send(self):
        self.out = [memoryview(buffer) for buffer in next(self.requests) if buffer]
        self.is_head = self.out[0][:5] == b"HEAD "
        self.began = time.perf_counter()
        self.left = -1
        self.buffer.clear()

    def flush(self):
        """Continues sending, and returns whether the whole request has been sent."""
        try:
            sent = self.sock.sendmsg(self.out)
        except BlockingIOError:
            return False
        while self.out and sent >= len(self.out[0]):
            sent -= len(self.out.pop(0))
        if sent:
            self.out[0] = self.out[0][sent:]
        return not self.out

    def receive(self):
        """Returns the status once the response is complete, and 0 until then."""
        count = self.sock.recv_into(self.scratch)
        if not count:
            raise ConnectionError("the server hung up")
        if self.left >= 0:
            self.left -= count
            return self.status if self.left <= 0 else 0
        self.buffer += self.scratch[:count]
        end = self.buffer.find(b"\r\n\r\n")
        if end < 0:
            return 0
        head = bytes(self.buffer[:end]).lower()
        self.status = int(head[9:12])
        self.must_reconnect = b"connection: close" in head
        at = head.find(b"content-length:")
        length = 0 if at < 0 or self.is_head else int(head[at + 15 :].split(b"\r\n")[0])
        self.left = length - (len(self.buffer) - end - 4)
        return self.status if self.left <= 0 else 0


class _TlsClient(_Client):
    """A client of an https:// endpoint. Like most real clients, it makes a system call for each TLS record."""

    def connect(self):
        super().connect()
        self.sock.settimeout(GRACE_SECONDS)
        self.sock = trusting_context().wrap_socket(self.sock)
        self.sock.setblocking(False)

    def flush(self):
        with contextlib.suppress(ssl.SSLWantWriteError):
            while self.out:
                self.out[0] = self.out[0][self.sock.send(self.out[0]) :]
                if not self.out[0]:
                    del self.out[0]
        return not self.out

    def receive(self):
        with contextlib.suppress(ssl.SSLWantReadError):
            while not (status := super().receive()):
                pass
            return status
        return 0


def _worker(batches, seconds, pipe):
    pipe.recv()
    kinds = {"http": _Client, "https": _TlsClient}
    clients = [kinds[url.scheme](url, iter(batch)) for url, batch in batches]
    selector = selectors.DefaultSelector()
    latencies, errors = [], []
    deadline = time.perf_counter() + seconds

    def start(client):
        try:
            client.send()
        except StopIteration:
            return False
        if client.must_reconnect:
            selector.unregister(client.sock)
            client.sock.close()
            client.connect()
        done = client.flush()
        events = selectors.EVENT_READ if done else selectors.EVENT_READ | selectors.EVENT_WRITE
        try:
            selector.modify(client.sock, events, client)
        except KeyError:
            selector.register(client.sock, events, client)
        return True

    active = sum(start(client) for client in clients)
    while active:
        if time.perf_counter() > deadline + GRACE_SECONDS:
            raise TimeoutError("the server does not answer any more")
        for key, events in selector.select(1.0):
            client = key.data
            if events & selectors.EVENT_WRITE and client.flush():
                selector.modify(client.sock, selectors.EVENT_READ, client)
            if events & selectors.EVENT_READ and (status := client.receive()):
                latencies.append(time.perf_counter() - client.began)
                if status >= 300:
                    errors.append(status)
                if time.perf_counter() > deadline or not start(client):
                    selector.unregister(client.sock)
                    active -= 1
    for client in clients:
        client.sock.close()
    pipe.send((latencies, errors))


def run_load(endpoints, batches, *, seconds, processes=1):
    """Runs one client for each batch, spread over the endpoints, for at most `seconds`.

    Raises EOFError if a worker died because the server disconnected or stopped responding.
    """
    urls = [urllib.parse.urlsplit(endpoint) for endpoint in endpoints]
    batches = list(zip(itertools.cycle(urls), batches, strict=False))
    workers = []
    for number in range(processes):
        ours, theirs = multiprocessing.Pipe()
        process = multiprocessing.get_context("fork").Process(
            target=_worker,
            args=(batches[number::processes], seconds, theirs),
            daemon=True,
        )  # fmt: skip
        process.start()
        theirs.close()  # so that the death of a worker is detected
        workers.append((process, ours))
    began = time.perf_counter()
    for _, pipe in workers:
        pipe.send("go")
    latencies, errors = [], []
    for process, pipe in workers:
        some, bad = pipe.recv()
        latencies += some
        errors += bad
        process.join()
    return Result(len(latencies), time.perf_counter() - began, sorted(latencies), errors)
