"""Whether a client is too slow: its own time counts, and what leaves the socket's queue."""

import contextlib
import socket

import pytest
import trio

from s3.http.progress import ClientProgress


@pytest.fixture
def pair():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = socket.create_connection(listener.getsockname())
        server, _ = listener.accept()
    server.setblocking(False)
    with client, server:
        yield client, server


async def test_the_servers_time_does_not_count(pair, autojump_clock):
    progress = ClientProgress(pair[1])
    progress.restart()
    await trio.sleep(1000)
    assert not progress.is_too_slow(30, 1)
    progress.wait()
    await trio.sleep(20)
    progress.stop_waiting()
    await trio.sleep(1000)
    assert not progress.is_too_slow(30, 1)
    progress.wait()
    await trio.sleep(11)
    assert progress.is_too_slow(30, 1)
    assert not progress.is_too_slow(30, 1)  # a new span has begun


async def test_what_leaves_the_queue_was_taken_by_the_client(pair, autojump_clock):
    client, server = pair
    progress = ClientProgress(server)
    progress.restart(trio.current_time())
    with contextlib.suppress(BlockingIOError):
        while True:
            progress.note_sent(server.send(bytes(1 << 20)))
    await trio.sleep(31)
    progress.is_too_slow(30, 1)  # what the client's own queue has taken counts for the first span
    await trio.sleep(31)
    assert progress.is_too_slow(30, 1)
    left = 3 << 20
    while left > 0:
        left -= len(client.recv(left))
    await trio.sleep(31)
    assert not progress.is_too_slow(30, 1 << 20)
