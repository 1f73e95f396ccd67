"""The client reuses a connection only after a whole exchange, and takes no part of a body for all of it."""

from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial

import pytest
import trio
import trio.testing

from s3.remote import RemoteError, RemoteRequest, RemoteS3

OK = b"HTTP/1.1 200 OK\r\n"
WHOLE = OK + b"content-length: 2\r\n\r\nab"
GET = RemoteRequest("GET", "bucket", "key")


@asynccontextmanager
async def answering(response, *, closes=False):
    """Yields a client of a server that answers each read, and what the server has read on each connection."""
    connections = []

    async def serve(stream):
        connections.append(reads := [])
        with suppress(trio.BrokenResourceError):
            async for data in stream:
                reads.append(data)
                await stream.send_all(response)
                if closes:
                    return

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
        url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
        async with aclosing(RemoteS3(url, "key", "secret", now=float)) as client:
            yield client, connections
        nursery.cancel_scope.cancel()


def put(*pieces, length):
    return RemoteRequest(
        "PUT", "bucket", "key", {}, {"content-length": str(length)}, Pieces(pieces)
    )


class Pieces:
    def __init__(self, pieces):
        self.left = list(pieces)

    def __aiter__(self):
        return self

    async def __anext__(self):
        if not self.left:
            raise StopAsyncIteration
        return self.left.pop(0)


@pytest.mark.parametrize(
    ("response", "closes", "count"),
    [
        (WHOLE, False, 1),
        (b"HTTP/1.1 100 Continue\r\n\r\n" + WHOLE, False, 1),
        (OK + b"transfer-encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\n0\r\n\r\n", False, 1),
        (OK + b"connection: close\r\ncontent-length: 2\r\n\r\nab", False, 2),
        (OK + b"\r\nab", True, 2),
        (WHOLE + b"more", False, 2),
        (WHOLE, True, 2),
    ],
)
async def test_a_connection_is_reused_if_it_is_clean(response, closes, count):
    async with answering(response, closes=closes) as (client, connections):
        for _ in range(2):
            assert (await client.call(GET))[1] == b"ab"
            await trio.testing.wait_all_tasks_blocked()
    assert len(connections) == count


async def test_an_unread_body_is_not_taken_for_the_next_response():
    async with answering(WHOLE) as (client, connections):
        async with client.open(GET):
            pass
        assert (await client.call(GET))[1] == b"ab"
    assert len(connections) == 2


@pytest.mark.parametrize(
    "response", [b"", b"nonsense\r\n\r\n", WHOLE[:-1], OK + b"transfer-encoding: chunked\r\n\r\n"]
)
async def test_a_broken_response_is_a_transient_error(response):
    async with answering(response, closes=True) as (client, _):
        with pytest.raises(RemoteError) as raised:
            await client.call(GET)
    assert (raised.value.code, raised.value.is_transient) == ("RemoteProtocolError", True)


async def test_a_small_body_travels_with_its_head_and_only_if_it_is_whole():
    async with answering(WHOLE) as (client, connections):
        await client.call(put(b"x", b"y", length=2))
        for length in 1, 3:
            with pytest.raises(RemoteError, match="LocalProtocolError"):
                await client.call(put(b"x", b"y", length=length))
    (read,) = [read for reads in connections for read in reads]
    assert read.endswith(b"\r\n\r\nxy")


async def test_a_refusal_is_read_although_the_body_cannot_be_sent():
    refusal = b"HTTP/1.1 403 No\r\ncontent-length: 0\r\n\r\n"
    async with answering(refusal, closes=True) as (client, _):
        with pytest.raises(RemoteError) as raised:
            await client.call(put(*[bytes(1 << 20)] * 64, length=64 << 20))
    assert raised.value.status == 403


@pytest.mark.parametrize("header", [("a", "b\r\nc: d"), ("a", "\0"), ("a: b", "c"), ("", "c")])
async def test_a_header_that_could_be_read_as_another_is_not_sent(header):
    async with answering(WHOLE) as (client, connections):
        with pytest.raises(RemoteError, match="LocalProtocolError"):
            await client.call(RemoteRequest("GET", "bucket", "key", headers=dict([header])))
    assert not any(connections)
