"""The client against a server that is as strict as AWS: it refuses unsigned headers, and does so before the body."""

import re
import ssl
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial

import h11
import pytest
import trio

from cluster.base.tls_client import trust_authorities
from s3.remote import RemoteError, RemoteObject, RemoteS3
from tests.support.certificates import make_files

PIECE = bytes(1 << 20)
PIECES = 64
LARGE = {"content-length": str(PIECES * len(PIECE))}


class StrictServer:
    """Answers the keys `refused` and `hasty` at once. It then closes the connection, or only stops reading."""

    def __init__(self, *, closes):
        self.closes = closes
        self.stored = 0

    async def serve(self, stream):
        http = h11.Connection(h11.SERVER)
        with suppress(trio.BrokenResourceError, h11.RemoteProtocolError):
            request = await next_event(http, stream)
            if verdict := early_verdict(request):
                await respond(http, stream, *verdict)
                if not self.closes:
                    await trio.sleep_forever()
            else:
                while isinstance(event := await next_event(http, stream), h11.Data):
                    self.stored += len(event.data)
                await respond(http, stream, 200, b"")
        await trio.aclose_forcefully(stream)


def early_verdict(request):
    headers = dict(request.headers)
    signed = re.search(rb"SignedHeaders=([^,]*)", headers[b"authorization"])[1].split(b";")
    if any(name.startswith((b"content-", b"x-amz-")) for name in headers.keys() - signed):
        return 403, b"<Error><Code>AccessDenied</Code></Error>"
    return {
        b"/bucket/refused": (403, b"<Error><Code>QuotaExceeded</Code></Error>"),
        b"/bucket/hasty": (200, b""),
    }.get(request.target)


async def next_event(http, stream):
    while (event := http.next_event()) is h11.NEED_DATA:
        http.receive_data(await stream.receive_some())
    return event


async def respond(http, stream, status, body):
    headers = [("content-length", str(len(body))), ("connection", "close")]
    await stream.send_all(http.send(h11.Response(status_code=status, headers=headers)))
    if body:
        await stream.send_all(http.send(h11.Data(body)))


@asynccontextmanager
async def client_of(server, scheme, directory):
    make_files(directory)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(directory / "cert.pem", directory / "key.pem")

    async def serve(stream):
        if scheme == "https":
            stream = trio.SSLStream(stream, context, server_side=True, https_compatible=True)
        await server.serve(stream)

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
        url = f"{scheme}://127.0.0.1:{listener.socket.getsockname()[1]}"
        tls = trust_authorities((directory / "cert.pem").read_text())
        async with aclosing(RemoteS3(url, "key", "secret", now=float, tls=tls)) as client:
            with trio.fail_after(60):
                yield client
        nursery.cancel_scope.cancel()


class LargeBody:
    def __init__(self):
        self.left = PIECES

    def __aiter__(self):
        return self

    async def __anext__(self):
        if not self.left:
            raise StopAsyncIteration
        self.left -= 1
        return PIECE


@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_every_content_header_is_signed(scheme, tmp_path):
    server = StrictServer(closes=True)
    names = "disposition", "encoding", "language", "type"
    described = {f"content-{name}": "x" for name in names}
    async with client_of(server, scheme, tmp_path) as client:
        target = RemoteObject(client, "bucket", "key")
        await target.put(b"small", described)
        await target.put(LargeBody(), described | LARGE)
    assert server.stored == len(b"small") + PIECES * len(PIECE)


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("closes", [True, False])
@pytest.mark.parametrize("is_streamed", [True, False])
async def test_an_early_refusal_is_heard(scheme, closes, is_streamed, tmp_path):
    body = LargeBody() if is_streamed else PIECE * 16
    async with client_of(StrictServer(closes=closes), scheme, tmp_path) as client:
        with pytest.raises(RemoteError) as raised:
            await RemoteObject(client, "bucket", "refused").put(body, LARGE)
    assert (raised.value.status, raised.value.code) == (403, "QuotaExceeded")
    assert not is_streamed or body.left


@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_a_success_does_not_count_if_the_body_was_not_sent(scheme, tmp_path):
    async with client_of(StrictServer(closes=True), scheme, tmp_path) as client:
        with pytest.raises(RemoteError) as raised:
            await RemoteObject(client, "bucket", "hasty").put(LargeBody(), LARGE)
    assert raised.value.is_transient
