"""Every request causes exactly one event, when it has ended, however it ends."""

import contextlib

import pytest
import trio

from cluster.base.errors import UnavailableError
from cluster.base.listening import bound_port, open_listeners
from s3.answered import NO_RESPONSE, Answered
from s3.http.server import HttpServer, ServerSettings
from s3.protocol.messages import Response
from tests.support.s3.fake_objects import FakeObjects
from tests.support.s3.service import ACCESS, all_run, gateway, request

PIECE = 1 << 20


class Pieces:
    """A response body that waits for `go` after its first piece, and then fails or goes on."""

    def __init__(self, error=None):
        self.go, self._error, self._unsent, self._calls = trio.Event(), error, [], 0

    def give_back(self, unsent):
        self._unsent = unsent

    async def next(self):
        if self._unsent:
            return self._unsent
        self._calls += 1
        if self._calls == 2:
            await self.go.wait()
            if self._error:
                raise self._error
        return [memoryview(bytes(PIECE))]

    async def aclose(self):
        pass


@contextlib.asynccontextmanager
async def exchange(handler, method, more=(), **settings):
    """Sends the head of a request. Yields the client's stream, and a channel with the events."""
    send, events = trio.open_memory_channel(10)

    class Sink:
        def append(self, event):
            if isinstance(event, Answered):
                send.send_nowait(event)

    service = gateway(FakeObjects(), Sink(), all_run(handler))
    server = HttpServer(service, ServerSettings(**settings), emit=lambda _: None)
    listeners = await open_listeners("127.0.0.1", 0)
    head = request(method, "/bucket/key", more=more, payload="UNSIGNED-PAYLOAD")
    lines = [f"{method} /bucket/key HTTP/1.1".encode(), *map(b": ".join, head.headers.items)]
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            await nursery.start(server.serve, listeners)
            async with await trio.open_tcp_stream("127.0.0.1", bound_port(listeners)) as stream:
                await stream.send_all(b"\r\n".join([*lines, b"", b""]))
                yield stream, events
            nursery.cancel_scope.cancel()
    assert not events.statistics().current_buffer_used


async def receive(stream, count):
    while count > 0:
        count -= len(await stream.receive_some())


async def read_body(_context, asked):
    while await asked.raw_body.readinto(memoryview(bytearray(100))):
        pass
    return Response(status=200, headers=[(b"x-amz-version-id", b"v1")], body=b"done")


@pytest.mark.parametrize("end", ["complete", "the body fails", "the client leaves"])
async def test_the_event_of_a_download_waits_for_its_end(end):
    body = Pieces(UnavailableError("shards are missing") if end == "the body fails" else None)
    length = 2 * PIECE if end == "complete" else 1000 * PIECE

    async def download(*_):
        return Response(status=200, body=body, length=length)

    async with exchange(download, "GET") as (stream, events):
        await receive(stream, PIECE)
        assert not events.statistics().current_buffer_used
        body.go.set()
        if end == "complete":
            await receive(stream, PIECE - 100_000)
        elif end == "the client leaves":
            await stream.aclose()
        event = await events.receive()
    assert (event.status, event.is_complete) == (200, end == "complete")
    assert event.sent_bytes == length if event.is_complete else 0 < event.sent_bytes < length
    assert event.first_byte_seconds < event.seconds


async def test_the_event_describes_an_upload():
    headers = [(b"content-length", b"5"), (b"user-agent", b"test/1")]
    async with exchange(read_body, "PUT", headers) as (stream, events):
        await stream.send_all(b"hello")
        event = await events.receive()
    assert (event.received_bytes, event.sent_bytes, event.version_id) == (5, 4, "v1")
    assert (event.access_key, event.account, event.user_agent) == (ACCESS, "root", "test/1")


async def test_an_upload_that_stalls_has_an_event():
    headers, limits = [(b"content-length", b"50")], {"upload_pause_seconds": 0.05}
    async with exchange(read_body, "PUT", headers, sweep_seconds=0.1, **limits) as (stream, events):
        await stream.send_all(b"hello")
        event = await events.receive()
    assert (event.status, event.received_bytes, event.is_complete) == (NO_RESPONSE, 5, False)
