"""The HTTP server's handling of malformed requests, bodies, pipelining, timeouts and the closing of connections."""

import contextlib
import functools
import os
import re
import socket
import ssl
import struct
import time

import h11
import pytest
import trio
import trio.testing
from hypothesis import given, strategies as st

from cluster.base.errors import UnavailableError
from cluster.base.listening import bound_port, open_listeners
from cluster.base.supervision import TaskFailed
from s3.http.certificate import Certificate
from s3.http.connection import ResponseBroken, SlowClientDisconnected
from s3.http.connection_counts import ConnectionCounts
from s3.http.guard import HeadError, parse_head
from s3.http.lingering import linger
from s3.http.proxies import TrustedProxies
from s3.http.server import (
    ConnectionsRefused,
    ConnectionsReplaced,
    HttpServer,
    ServerSettings,
)
from s3.protocol.messages import EarlyStart, Response
from tests.support.certificates import make_files
from tests.support.fuzz.head_grammar import parse_by_grammar
from tests.support.waiting import until

GOOD = b"GET /b/k?x=y HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\n\r\n"


@pytest.mark.parametrize(
    "head",
    [
        b"GET / HTTP/1.1\nHost: h\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\n folded: x\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\nA : x\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\nContent-Length: 3\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\nContent-Length: +3\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\nContent-Length: 3, 3\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: gzip, chunked\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: xchunked\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\nHost: h\r\n\r\n",
        b"GET / HTTP/1.1\r\n\r\n",
        b"GET  / HTTP/1.1\r\nHost: h\r\n\r\n",
        b"GET ?a HTTP/1.1\r\nHost: h\r\n\r\n",
        b"GET  HTTP/1.1\r\nHost: h\r\n\r\n",
        b"GET http://h* HTTP/1.1\r\nHost: h\r\n\r\n",
        b"GET http://user@h/ HTTP/1.1\r\nHost: h\r\n\r\n",
        b"GET http:///b HTTP/1.1\r\nHost: h\r\n\r\n",
        b"GET http://h\xc3\xbc/ HTTP/1.1\r\nHost: h\r\n\r\n",
        b"GET /\xc3\xbc\tx HTTP/1.1\r\nHost: h\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\nA: x\x7fy\r\n\r\n",
        b"GET ftp://h/ HTTP/1.1\r\nHost: h\r\n\r\n",
        b"GET / HTTP/2.0\r\nHost: h\r\n\r\n",
        b"get / HTTP/1.1\r\nHost: h\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\nA: x\0y\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\nA: x\ry\r\n\r\n",
        b"GET /" + b"a" * 9000 + b" HTTP/1.1\r\nHost: h\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\n" + b"A: b\r\n" * 101 + b"\r\n",
        b"GET / HTTP/1.1\r\nHost: h\r\nA: " + b"b" * 17000 + b"\r\n\r\n",
    ],
)
def test_heads_that_two_parsers_could_read_differently_are_refused(head):
    with pytest.raises(HeadError):
        parse_head(head, "")


def test_a_plain_head_passes():
    assert parse_by_grammar(GOOD)


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        (b"/b/\xc3\xbc%20?p=\xc3\xbc", ("h", b"/b/%C3%BC%20", b"p=%C3%BC")),
        (b"http://b.example:9000/k?x=y", ("b.example:9000", b"/k", b"x=y")),
        (b"HTTPS://[::1]?x", ("[::1]", b"/", b"x")),
        (b"http://other", ("other", b"/", b"")),
    ],
)
def test_absolute_urls_and_raw_utf8_become_ordinary_targets(target, expected):
    head, _ = parse_head(b"GET %b HTTP/1.1\r\nHost: h\r\n\r\n" % target, "")
    assert (head.host, head.path, head.query) == expected
    assert head.scheme == "http"


def test_a_refusal_does_not_quote_the_line():
    with pytest.raises(HeadError, match=r"^illegal header line$"):
        parse_head(b"GET / HTTP/1.1\r\nHost: h\r\nAuthorization : secret\r\n\r\n", "")


NAMES = st.sampled_from(
    [
        b"X-A",
        b"x-a",
        b"Host",
        b"Content-Length",
        b"X-Amz-Decoded-Content-Length",
        b"Transfer-Encoding",
    ]
)
VALUES = st.sampled_from([b"3", b"3,3", b"Chunked", b"", b"a \t b"]) | st.binary(max_size=6)


@given(
    st.lists(st.tuples(NAMES, st.sampled_from([b":", b": ", b":\t "]), VALUES), max_size=5),
    st.integers(0, 200),
    st.binary(max_size=6),
)
def test_a_head_is_read_as_the_strict_grammar_reads_it(headers, at, junk):
    lines = b"".join(b"\r\n%b%b%b " % header for header in headers)
    head = b"PUT /b/k?x=y HTTP/1.1\r\nHost: h" + lines
    parse_by_grammar(head[:at] + junk + head[at:])


ERRORS = {
    "-disk": OSError("rot"),
    "-store": UnavailableError("3 of 4 needed shards can be read"),
    "-bug": ExceptionGroup("many", [ValueError("bug")]),
}


SENT_EARLY = (b"x-amz-early", b"1")


class Echo:
    """A handler that echoes the request. /drop leaves the body unread, and /big streams its response."""

    def __init__(self):
        self.gate = trio.Event()
        self.gate.set()
        self.events = []
        self.waiting = 0

    async def handle(self, head, body):
        self.waiting += 1
        if head.path == b"/early":
            body.allow_early_start(
                EarlyStart(after_seconds=0, headers=lambda: [SENT_EARLY], prefix=b"<?>")
            )
        await self.gate.wait()
        self.waiting -= 1
        if head.path == b"/early":
            return Response(
                status=503, headers=[SENT_EARLY, (b"x-amz-late", b"1")], body=b"<?>result"
            )
        if head.path == b"/drop":
            return Response(status=403, body=b"no")
        if head.path == b"/big":
            return Response(status=200, body=Big(), length=1 << 20)
        if head.path.startswith(b"/broken"):
            return Response(
                status=200, headers=[(b"x-amz-request-id", b"77")], length=1 << 20,
                body=Big(ERRORS[head.path[7:].decode()]),
            )  # fmt: skip
        if head.path == b"/late":
            return Response(status=200, body=Late(), length=1 << 20)
        if head.path == b"/reads":
            buffer, reads = memoryview(bytearray(1 << 20)), 0
            while await body.readinto(buffer):
                reads += 1
            return Response(status=200, body=b"%d" % reads)
        if head.path == b"/bug":
            raise KeyError("bug")
        data = b""
        buffer = memoryview(bytearray(1000))
        while count := await body.readinto(buffer):
            data += bytes(buffer[:count])
        return Response(status=200, headers=[(b"X-Path", head.path)], body=data)

    def refuse(self, remote, status, code, message):
        return Response(status=status, body=code.encode())


class Big:
    def __init__(self, error=None):
        self.left, self.error, self.closed = 16, error, False
        self.unsent = []

    def give_back(self, unsent):
        self.unsent = unsent

    async def next(self):
        if self.unsent:
            return self.unsent
        if not self.left:
            return None
        self.left -= 1
        if self.error and self.left == 8:
            raise self.error
        return [memoryview(bytes(32768)), memoryview(bytes(32768))]

    async def aclose(self):
        self.closed = True


class Late(Big):
    """A body that is slow to produce each piece."""

    async def next(self):
        await trio.sleep(0.05)
        return await super().next()


@pytest.fixture(scope="module", params=["http", "https"])
def serving(request, tmp_path_factory):
    """Starts a server. Every test that uses it runs with and without TLS."""
    if request.param == "http":
        return functools.partial(_serving, None)
    directory = tmp_path_factory.mktemp("certificate")
    make_files(directory)
    return functools.partial(_serving, directory)


@contextlib.asynccontextmanager
async def _serving(directory, **settings):
    handler, certificate, opened = Echo(), None, []
    emit = handler.events.append
    if directory is not None:
        certificate = Certificate(directory / "cert.pem", directory / "key.pem", emit, time.time)
        context = ssl.create_default_context(cafile=directory / "cert.pem")
    server = HttpServer(handler, ServerSettings(**settings), emit=emit, certificate=certificate)
    listeners = await open_listeners("127.0.0.1", 0)

    async def connect():
        stream = await trio.open_tcp_stream("127.0.0.1", bound_port(listeners))
        opened.append(stream)
        if certificate is not None:
            stream = trio.SSLStream(
                stream, context, server_hostname="localhost", https_compatible=True
            )
            await stream.do_handshake()
        return stream

    async with trio.open_nursery() as nursery:
        await nursery.start(server.serve, listeners)
        yield connect, server, handler
        for stream in opened:
            stream.socket.close()
        nursery.cancel_scope.cancel()


def tcp_of(stream):
    return getattr(stream, "transport_stream", stream)


async def until_closed(stream):
    data = b""
    with trio.fail_after(60):
        while part := await stream.receive_some(65536):
            data += part
    return data


async def ask(stream, request):
    """Sends one request on a connection, and parses the response with h11."""
    client = h11.Connection(h11.CLIENT)
    client.send(h11.Request(method=request.split()[0], target="/", headers=[("host", "h")]))
    client.send(h11.EndOfMessage())
    await stream.send_all(request)
    body = b""
    response = None
    while True:
        event = client.next_event()
        if event is h11.NEED_DATA:
            client.receive_data(await stream.receive_some(65536))
        elif isinstance(event, h11.Response):
            response = event
        elif isinstance(event, h11.Data):
            body += event.data
        elif isinstance(event, h11.EndOfMessage):
            return response, body


async def test_requests_on_one_connection_are_answered_in_order(serving):
    async with serving() as (connect, _, _):
        stream = await connect()
        for n in range(3):
            response, body = await ask(
                stream, b"PUT /%d HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nhello" % n
            )
            assert (response.status_code, body) == (200, b"hello")
            assert (b"x-path", b"/%d" % n) in list(response.headers)


async def test_pipelined_requests_are_answered_in_order(serving):
    async with serving() as (connect, _, _):
        stream = await connect()
        one = b"PUT /1 HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\naa"
        two = (
            b"PUT /2 HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nbbb\r\n0\r\n\r\n"
        )
        last = b"GET /3 HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n"
        await stream.send_all(one + two + last)
        answer = await until_closed(stream)
        assert (
            answer.index(b"/1")
            < answer.index(b"aa")
            < answer.index(b"/2")
            < answer.index(b"bbb")
            < answer.index(b"/3")
        )


async def test_a_client_that_sends_many_requests_at_once_does_not_keep_others_waiting(serving):
    async with serving() as (connect, _, handler):
        answered = []

        async def answer(head, _):  # as a hot GET: without a checkpoint
            answered.append(head.path)
            return Response(status=200)

        handler.handle = answer
        crowd, other = await connect(), await connect()
        await crowd.send_all(b"GET /many HTTP/1.1\r\nHost: h\r\n\r\n" * 500)
        await other.send_all(b"GET /one HTTP/1.1\r\nHost: h\r\n\r\n")
        await until(lambda: len(answered) == 501)
        assert answered.index(b"/one") < 400


async def test_continue_is_sent_only_when_the_body_is_wanted(serving):
    async with serving() as (connect, _, _):
        stream = await connect()
        await stream.send_all(
            b"PUT /x HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n"
        )
        assert (await stream.receive_some(100)).startswith(b"HTTP/1.1 100")
        await stream.send_all(b"ok")
        assert b"200" in await stream.receive_some(1000)
        stream = await connect()
        await stream.send_all(
            b"PUT /drop HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n"
        )
        answer = await until_closed(stream)
        assert answer.startswith(b"HTTP/1.1 403")
        assert b"Connection: close" in answer


@pytest.mark.parametrize(("path", "status"), [(b"/x", b"200"), (b"/drop", b"403")])
async def test_continue_is_sent_for_an_empty_body(serving, path, status):
    """Without it botocore misreads the next answer on the connection."""
    async with serving() as (connect, _, _):
        stream = await connect()
        await stream.send_all(
            b"PUT %b HTTP/1.1\r\nHost: h\r\nContent-Length: 0\r\nExpect: 100-continue\r\n"
            b"Connection: close\r\n\r\n" % path
        )
        answer = await until_closed(stream)
        assert answer.startswith(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 " + status)


@pytest.mark.parametrize(
    "start",
    [
        b"PUT /drop HTTP/1.1\r\nHost: h\r\nContent-Length: 16777216\r\n\r\n",
        b"PUT /drop HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n1000000\r\n",
        b"PUT /drop HTTP/1.1\r\nContent-Length: 16777216\r\n\r\n",  # no Host: the head is refused
    ],
)
async def test_a_client_that_sends_all_before_it_reads_gets_the_refusal(serving, start):
    async with serving() as (connect, _, _):
        stream = await connect()
        with trio.fail_after(60):
            await stream.send_all(start)
            for _ in range(16):
                await stream.send_all(bytes(1 << 20))
            answer = await until_closed(stream)
        assert answer.startswith(b"HTTP/1.1 40")
        assert b"Connection: close" in answer


async def test_a_small_unread_remainder_of_a_body_does_not_close_the_connection(serving):
    async with serving() as (connect, _, _):
        stream = await connect()
        request = b"PUT /drop HTTP/1.1\r\nHost: h\r\nContent-Length: 50000\r\n\r\n"
        response, _ = await ask(stream, request + bytes(20000))
        assert response.status_code == 403
        await stream.send_all(bytes(30000))
        response, _ = await ask(stream, b"GET /1 HTTP/1.1\r\nHost: h\r\n\r\n")
        assert response.status_code == 200


@pytest.mark.parametrize("limit", [{"most": 100_000}, {"longest": 0.1}, {"quiet": 0.1}])
async def test_a_client_that_never_stops_sending_is_disconnected(limit):
    ours, theirs = trio.socket.socketpair()

    async def send():
        with contextlib.suppress(OSError):
            while True:
                await theirs.send(bytes(10_000))
                await trio.sleep(10 if "quiet" in limit else 0)

    with ours, theirs, trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send)
            await linger(ours, **limit)
            nursery.cancel_scope.cancel()


async def test_large_bodies_are_streamed(serving):
    async with serving() as (connect, _, _):
        stream = await connect()
        _, body = await ask(stream, b"GET /big HTTP/1.1\r\nHost: h\r\n\r\n")
        assert len(body) == 1 << 20


@pytest.mark.parametrize("kind", ERRORS)
async def test_an_error_while_a_response_is_sent_breaks_off_that_connection_only(serving, kind):
    async with serving() as (connect, _, handler):
        other = await connect()
        await ask(other, b"GET /1 HTTP/1.1\r\nHost: h\r\n\r\n")
        stream = await connect()
        path = f"/broken{kind}".encode()
        await stream.send_all(b"GET %s?secret HTTP/1.1\r\nHost: b.h\r\n\r\n" % path)
        answer = await until_closed(stream)
        assert answer.startswith(b"HTTP/1.1 200")
        assert len(answer) < 1 << 20
        reported = next(event for event in handler.events if isinstance(event, ResponseBroken))
        assert (reported.request_id, reported.host, reported.path) == ("77", "b.h", path.decode())
        assert any(isinstance(event, TaskFailed) for event in handler.events) == (kind != "-store")
        await ask(other, b"GET /1 HTTP/1.1\r\nHost: h\r\n\r\n")


async def test_a_bug_in_a_handler_ends_that_connection_only(serving):
    async with serving() as (connect, _, handler):
        stream = await connect()
        await stream.send_all(b"GET /bug HTTP/1.1\r\nHost: h\r\n\r\n")
        assert await until_closed(stream) == b""
        assert isinstance(handler.events[0].error, KeyError)
        await ask(await connect(), b"GET /1 HTTP/1.1\r\nHost: h\r\n\r\n")


def reset(stream):
    """Closes with a TCP reset, as a client that is killed does."""
    sock = tcp_of(stream).socket
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    sock.close()


@pytest.mark.parametrize(
    "start",
    [
        b"nonsense\r\n\r\n",
        b"GET /big HTTP/1.1\r\nHost: h\r\n\r\n",
        b"PUT /x HTTP/1.1\r\nHost: h\r\nContent-Length: 90000\r\n\r\nab",
    ],
)
async def test_a_connection_reset_by_the_client_is_not_an_error(serving, start):
    async with serving() as (connect, _, handler):
        for _ in range(20):
            stream = await connect()
            await stream.send_all(start)
            reset(stream)
        await ask(await connect(), b"GET /1 HTTP/1.1\r\nHost: h\r\n\r\n")
        assert not handler.events


async def test_head_has_a_length_and_no_body(serving):
    async with serving() as (connect, _, _):
        stream = await connect()
        await stream.send_all(b"HEAD /big HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n")
        answer = await until_closed(stream)
        assert b"Content-Length: 1048576" in answer
        assert answer.endswith(b"\r\n\r\n")


@pytest.mark.parametrize(
    "rest", [b"\r\n", b"zz\r\n", b"-1\r\nx\r\n", b"5\r\nab", b"fffffffffffffffffffffff\r\n"]
)
async def test_a_malformed_chunked_body_ends_the_connection(serving, rest):
    async with serving() as (connect, _, _):
        stream = await connect()
        await stream.send_all(
            b"PUT /x HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n" + rest
        )
        await tcp_of(stream).send_eof()
        assert b"200 OK" not in await until_closed(stream)


async def test_a_bad_head_is_answered_and_ends_the_connection(serving):
    async with serving() as (connect, _, _):
        stream = await connect()
        await stream.send_all(
            b"GET / HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n"
        )
        answer = await until_closed(stream)
        assert answer.startswith(b"HTTP/1.1 400")
        assert answer.endswith(b"InvalidRequest")


@pytest.mark.parametrize(("decoded_length", "status"), [(b"1", b"200"), (b"2", b"400")])
async def test_the_length_that_botocore_leaves_beside_chunks_ends_the_connection(
    serving, decoded_length, status
):
    async with serving() as (connect, _, _):
        stream = await connect()
        await stream.send_all(
            b"PUT /1 HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n"
            b"x-amz-decoded-content-length: %b\r\n\r\n3\r\nabc\r\n0\r\n\r\n"
            b"GET /smuggled HTTP/1.1\r\nHost: h\r\n\r\n" % decoded_length
        )
        answer = await until_closed(stream)
    assert answer.startswith(b"HTTP/1.1 " + status)
    assert answer.count(b"HTTP/1.1 ") == 1


@pytest.mark.slow
async def test_slow_and_idle_clients_are_disconnected(serving):
    async with serving(sweep_seconds=0.05) as (connect, server, handler):
        for limit, start in (
            ("idle_seconds", b""),
            ("head_seconds", b"GET / HT"),
            (
                "upload_pause_seconds",
                b"PUT /x HTTP/1.1\r\nHost: h\r\nContent-Length: 90000\r\n\r\nab",
            ),
        ):
            server.configure(ServerSettings(sweep_seconds=0.05))
            stream = await connect()
            if start:
                await stream.send_all(start)
            server.configure(ServerSettings(sweep_seconds=0.05, **{limit: 0.2}))
            assert b"200" not in await until_closed(stream)
        assert [(event.method, event.path) for event in handler.events] == [("PUT", "/x")]


async def paused_download(connect, server, wish, **limits):
    """The short limits apply only once the download has begun, or the new connection could be closed as idle."""
    stream = await connect()
    await stream.send_all(b"GET /big HTTP/1.1\r\nHost: h\r\nConnection: %b\r\n\r\n" % wish)
    await until(lambda: any(one.is_download for one in server._connections))
    server.configure(ServerSettings(**limits))
    return stream


@pytest.mark.parametrize("wish", [b"keep-alive", b"close"])
async def test_a_paused_download_outlasts_all_other_time_limits(serving, wish):
    limits = {"idle_seconds": 0.1, "upload_pause_seconds": 0.01, "sweep_seconds": 0.01}
    async with serving(sweep_seconds=0.01) as (connect, server, handler):
        stream = await paused_download(connect, server, wish, **limits)
        await trio.sleep(0.3)
        assert len(server._connections) == 1
        assert (await until_closed(stream)).partition(b"\r\n\r\n")[2] == bytes(1 << 20)
        assert handler.events == []


async def test_a_download_that_pauses_for_too_long_is_cut_off_and_logged(serving):
    limits = {"idle_seconds": 0.1, "download_pause_seconds": 0.02, "sweep_seconds": 0.01}
    async with serving(sweep_seconds=0.01) as (connect, server, handler):
        await paused_download(connect, server, b"keep-alive", **limits)
        await until(lambda: handler.events and not server._connections)
        (event,) = handler.events
        assert isinstance(event, SlowClientDisconnected)
        assert (event.remote, event.path) == ("127.0.0.1", "/big")
        assert "s3.download_pause_seconds" in event.reason


@pytest.mark.parametrize(
    ("version", "expected"),
    [
        (b"1.1",
         (
             rb"Transfer-Encoding: chunked\r\n\r\n3\r\n<\?>\r\n(1\r\n \r\n)+6\r\nresult\r\n0\r\n"
             rb"x-amz-late: 1\r\n\r\nHTTP/1.1 200 OK\r\nX-Path: /next.*"
         )),
        (b"1.0", rb"Connection: close\r\n\r\n<\?> +result"),
    ],
)  # fmt: skip
async def test_a_response_that_starts_early_has_spaces_until_its_result(serving, version, expected):
    async with serving(sweep_seconds=0.01) as (connect, _, handler):
        stream, handler.gate, received = await connect(), trio.Event(), b""
        await stream.send_all(
            b"PUT /early HTTP/%b\r\nHost: h\r\nConnection: keep-alive\r\n\r\n" % version
            + b"GET /next HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n"
        )
        while b" " not in received.partition(b"<?>")[2]:
            received += await stream.receive_some()
        handler.gate.set()
        received += await until_closed(stream)
        assert re.fullmatch(
            rb"HTTP/1.1 200 OK\r\nx-amz-early: 1\r\n" + expected, received, re.DOTALL
        )


async def test_a_trusted_proxy_has_no_limit_of_connections_for_its_address(serving):
    async with serving(max_connections_per_address=1, proxies=TrustedProxies(["127.0.0.1"])) as (
        connect,
        _,
        _,
    ):
        for stream in [await connect(), await connect()]:
            assert (await ask(stream, b"GET /1 HTTP/1.1\r\nHost: h\r\n\r\n"))[0].status_code == 200


@pytest.mark.parametrize("limit", ["max_connections", "max_connections_per_address"])
async def test_a_new_connection_replaces_the_one_that_was_idle_longest(serving, limit):
    async with serving(**{limit: 2}, sweep_seconds=0.01) as (connect, _, handler):
        kept = [await connect(), await connect()]
        for stream in (*kept, kept[0]):
            await ask(stream, b"GET /1 HTTP/1.1\r\nHost: h\r\n\r\n")
        third = await connect()
        await ask(third, b"GET /1 HTTP/1.1\r\nHost: h\r\n\r\n")
        assert await until_closed(kept[1]) == b""
        await ask(kept[0], b"GET /1 HTTP/1.1\r\nHost: h\r\n\r\n")
        await until(lambda: handler.events)
        assert [(type(event), event.count) for event in handler.events] == [
            (ConnectionsReplaced, 1)
        ]


async def test_a_connection_whose_request_has_just_arrived_is_not_replaced():
    for _ in range(20):  # Trio runs the tasks of one iteration in a random order
        async with _serving(None, max_connections=1) as (connect, _, _):
            kept = await connect()
            await ask(kept, b"GET /1 HTTP/1.1\r\nHost: h\r\n\r\n")
            os.write(
                kept.socket.fileno(), b"GET /2 HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n"
            )
            with socket.create_connection(kept.socket.getpeername()):
                assert b"/2" in await until_closed(kept)


async def test_a_connection_whose_response_is_still_in_the_socket_is_not_replaced(nursery):
    handler = Echo()
    settings = ServerSettings(max_connections=1, sweep_seconds=0.01)
    server = HttpServer(handler, settings, emit=handler.events.append)
    listeners = await open_listeners("127.0.0.1", 0)
    address = "127.0.0.1", bound_port(listeners)
    await nursery.start(server.serve, listeners)
    with socket.socket() as kept:
        kept.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
        kept.connect(address)
        kept.sendall(b"PUT /1 HTTP/1.1\r\nHost: h\r\nContent-Length: 8000\r\n\r\n" + bytes(8000))
        await until(lambda: any(one.requests and not one.busy for one in server._connections))
        with socket.create_connection(address):
            await until(lambda: handler.events)
    assert handler.events == [ConnectionsRefused(1, open=1)]


async def test_no_request_begins_on_a_connection_that_was_closed_as_idle():
    """Its response would be cut at the first checkpoint."""
    for _ in range(20):
        async with _serving(None) as (connect, server, handler):
            kept = await connect()
            await ask(kept, b"GET /1 HTTP/1.1\r\nHost: h\r\n\r\n")
            os.write(kept.socket.fileno(), b"GET /2 HTTP/1.1\r\nHost: h\r\n\r\n")
            await trio.lowlevel.checkpoint()
            server.stop()
            await until(lambda: not server._connections)
            assert handler.waiting == 0


async def test_a_response_that_has_started_early_keeps_its_connection_for_a_last_request(serving):
    async with serving(sweep_seconds=0.01) as (connect, server, handler):
        stream = await connect()
        handler.gate = trio.Event()
        await stream.send_all(b"PUT /early HTTP/1.1\r\nHost: h\r\n\r\n")
        await stream.receive_some()
        server.take_clients(is_wanted=False)
        handler.gate.set()
        await stream.send_all(b"GET /next HTTP/1.1\r\nHost: h\r\n\r\n")
        last_response = (await until_closed(stream)).partition(b"X-Path: /next")[2]
        assert b"Connection: close" in last_response


async def test_a_new_client_does_not_wait_one_event_loop_tick_for_each_earlier_one():
    """A busy tick takes milliseconds, so 1,000 idle clients delayed a health check for seconds."""
    handler = Echo()
    server = HttpServer(handler, emit=handler.events.append)
    listeners = await open_listeners("127.0.0.1", 0)
    turns = 0

    async def count_turns():
        nonlocal turns
        while True:
            turns += 1
            await trio.lowlevel.checkpoint()

    async with trio.open_nursery() as nursery:
        with contextlib.ExitStack() as stack:
            for _ in range(400):
                stack.enter_context(socket.create_connection(("127.0.0.1", bound_port(listeners))))
            last = await trio.open_tcp_stream("127.0.0.1", bound_port(listeners))
            await nursery.start(server.serve, listeners)
            nursery.start_soon(count_turns)
            with trio.fail_after(60):
                await ask(last, b"GET /1 HTTP/1.1\r\nHost: h\r\n\r\n")
            await last.aclose()
        nursery.cancel_scope.cancel()
    assert turns < 200


async def test_a_burst_of_connections_does_not_exceed_the_limit():
    """Each new connection needs its own slot, although a replaced one takes a moment to end."""
    handler, counts = Echo(), ConnectionCounts()
    settings = ServerSettings(max_connections=4)
    server = HttpServer(handler, settings, emit=handler.events.append, counts=counts)
    listeners = await open_listeners("127.0.0.1", 0)
    async with trio.open_nursery() as nursery:
        with contextlib.ExitStack() as stack:
            for _ in range(60):
                stack.enter_context(socket.create_connection(("127.0.0.1", bound_port(listeners))))
            await nursery.start(server.serve, listeners)
            await trio.testing.wait_all_tasks_blocked()
            total = counts.own
            nursery.cancel_scope.cancel()
    assert total == 4


async def test_a_connection_is_refused_when_all_others_are_busy(serving):
    async with serving(max_connections=2, sweep_seconds=0.01) as (connect, _, handler):
        handler.gate = trio.Event()
        working = [await connect(), await connect()]
        for stream in working:
            await stream.send_all(b"GET /2 HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n")
        await until(lambda: handler.waiting == 2)
        with contextlib.suppress(trio.BrokenResourceError):
            assert await until_closed(await connect()) == b""
        await until(lambda: handler.events)
        assert handler.events == [ConnectionsRefused(1, open=2)]
        handler.gate.set()
        for stream in working:
            assert b"/2" in await until_closed(stream)


async def test_one_path_cannot_occupy_all_connections_of_its_address(serving):
    async with serving(max_connections_per_address=4) as (connect, _, handler):
        handler.gate = trio.Event()
        working = [await connect() for _ in range(3)]
        for stream in working:
            await stream.send_all(b"GET /2 HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n")
        await until(lambda: handler.waiting == 3)
        refused, _ = await ask(await connect(), b"GET /%32 HTTP/1.1\r\nHost: h\r\n\r\n")
        assert refused.status_code == 503
        other = await connect()  # it replaces the refused one, which is still open
        await other.send_all(b"GET /3 HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n")
        await until(lambda: handler.waiting == 4)
        handler.gate.set()
        for stream in (*working, other):
            assert b"HTTP/1.1 200" in await until_closed(stream)
        served, _ = await ask(await connect(), b"GET /2 HTTP/1.1\r\nHost: h\r\n\r\n")
        assert served.status_code == 200


async def test_the_limit_of_an_address_applies_to_each_client_of_a_trusted_proxy(serving):
    def head(client, path):
        return b"GET /%d HTTP/1.1\r\nHost: h\r\nX-Forwarded-For: 192.0.2.%d\r\n\r\n" % (
            path,
            client,
        )

    proxies = TrustedProxies(["127.0.0.1"])
    async with serving(max_connections_per_address=8, proxies=proxies) as (connect, _, handler):
        handler.gate = trio.Event()
        requests = [*(head(1, path) for path in range(8)), head(2, 1)]
        for request in requests:
            await (await connect()).send_all(request)
            await trio.testing.wait_all_tasks_blocked()
        await until(lambda: handler.waiting == 9)
        with trio.fail_after(60):
            refused, _ = await ask(await connect(), head(1, 8))
        assert refused.status_code == 503


async def test_stop_lets_requests_in_flight_finish_and_closes_idle_connections(serving):
    async with serving() as (connect, server, handler):
        idle, working = await connect(), await connect()
        await ask(idle, b"GET /1 HTTP/1.1\r\nHost: h\r\n\r\n")
        handler.gate = trio.Event()
        await working.send_all(b"GET /2 HTTP/1.1\r\nHost: h\r\n\r\n")
        await until(lambda: handler.waiting == 1)
        server.stop()
        assert await until_closed(idle) == b""
        handler.gate.set()
        assert b"/2" in await until_closed(working)


@pytest.mark.slow
async def test_time_spent_in_the_server_does_not_count_against_the_client(serving):
    async with serving(download_pause_seconds=0.2, rate_bytes=1 << 20, sweep_seconds=0.01) as (
        connect,
        _,
        _,
    ):
        _, body = await ask(await connect(), b"GET /late HTTP/1.1\r\nHost: h\r\n\r\n")
        assert len(body) == 1 << 20


def test_a_server_does_not_inherit_the_counts_of_the_process_that_it_replaces():
    counts = ConnectionCounts(2)
    counts.add(1)
    former = counts.for_process(1)
    former.add(1)
    former.clear()  # it was considered hung
    former.add(-1)  # but closed its connection before it was killed
    HttpServer(Echo(), emit=[].append, counts=counts.for_process(1))
    assert (counts.own, former.own) == (1, 0)


async def test_a_server_that_takes_no_clients_answers_once_more_and_leaves_new_ones_waiting(
    serving,
):
    request = b"GET /1 HTTP/1.1\r\nHost: h\r\n\r\n"
    async with serving() as (connect, server, _), trio.open_nursery() as nursery:
        stream = await connect()
        await ask(stream, request)
        server.take_clients(is_wanted=False)
        response, _ = await ask(stream, request)
        assert (response.status_code, dict(response.headers)[b"connection"]) == (200, b"close")
        answered = trio.Event()

        async def ask_on_new_connection():
            response, _ = await ask(await connect(), request)
            assert b"connection" not in dict(response.headers)
            answered.set()

        nursery.start_soon(ask_on_new_connection)
        await trio.testing.wait_all_tasks_blocked(0.05)
        assert not answered.is_set()
        server.take_clients(is_wanted=True)


@pytest.mark.parametrize(
    ("totals", "surplus"),
    [([18, 0], 9), ([1, 0], 0), ([2, 0], 1), ([5, 4], 0), ([5, 4, 4, 4], 0), ([0, 18], 0)],
)
def test_a_process_gives_up_connections_only_if_that_evens_them_out(totals, surplus):
    counts = ConnectionCounts(len(totals))
    for number, total in enumerate(totals):
        counts.for_process(number).set_accepting(is_accepting=True)
        counts.for_process(number).add(total)
    assert counts.count_surplus() == surplus


async def test_a_slow_read_is_cancelled_when_its_client_has_gone_and_a_write_is_not(serving):
    async with serving(abandoned_seconds=0, sweep_seconds=0.01) as (connect, _, handler):
        handler.gate = trio.Event()
        writer, patient, reader = [await connect() for _ in range(3)]
        for stream, method in (writer, b"DELETE"), (patient, b"GET"), (reader, b"GET"):
            await stream.send_all(method + b" /x HTTP/1.1\r\nHost: h\r\n\r\n")
        await until(lambda: handler.waiting == 3)
        for stream in writer, reader:
            await tcp_of(stream).send_eof()
        await until(lambda: handler.gate.statistics().tasks_waiting == 2)
        handler.gate.set()
        for stream in writer, patient:
            assert b"200 OK" in await stream.receive_some()


@pytest.mark.parametrize("is_chunked", [False, True])
async def test_a_body_is_not_read_packet_by_packet(serving, mock_clock, is_chunked):
    """The clock stands still, so the end of the body cannot have waited for a timer."""
    packets, size = 200, 200 * 1400
    framing, end = b"Content-Length: %d\r\n\r\n" % size, b""
    if is_chunked:
        framing = b"Transfer-Encoding: chunked\r\nx-amz-decoded-content-length: %d\r\n\r\n%x\r\n"
        framing, end = framing % (size, size), b"\r\n0\r\n\r\n"
    async with serving() as (connect, _, _):
        stream = await connect()
        await stream.send_all(b"PUT /reads HTTP/1.1\r\nHost: h\r\nConnection: close\r\n" + framing)
        for _ in range(packets):
            await trio.testing.wait_all_tasks_blocked()
            await stream.send_all(bytes(1400))
        await stream.send_all(end)
        assert int((await until_closed(stream)).rpartition(b"\n")[2]) < 30


@pytest.mark.parametrize("sent", [10, -2], ids=["head", "body"])
async def test_a_server_that_was_late_does_not_blame_its_client(serving, mock_clock, sent):
    request = b"PUT / HTTP/1.1\r\nHost: h\r\nConnection: close\r\nContent-Length: 4\r\n\r\nbody"
    async with serving() as (connect, _, _):
        stream = await connect()
        await stream.send_all(request[:sent])
        await trio.testing.wait_all_tasks_blocked(0.01)
        mock_clock.jump(100)
        await trio.testing.wait_all_tasks_blocked(0.01)
        await stream.send_all(request[sent:])
        assert (await until_closed(stream)).endswith(b"body")


async def test_an_upload_may_wait_for_minutes_before_its_body_is_read(serving, mock_clock):
    async with serving() as (connect, _, handler):
        stream, handler.gate = await connect(), trio.Event()
        await stream.send_all(
            b"PUT / HTTP/1.1\r\nHost: h\r\nConnection: close\r\nContent-Length: 4\r\n\r\n"
        )
        for second in range(130):
            await trio.testing.wait_all_tasks_blocked()
            mock_clock.jump(1)
            if second == 120:
                handler.gate.set()
        await stream.send_all(b"body")
        assert (await until_closed(stream)).endswith(b"body")
