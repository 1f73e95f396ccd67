"""No client of the admin listener can hold its connections, its memory or its stop."""

import contextlib
from types import SimpleNamespace

import pytest
import trio
from starlette.responses import Response, StreamingResponse
from starlette.routing import Route

from cluster.base.listening import bound_port, open_listeners
from ext.admin_api.application import build_application, head_of, read_limited_body
from ext.admin_api.connection import CONNECTION
from ext.admin_api.server import WebServer
from s3.http.proxies import TrustedProxies
from s3.http.server import ServerSettings
from tests.support.waiting import until


@contextlib.asynccontextmanager
async def serving(**settings):
    world = SimpleNamespace(events=[], running=0, release=trio.Event())

    async def echo(request):
        return Response(await read_limited_body(request))

    async def client(request):
        return Response(f"{head_of(request).remote} {request.url}")

    async def held(request):
        request.scope[CONNECTION].is_protected = True
        world.running += 1
        await world.release.wait()
        return Response("released")

    async def endless(request):
        async def answer(scope, receive, send):
            world.running += 1
            try:
                await send({"type": "http.response.start", "status": 200})
                while True:
                    await send(
                        {"type": "http.response.body", "body": bytes(65536), "more_body": True}
                    )
            finally:
                world.running -= 1

        request.scope[CONNECTION].is_protected = True
        return answer

    async def impatient(request):
        while True:
            with trio.move_on_after(0.01):
                await request.receive()

    async def bug(request):
        raise RuntimeError("a secret")

    async def streamed(request):
        return StreamingResponse(["one", "two"])

    async def connect(sent=b"", source=None):
        stream = await trio.open_tcp_stream("127.0.0.1", bound, local_address=source)
        streams.push_async_callback(stream.aclose)
        await stream.send_all(sent)
        return stream

    handlers = (echo, client, held, endless, impatient, bug, streamed)
    routes = [Route(f"/{one.__name__}", one, methods=["GET", "POST"]) for one in handlers]
    listeners = await open_listeners("127.0.0.1", 0)
    bound, world.connect = bound_port(listeners), connect
    world.server = WebServer(
        build_application(routes), ServerSettings(**settings), None, world.events.append
    )
    with trio.fail_after(60):
        async with contextlib.AsyncExitStack() as streams, trio.open_nursery() as nursery:
            await nursery.start(world.server.serve, listeners)
            yield world
            world.server.stop()


def head(path, *lines, close=True):
    connection = "close" if close else "keep-alive"
    lines = (f"POST {path} HTTP/1.1", "Host: node", f"Connection: {connection}", *lines, "", "")
    return "\r\n".join(lines).encode()


async def read_to_end(stream):
    data = b""
    with contextlib.suppress(trio.BrokenResourceError):
        async for more in stream:
            data += more
    return data


async def ask(world, sent):
    return await read_to_end(await world.connect(sent))


@pytest.mark.parametrize(
    "sent",
    [
        b"",
        b"GET /echo HTT",
        head("/echo", "Content-Length: 9") + b"x",
        head("/impatient", "Content-Length: 9"),
    ],
)
async def test_a_client_that_stalls_in_its_request_is_dropped(sent):
    async with serving(idle_seconds=0.1, head_seconds=0.1, upload_pause_seconds=0.1) as world:
        assert await ask(world, sent) == b""
    assert not world.events


async def test_a_body_that_trickles_is_dropped():
    async with serving(upload_pause_seconds=0.2) as world:
        stream = await world.connect(head("/echo", "Content-Length: 100000"))
        with contextlib.suppress(trio.BrokenResourceError):
            while True:
                await stream.send_all(b"x")
                await trio.sleep(0.01)


async def test_a_client_that_does_not_read_is_dropped():
    async with serving(download_pause_seconds=0.2) as world:
        await world.connect(head("/endless"))
        await until(lambda: world.running)
        await until(lambda: not world.running)
    assert not world.events


async def test_a_client_that_does_not_read_cannot_delay_a_stop():
    async with serving(stop_seconds=0.1) as world:
        await world.connect(head("/endless"))
        await until(lambda: world.running)
    assert not world.running


async def test_half_a_head_does_not_delay_a_stop():
    async with serving(head_seconds=3600, stop_seconds=3600) as world:
        stream = await world.connect(b"GET / HT")
        await ask(world, head("/echo"))  # by now, the server has read those bytes
        world.server.stop()
        assert await read_to_end(stream) == b""


async def test_a_client_that_begins_with_tls_is_refused_at_once():
    async with serving(head_seconds=3600, idle_seconds=3600) as world:
        assert (await ask(world, b"\x16\x03\x01\x02\x00")).startswith(b"HTTP/1.1 400")


async def test_a_stop_lets_a_request_finish():
    async with serving() as world:
        idle, busy = await world.connect(), await world.connect(head("/held", close=False))
        await until(lambda: world.running)
        world.server.stop()
        assert await read_to_end(idle) == b""
        world.release.set()
        assert (await read_to_end(busy)).endswith(b"released")


async def test_a_stop_lets_a_request_receive_the_rest_of_its_body():
    async with serving() as world:
        await world.connect(head("/held"))
        stream = await world.connect(head("/echo", "Content-Length: 2", "Expect: 100-continue"))
        await stream.receive_some()
        await until(lambda: world.running)
        world.server.stop()
        await stream.send_all(b"hi")
        assert (await read_to_end(stream)).endswith(b"hi")
        world.release.set()


async def test_a_client_that_has_closed_its_own_direction_gets_its_answer():
    async with serving() as world:
        stream = await world.connect(head("/held", close=False))
        await stream.send_eof()
        await until(lambda: world.running)
        await ask(world, head("/echo"))
        world.release.set()
        assert (await read_to_end(stream)).endswith(b"released")
    assert not world.events


@pytest.mark.parametrize("path", ["/echo", "/endless"])
async def test_a_client_that_leaves_within_its_body_is_no_bug(path):
    async with serving(upload_pause_seconds=3600, download_pause_seconds=3600) as world:
        stream = await world.connect(head(path, "Content-Length: 9") + b"x")
        await stream.send_eof()
        await read_to_end(stream)
    assert not world.events


async def test_a_connection_serves_requests_that_are_sent_at_once():
    async with serving() as world:
        echo = head("/echo", "Content-Length: 2", close=False) + b"hi"
        refused = head("/nothing", "Content-Length: 0", close=False)
        answers = await ask(world, echo + refused + echo + head("/client"))
        assert answers.count(b"HTTP/1.1 ") == 4
    assert not world.events


@pytest.mark.parametrize("framing", ["Content-Length: 5", "Transfer-Encoding: chunked"])
async def test_an_answer_before_the_end_of_the_body_says_that_it_is_the_last(framing):
    async with serving() as world:
        stream = await world.connect(head("/nothing", framing, close=False))
        assert b"connection: close" in await stream.receive_some()
        await stream.send_all(b"0\r\n\r\n" + head("/echo"))
        assert b"HTTP/1.1 " not in await read_to_end(stream)
    assert not world.events


@pytest.mark.parametrize(("path", "status"), [("/echo", b"413"), ("/nothing", b"404")])
async def test_a_refusal_reaches_a_client_that_sends_a_large_body(path, status):
    async with serving() as world:
        sent = head(path, f"Content-Length: {8 << 20}", close=False) + bytes(8 << 20)
        assert (await ask(world, sent)).split()[1] == status


@pytest.mark.parametrize("length", [10_000, 100_000])
async def test_a_head_that_is_too_large_is_refused_in_json(length):
    async with serving() as world:
        answer = await ask(world, head("/echo?" + "x" * length))
        assert answer.split()[1] == b"431"
        assert b'{"error":' in answer


async def test_idle_connections_are_displaced_and_authenticated_requests_are_not():
    async with serving(max_connections=3) as world:
        busy = [await world.connect(head("/held"))]
        await until(lambda: world.running == 1)
        idle = [await world.connect(b"GET /") for _ in range(20)]
        assert (await ask(world, head("/echo", "Content-Length: 2") + b"hi")).endswith(b"hi")
        assert await read_to_end(idle[0]) == b""
        for count in (2, 3):
            busy.append(await world.connect(head("/held")))
            await until(lambda count=count: world.running == count)
        assert await ask(world, b"") == b""
        world.release.set()
        for stream in busy:
            assert (await read_to_end(stream)).endswith(b"released")


async def test_the_stalled_requests_of_strangers_do_not_close_their_path_to_an_operator():
    async with serving(max_connections=4, stop_seconds=0) as world:
        for _ in range(8):
            stream = await world.connect(head("/echo", "Content-Length: 2", "Expect: 100-continue"))
            assert b" 100 " in await stream.receive_some()
        assert (await ask(world, head("/echo", "Content-Length: 2") + b"hi")).endswith(b"hi")


async def test_the_address_with_the_most_connections_gives_way_first():
    async with serving(max_connections=4) as world:
        operator = await world.connect(source="127.0.0.2")
        for _ in range(8):
            stream = await world.connect(head("/echo", close=False))
            assert b" 200 " in await stream.receive_some()
        await operator.send_all(head("/client"))
        assert b"127.0.0.2" in await read_to_end(operator)


async def test_a_response_of_unknown_length_keeps_its_connection_and_a_head_has_no_body():
    async with serving() as world:
        request = head("/streamed", close=False)
        answers = await ask(world, request.replace(b"POST", b"HEAD") + request + head("/client"))
        assert answers.count(b"HTTP/1.1 200") == 3
        assert answers.count(b"3\r\none\r\n3\r\ntwo\r\n0\r\n\r\n") == answers.count(b"two") == 1
    assert not world.events


@pytest.mark.parametrize(("proxies", "answer"), [([], b""), (["127.0.0.1"], b"hi")])
async def test_only_a_proxy_may_exceed_the_connections_of_an_address(proxies, answer):
    async with serving(max_connections_per_address=1, proxies=TrustedProxies(proxies)) as world:
        await world.connect(head("/held"))
        await until(lambda: world.running == 1)
        request = head("/echo", "Content-Length: 2") + b"hi"
        assert (await ask(world, request))[-2:] == answer
        world.release.set()


@pytest.mark.parametrize(
    "upgrade",
    [("Upgrade: h2c", "HTTP2-Settings: "), ("Upgrade: h2c", "HTTP2-Settings: A"),
     ("Upgrade: websocket", "Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: x")],
)  # fmt: skip
async def test_other_protocols_are_not_served(upgrade):
    async with serving() as world:
        sent = head("/held", "Connection: upgrade, http2-settings", *upgrade).replace(
            b"POST", b"GET"
        )
        await ask(world, sent)
    assert (world.running, world.events) == (0, [])


@pytest.mark.parametrize("before", [b"", b"GET /client HTTP/1.1\r\nHost: node\r\n\r\n"])
async def test_the_preface_of_http_2_ends_the_connection_before_a_frame_is_buffered(before):
    preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    start_of_a_huge_frame = b"\xff\xff\xff\0\0\0\0\0\1"
    async with serving(head_seconds=3600, idle_seconds=3600) as world:
        stream = await world.connect(before + preface + start_of_a_huge_frame)
        with trio.fail_after(20):
            answer = await read_to_end(stream)
    assert b"\0" not in answer, "a frame of HTTP/2 was sent"
    assert world.events == []


async def test_a_bug_is_logged_and_not_shown_and_ends_only_its_request():
    async with serving() as world:
        answer = await ask(world, head("/bug"))
        assert answer.split()[1] == b"500"
        assert b"a secret" not in answer
        assert b"content-security-policy: default-src 'none'" in answer
        await until(lambda: world.events)
        assert str(world.events[0].error) == "a secret"
        assert (await ask(world, head("/echo"))).split()[1] == b"200"


@pytest.mark.parametrize(
    ("proxies", "seen"),
    [([], b"127.0.0.1 http://node/client"), (["127.0.0.1"], b"10.1.2.3 https://outside/client")],
)
async def test_only_a_trusted_proxy_can_name_the_client(proxies, seen):
    async with serving(proxies=TrustedProxies(proxies)) as world:
        sent = head("/client", "Forwarded: for=10.1.2.3;proto=https;host=outside")
        assert (await ask(world, sent)).endswith(seen)
