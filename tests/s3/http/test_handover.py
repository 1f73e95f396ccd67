"""Workers hand clients on to each other: a client sees one server, whichever worker answers."""

import contextlib
import socket

import pytest
import trio

from cluster.base.listening import bound_port, open_listeners
from s3.http.handover import Handover, find_key
from s3.http.server import HttpServer
from s3.messages import Response


class Named:
    """A handler that tells who it is, and what it got."""

    def __init__(self, name):
        self.name, self.asked, self.may_answer = name, trio.Event(), trio.Event()
        self.may_answer.set()

    async def handle(self, head, body):
        got, buffer = b"", memoryview(bytearray(1000))
        while count := await body.readinto(buffer):
            got += buffer[:count]
        self.asked.set()
        await self.may_answer.wait()
        return Response(status=200, body=self.name + b" " + head.path + b" " + got)


class Pair:
    """Two workers: keys that begin with a belong to the first one, all others to the second."""

    def __init__(self):
        self.channels = [socket.socketpair(type=socket.SOCK_SEQPACKET) for _ in range(2)]
        self.handlers = [Named(b"first"), Named(b"second")]
        self.is_end = False
        self.servers = [
            HttpServer(self.handlers[n], emit=print, handover=self._handover(n)) for n in range(2)
        ]

    def _handover(self, me):
        def find_worker(bucket, key, *, is_read):
            owner = 0 if key.startswith(b"a") else 1
            return None if owner == me else owner

        others = {1 - me: self.channels[1 - me][1]}
        return Handover(
            self.channels[me][0], others, find_worker, [None, *others], is_end=lambda: self.is_end
        )

    def stop(self):
        self.is_end = True
        for server in self.servers:
            server.stop()


@contextlib.asynccontextmanager
async def open_pair():
    """The pair, and a function that connects to the first worker."""
    pair = Pair()
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            listeners = await open_listeners("127.0.0.1", 0)
            await nursery.start(pair.servers[0].serve, listeners)
            await nursery.start(pair.servers[1].serve, [])

            async def connect():
                return await trio.open_tcp_stream("127.0.0.1", bound_port(listeners))

            yield pair, connect
            pair.stop()
    for sock in (sock for channel in pair.channels for sock in channel):
        sock.close()


def request(path, body=b""):
    return b"PUT %s HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n%s" % (path, len(body), body)


async def read_answer(stream, ending):
    """Everything up to the end of an answer's body."""
    data = b""
    while not data.endswith(ending):
        piece = await stream.receive_some()
        assert piece, f"the connection ended after {data!r}"
        data += piece
    return data


def test_each_request_is_answered_by_the_worker_that_has_its_key():
    async def main():
        async with open_pair() as (_, connect), await connect() as client:
            for path, name in (
                (b"/b/a1", b"first"),
                (b"/b/b1", b"second"),
                (b"/b/a2", b"first"),
            ) * 3:
                await client.send_all(request(path, b"body"))
                await read_answer(client, name + b" " + path + b" body")

    trio.run(main)


def test_new_clients_are_dealt_out():
    async def main():
        async with open_pair() as (_, connect):
            names = []
            for _ in range(6):
                async with await connect() as client:
                    await client.send_all(
                        b"PUT /b HTTP/1.1\r\nHost: h\r\nContent-Length: 0\r\n\r\n"
                    )
                    names.append((await read_answer(client, b" /b ")).split()[-2])
            assert names == [b"first", b"second"] * 3

    trio.run(main)


def test_requests_that_follow_one_another_are_all_answered_in_order():
    async def main():
        async with open_pair() as (_, connect), await connect() as client:
            paths = [b"/b/a1", b"/b/b1", b"/b/b2", b"/b/a2", b"/b"]
            await client.send_all(b"".join(request(path, b"x" * 500) for path in paths))
            answers = await read_answer(client, b" /b " + b"x" * 500)
            assert [path for path in paths if path + b" x" in answers] == paths

    trio.run(main)


def test_the_body_may_come_after_its_head_was_handed_on():
    async def main():
        async with open_pair() as (_, connect), await connect() as client:
            head, body = request(b"/b/b1", b"y" * 5000)[:-5000], b"y" * 5000
            await client.send_all(head + body[:10])
            await trio.sleep(0.05)
            await client.send_all(body[10:])
            await read_answer(client, b"second /b/b1 " + body)

    trio.run(main)


def test_a_worker_serves_what_a_busy_one_does_not_take():
    async def main():
        async with open_pair() as (pair, connect), await connect() as client:
            outbox = pair.channels[1][1]
            pair.channels[1][0].setblocking(False)
            pair.servers[1].stop()  # it takes no clients any more
            await trio.testing.wait_all_tasks_blocked()
            with contextlib.suppress(BlockingIOError):
                while True:
                    outbox.send(bytes(1000))
            await client.send_all(request(b"/b/b1"))
            await read_answer(client, b"first /b/b1 ")

    trio.run(main)


def test_clients_that_wait_when_the_node_stops_are_answered():
    async def main():
        async with open_pair() as (pair, connect), await connect() as client:
            pair.handlers[1].may_answer = trio.Event()
            await client.send_all(request(b"/b/b1"))
            await pair.handlers[1].asked.wait()
            pair.stop()
            pair.handlers[1].may_answer.set()
            answer = await read_answer(client, b"second /b/b1 ")
            assert b"Connection: close" in answer
            assert await client.receive_some() == b""

    trio.run(main)


def test_a_client_that_was_just_taken_over_when_the_node_stops_is_answered():
    class Stopping(Handover):
        def take(self):
            taken = super().take()
            if taken is None:  # the client is admitted, and its task has not run yet
                server.stop()
            return taken

    inbox, outbox = socket.socketpair(type=socket.SOCK_SEQPACKET)
    ours, theirs = socket.socketpair()
    with inbox, outbox, ours:
        with theirs:
            socket.send_fds(outbox, [request(b"/b/k")], [theirs.fileno()])
        handover = Stopping(inbox, {}, lambda *_, **__: None, [None], is_end=lambda: False)
        server = HttpServer(Named(b"only"), emit=print, handover=handover)
        trio.run(server.serve, [])
        assert ours.recv(1000).endswith(b"only /b/k ")


@pytest.mark.parametrize(
    ("head", "found"),
    [
        (b"GET /b/k HTTP/1.1\r\n\r\n", ("b", b"k")),
        (b"GET /b/k/l%20m?versionId=/x HTTP/1.1\r\n\r\n", ("b", b"k/l m")),
        (b"PUT /b HTTP/1.1\r\n\r\n", None),
        (b"PUT /b/ HTTP/1.1\r\n\r\n", None),
        (b"GET / HTTP/1.1\r\n\r\n", None),
        (b"OPTIONS * HTTP/1.1\r\n\r\n", None),
        (b"nonsense", None),
        (b"", None),
    ],
)
def test_the_key_is_found_in_the_request_line(head, found):
    assert find_key(head) == found
