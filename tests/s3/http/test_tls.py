"""HTTPS behaves like HTTP, certificates are reloaded without a restart, and a broken client does not affect others."""

import contextlib
import ssl
import time
import tracemalloc

import attrs
import pytest
import trio

from cluster.base.errors import ConfigError
from cluster.base.listening import bound_port, open_listeners
from cluster.base.supervision import TaskFailed
from cluster.objects.read.get import ReadyBytes
from s3.http.certificate import Certificate, CertificateExpires, CertificateRead, CertificateRefused
from s3.http.server import HttpServer, ServerSettings
from s3.protocol.messages import Response
from tests.support.certificates import make_files
from tests.support.waiting import until

BODY = bytes(range(256)) * 40_000  # 10 MB


class Echo:
    """Answers with the body of the request, or refuses it unread."""

    def refuse(self, remote, status, code, message):
        return Response(status=status, body=message.encode())

    async def handle(self, head, body):
        if head.path == b"/refuse":
            return Response(status=403, body=b"no", close=True)
        if head.path == b"/large":
            return Response(status=200, body=ReadyBytes(BODY), length=len(BODY))
        if head.path == b"/truncated":
            return Response(status=200, body=ReadyBytes(b"half"), length=8)
        if head.path == b"/tls":
            return Response(status=200, body=head.tls.encode())
        got = bytearray()
        buffer = memoryview(bytearray(65536))
        while count := await body.readinto(buffer):
            got += buffer[:count]
        return Response(status=200, body=bytes(got))


@attrs.define
class World:
    server: HttpServer
    certificate: Certificate
    port: int
    directory: object
    events: list
    streams: list = attrs.field(factory=list)

    async def connect(self, *, plain=False, version=ssl.TLSVersion.TLSv1_3):
        """Returns a client's stream, which ends with the test. It fails at an end without close_notify."""
        if plain:
            self.streams.append(await trio.open_tcp_stream("127.0.0.1", self.port))
            return self.streams[-1]
        context = ssl.create_default_context(cafile=str(self.directory / "cert.pem"))
        context.maximum_version = version
        stream = await trio.open_ssl_over_tcp_stream("localhost", self.port, ssl_context=context)
        self.streams.append(stream)
        return stream


@contextlib.asynccontextmanager
async def serving(directory, **settings):
    make_files(directory)
    events = []
    certificate = Certificate(
        directory / "cert.pem", directory / "key.pem", events.append, time.time
    )
    server = HttpServer(
        Echo(), ServerSettings(**settings), emit=events.append, certificate=certificate
    )
    listeners = await open_listeners("127.0.0.1", 0)
    async with trio.open_nursery() as nursery:
        await nursery.start(server.serve, listeners)
        world = World(server, certificate, bound_port(listeners), directory, events)
        yield world
        server.stop()
    for stream in world.streams:
        await trio.aclose_forcefully(stream)
    for event in events:
        if isinstance(event, TaskFailed):
            raise event.error


async def ask(stream, path="/", body=b""):
    """Sends a request, and returns status and body of the answer, which has a length."""
    head = f"PUT {path} HTTP/1.1\r\nHost: h\r\nContent-Length: {len(body)}\r\n\r\n"
    async with trio.open_nursery() as nursery:

        async def send():
            with contextlib.suppress(trio.BrokenResourceError):
                await stream.send_all(head.encode() + body)

        nursery.start_soon(send)
        got = b""
        while b"\r\n\r\n" not in got:
            got += await stream.receive_some()
        start, _, rest = got.partition(b"\r\n\r\n")
        length = int(start.lower().partition(b"content-length: ")[2].split()[0])
        while len(rest) < length:
            rest += await stream.receive_some()
        if path == "/refuse":
            nursery.cancel_scope.cancel()
    return int(start.split()[1]), rest


async def test_small_and_large_bodies_over_one_connection(tmp_path):
    async with serving(tmp_path) as world:
        stream = await world.connect()
        for body in (b"", b"small", BODY, b"again"):
            with trio.fail_after(60):
                assert await ask(stream, body=body) == (200, body)


@pytest.mark.parametrize(
    ("version", "name"), [(ssl.TLSVersion.TLSv1_2, b"1.2"), (ssl.TLSVersion.TLSv1_3, b"1.3")]
)
async def test_a_request_has_its_tls_version(tmp_path, version, name):
    async with serving(tmp_path) as world:
        with trio.fail_after(60):
            assert await ask(await world.connect(version=version), "/tls") == (200, name)


async def read_all(stream):
    with trio.fail_after(60):
        return b"".join([data async for data in stream])


@pytest.mark.parametrize(
    ("sent", "end"),
    [
        (b"GET /tls HTTP/1.0\r\n\r\n", b"1.3"),
        (b"GET /large HTTP/1.0\r\n\r\n", BODY[-100:]),
        (b"PUT /refuse HTTP/1.1\r\nHost: h\r\nContent-Length: 9\r\n\r\n", b"no"),
        (b"GET /tls HTTP/1.1\r\nHost: h\r\n\r\n", b"1.3"),
    ],
    ids=["closed", "download", "lingering", "idle"],
)
async def test_an_orderly_end_has_close_notify(tmp_path, sent, end):
    async with serving(tmp_path, sweep_seconds=0.05) as world:
        stream = await world.connect()
        await stream.send_all(sent)
        received = await stream.receive_some()
        # Any earlier, the short limit could close the connection before the request is read.
        world.server.configure(ServerSettings(idle_seconds=0.05, sweep_seconds=0.05))
        assert (received + await read_all(stream)).endswith(end)


async def test_a_truncated_response_has_no_close_notify(tmp_path):
    async with serving(tmp_path) as world:
        stream = await world.connect()
        await stream.send_all(b"GET /truncated HTTP/1.1\r\nHost: h\r\n\r\n")
        with pytest.raises(trio.BrokenResourceError):
            await read_all(stream)
        await until(lambda: not world.server._connections)
        world.events.clear()  # the handler's bug


async def encrypting_client(world):
    """Returns a TCP stream after its handshake, and the client's TLS object with its two buffers."""
    stream, incoming, outgoing = await world.connect(plain=True), ssl.MemoryBIO(), ssl.MemoryBIO()
    context = ssl.create_default_context(cafile=world.directory / "cert.pem")
    tls = context.wrap_bio(incoming, outgoing, server_hostname="localhost")
    while True:
        with contextlib.suppress(ssl.SSLWantReadError):
            tls.do_handshake()
            return stream, tls, incoming, outgoing
        await stream.send_all(outgoing.read())
        incoming.write(await stream.receive_some())


async def test_close_notify_ends_the_connection(tmp_path):
    """OpenSSL reads nothing after it, so whatever followed would pile up in memory."""
    async with serving(tmp_path) as world:
        stream, tls, _, outgoing = await encrypting_client(world)
        with contextlib.suppress(ssl.SSLWantReadError):
            tls.unwrap()
        await stream.send_all(outgoing.read())
        await read_all(stream)
        await stream.aclose()
        await until(lambda: not world.server._connections)


@pytest.mark.parametrize(("record_bytes", "segment_bytes"), [(1, 1 << 20), (5000, 97)])
async def test_records_and_segments_may_have_any_size(tmp_path, record_bytes, segment_bytes):
    body = BODY[:10_000]
    sent = (b"PUT / HTTP/1.1\r\nHost: h\r\nContent-Length: 10000\r\n\r\n" + body) * 2
    async with serving(tmp_path) as world:
        stream, tls, incoming, outgoing = await encrypting_client(world)
        for start in range(0, len(sent), record_bytes):
            tls.write(sent[start : start + record_bytes])
        while segment := outgoing.read(segment_bytes):
            await stream.send_all(segment)
        await stream.send_eof()
        incoming.write(await read_all(stream))
        assert b"".join(iter(tls.read, b"")).count(body) == 2


async def test_a_forged_record_ends_the_connection(tmp_path):
    async with serving(tmp_path) as world:
        stream, tls, incoming, outgoing = await encrypting_client(world)
        tls.write(b"GET /tls HTTP/1.1\r\nHost: h\r\n\r\n")
        records = outgoing.read()
        await stream.send_all(records[:-1] + bytes([records[-1] ^ 1]))
        incoming.write(await read_all(stream))
        with pytest.raises(ssl.SSLError, match="BAD_RECORD_MAC"):
            tls.read()


async def test_a_client_that_does_not_read_holds_little_memory(tmp_path):
    async with serving(tmp_path, stop_seconds=0) as world:
        stream = await world.connect()
        await stream.do_handshake()
        (connection,) = world.server._connections
        tracemalloc.start()
        try:
            await stream.send_all(b"GET /large HTTP/1.1\r\nHost: h\r\n\r\n")
            await until(lambda: connection.is_download)
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert connection.busy
        assert peak < 256 << 10


async def test_an_early_refusal_reaches_a_client_that_is_still_sending(tmp_path):
    async with serving(tmp_path) as world:
        with trio.fail_after(60):
            assert await ask(await world.connect(), "/refuse", BODY) == (403, b"no")


async def test_a_plaintext_or_silent_client_is_dropped(tmp_path):
    async with serving(tmp_path, head_seconds=0.3, sweep_seconds=0.05) as world:
        with trio.fail_after(60):
            plain = await world.connect(plain=True)
            await plain.send_all(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
            silent = await world.connect(plain=True)
            stalled = await world.connect(plain=True)
            await stalled.send_all(b"\x16\x03\x01\x02\x00\x01")  # the start of a ClientHello
            for stream in (plain, silent, stalled):
                with contextlib.suppress(trio.BrokenResourceError):
                    while await stream.receive_some():
                        pass
            world.server.configure(ServerSettings())  # a real handshake may take longer
            assert await ask(await world.connect(), body=b"x") == (200, b"x")
        assert world.server._counts.own == len(world.server._connections)


async def test_a_stop_ends_idle_connections_at_once(tmp_path):
    async with serving(tmp_path, head_seconds=120, idle_seconds=120, stop_seconds=120) as world:
        stream = await world.connect()
        assert await ask(stream, body=b"x") == (200, b"x")
        await world.connect(plain=True)  # its handshake never begins
        await until(lambda: len(world.server._connections) == 2)
        begun = trio.current_time()
    assert trio.current_time() < begun + 60


async def test_changed_files_are_used_and_broken_ones_are_not(tmp_path):
    async with serving(tmp_path) as world:
        make_files(tmp_path, days=3)
        world.certificate._refresh()
        assert isinstance(world.events[-1], CertificateRead)
        assert await ask(await world.connect(), body=b"new") == (200, b"new")
        good = (tmp_path / "cert.pem").read_bytes()
        (tmp_path / "cert.pem").write_bytes(b"rubbish")
        world.certificate._refresh()
        assert isinstance(world.events[-1], CertificateRefused)
        (tmp_path / "cert.pem").write_bytes(good)
        assert await ask(await world.connect(), body=b"old") == (200, b"old")


async def test_a_certificate_that_expires_soon_is_reported(tmp_path):
    make_files(tmp_path, days=3)
    events = []
    certificate = Certificate(tmp_path / "cert.pem", tmp_path / "key.pem", events.append, time.time)
    with trio.move_on_after(0.05):
        await certificate.watch()
    assert events == [CertificateExpires(str(tmp_path / "cert.pem"), 2)]


@pytest.mark.parametrize("missing", ["cert.pem", "key.pem"])
def test_unusable_files_are_named(tmp_path, missing):
    make_files(tmp_path)
    (tmp_path / missing).unlink()
    with pytest.raises(ConfigError, match=missing):
        Certificate(tmp_path / "cert.pem", tmp_path / "key.pem", print, time.time)
