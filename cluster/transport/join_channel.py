"""The join channel: messages over TCP with TLS 1.3 between a member (the seed) and a node without a certificate.

The seed first sends the certificate of the cluster's certificate authority (CA). Before the client sends anything, it
checks the CA certificate against the fingerprint in its join token, and the seed's certificate against the CA. The
seed's handler authenticates the client.
"""

import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Final

import trio
from trio.abc import Stream

from cluster.layout.encoding import MAX_LAYOUT_BYTES
from cluster.transport.base import PeerDownError, StreamBrokenError
from cluster.transport.greeting import receive_exactly
from cluster.transport.tls.contexts import make_joining_context
from cluster.transport.tls.identity import PeerName, to_der, verify_pinned
from cluster.transport.tls.stream import TlsStream

MAX_JOIN_MESSAGE: Final = 64 << 10
MAX_REPLY_BYTES: Final = MAX_JOIN_MESSAGE + MAX_LAYOUT_BYTES  # a seed sends the whole layout
MAX_JOINING: Final = 32  # concurrent connections
JOINING_SECONDS: Final = 30.0


class JoinChannel:
    """A bidirectional channel of length-prefixed messages. Its methods raise StreamBrokenError."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream

    async def send(self, message: bytes) -> None:
        """Sends a message."""
        assert len(message) <= MAX_REPLY_BYTES
        try:
            await self._stream.send_all(len(message).to_bytes(4, "big") + message)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise StreamBrokenError("the connection was lost") from error

    async def receive(self, limit: int = MAX_JOIN_MESSAGE) -> bytes:
        """Receives the next message, of at most `limit` bytes."""
        try:
            size = int.from_bytes(await receive_exactly(self._stream, 4), "big")
            if size > limit:
                raise StreamBrokenError(f"a message of {size} bytes is too long")
            return await receive_exactly(self._stream, size)
        except (trio.BrokenResourceError, trio.ClosedResourceError, PeerDownError) as error:
            raise StreamBrokenError("the connection was lost") from error


JoinHandler = Callable[[JoinChannel], Awaitable[None]]


@asynccontextmanager
async def open_join_channel(
    host: str, port: int, pin: bytes, now_ms: int
) -> AsyncIterator[tuple[JoinChannel, PeerName]]:
    """Connects to a seed whose CA has the fingerprint `pin`, and yields the channel and the seed's name.

    Raises:
        PeerDownError: The seed is unreachable, or does not accept new nodes.
        IdentityError: The seed's certificate cannot be verified.
    """
    async with open_unverified_channel(host, port) as (channel, certificate, authority):
        yield channel, verify_pinned(certificate, authority, pin, now_ms)


@asynccontextmanager
async def open_unverified_channel(
    host: str, port: int
) -> AsyncIterator[tuple[JoinChannel, bytes, bytes]]:
    """Connects to a seed that could be anybody, and yields the channel, its certificate and that of its CA (DER).

    Raises PeerDownError if the seed is unreachable, or does not accept new nodes.
    """
    try:
        tcp = await trio.open_tcp_stream(host, port)
    except OSError as error:
        raise PeerDownError(f"{host}:{port} cannot be reached: {error}") from error
    stream = TlsStream(tcp, make_joining_context())
    try:
        try:
            await stream.do_handshake()
        except (trio.BrokenResourceError, ssl.SSLError) as error:
            raise PeerDownError(f"{host}:{port} is not the peer port of a storectl node") from error
        certificate = stream.peer_certificate
        assert certificate is not None  # a server always has one
        channel = JoinChannel(stream)
        try:
            authority = await channel.receive()
        except StreamBrokenError as error:
            raise PeerDownError(f"{host}:{port} is not accepting new nodes") from error
        yield channel, certificate, authority
    finally:
        await trio.aclose_forcefully(stream)  # noqa: ASYNC102 - does not block


async def serve_joining(stream: Stream, authority: bytes, handler: JoinHandler) -> None:
    """Sends the CA certificate `authority` (PEM) to a join client and runs `handler`. Raises StreamBrokenError."""
    channel = JoinChannel(stream)
    await channel.send(to_der(authority))
    await handler(channel)
