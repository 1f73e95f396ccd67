"""The detection of slow clients counts only the client's time, and the bytes that leave the socket's send queue."""

import contextlib
import socket

import pytest
import trio

from cluster.base.request_waits import begin_waits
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


async def test_bytes_that_leave_the_send_queue_count_as_progress(pair, autojump_clock):
    client, server = pair
    progress = ClientProgress(server)
    progress.restart(trio.current_time())
    with contextlib.suppress(BlockingIOError):
        while True:
            progress.note_sent(server.send(bytes(1 << 20)))
    await trio.sleep(31)
    progress.is_too_slow(30, 1)  # the bytes in the client's receive buffer count for the first span
    await trio.sleep(31)
    assert progress.is_too_slow(30, 1)
    left = 3 << 20
    while left > 0:
        left -= len(client.recv(left))
    await trio.sleep(31)
    assert not progress.is_too_slow(30, 1 << 20)


async def test_the_whole_wait_for_a_client_is_noted_despite_the_checks(pair, autojump_clock):
    progress = ClientProgress(pair[1])
    waits = begin_waits()
    progress.wait()
    for _ in range(8):
        await trio.sleep(1)
        progress.excuse(0, trio.current_time())
        progress.is_too_slow(3, 0)
    progress.stop_waiting()
    assert waits == {"client": 8}
