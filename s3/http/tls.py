"""HTTPS: ends TLS in front of the HTTP server.

The server has a plain socket for each client, and two tasks carry the bytes between that and the client's TLS stream.
So all that the server does with sockets works for both kinds of clients.
"""

import datetime as dt
import socket
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import msgspec
import trio

from cluster.base.errors import ConfigError

_PIECE = 64 * 1024
_LOOK_SECONDS = 10.0  # between two looks at the files
_DRAIN_SECONDS = 10.0  # for the last bytes on their way to the client
_WARN_DAYS = 14
_CLIENT_ERRORS = (
    trio.BrokenResourceError,
    trio.ClosedResourceError,
    trio.TooSlowError,
    ssl.SSLError,
)


class CertificateRead(msgspec.Struct, frozen=True):
    """Event: a new certificate is in use."""

    path: str
    expires: str


class CertificateRefused(msgspec.Struct, frozen=True):
    """Event: changed certificate files cannot be used, so that the former ones stay in use."""

    path: str
    reason: str


class CertificateExpires(msgspec.Struct, frozen=True):
    """Event, once a day: the certificate ends soon, or has ended."""

    path: str
    days: int


class _Loaded(msgspec.Struct, frozen=True):
    context: ssl.SSLContext
    expires: dt.datetime


class Certificate:
    """The certificate of the S3 endpoint. `watch` reads its files again when they change."""

    def __init__(
        self,
        certificate: Path,
        key: Path,
        emit: Callable[[object], None],
        now: Callable[[], float],
    ) -> None:
        """`now`: seconds since 1970. Raises ConfigError for files that cannot be used."""
        self._certificate, self._key = certificate, key
        self._emit, self._now = emit, now
        self._reading = trio.Lock()
        self._seen: tuple[tuple[int, int, int], ...] | None = self._stamp()
        self._loaded = self._load()

    @property
    def context(self) -> ssl.SSLContext:
        """For the next client."""
        return self._loaded.context

    async def watch(self) -> None:
        """Runs until cancelled. New clients get a changed certificate within seconds."""
        warned: dt.date | None = None
        while True:
            today = dt.datetime.fromtimestamp(self._now(), dt.UTC)
            left = (self._loaded.expires - today).days
            if left < _WARN_DAYS and warned != today.date():
                warned = today.date()
                self._emit(CertificateExpires(str(self._certificate), left))
            await trio.sleep(_LOOK_SECONDS)
            async with self._reading:
                await trio.to_thread.run_sync(self._refresh, abandon_on_cancel=True)

    async def reload(self, certificate: Path, key: Path) -> None:
        """Reads these files now, and watches them from now on. If they cannot be used, the former certificate stays."""
        async with self._reading:
            self._certificate, self._key, self._seen = certificate, key, None
            await trio.to_thread.run_sync(self._refresh, abandon_on_cancel=True)

    def _refresh(self) -> None:
        stamp = self._stamp()
        if stamp == self._seen:
            return
        self._seen = stamp
        try:
            self._loaded = self._load()
        except ConfigError as error:
            self._emit(CertificateRefused(str(self._certificate), str(error)))
        else:
            self._emit(CertificateRead(str(self._certificate), str(self._loaded.expires)))

    def _stamp(self) -> tuple[tuple[int, int, int], ...]:
        found = []
        for path in (self._certificate, self._key):
            with suppress(OSError):
                stat = path.stat()
                found.append((stat.st_mtime_ns, stat.st_size, stat.st_ino))
        return tuple(found)

    def _load(self) -> _Loaded:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.set_alpn_protocols(["http/1.1"])
        try:
            from cryptography import x509  # noqa: PLC0415 - a node without HTTPS starts sooner

            certificate = x509.load_pem_x509_certificate(self._certificate.read_bytes())
            context.load_cert_chain(self._certificate, self._key, password=_refuse_password)
        except OSError as error:  # ssl.SSLError, too
            path = error.filename or f"{self._certificate} and {self._key}"
            raise ConfigError(
                f"s3.tls_certificate, s3.tls_key: {path}: {error.strerror}"
            ) from error
        except ValueError as error:
            raise ConfigError(f"s3.tls_certificate: {self._certificate}: {error}") from error
        return _Loaded(context, certificate.not_valid_after_utc)


def _refuse_password() -> bytes:
    raise ValueError("the key has a passphrase: storectl needs one without")


def plain_pair() -> tuple[trio.socket.SocketType, trio.SocketStream]:
    """Makes two connected sockets: one for the HTTP server, and the stream that `carry` uses. Raises OSError."""
    ours, theirs = socket.socketpair()
    return (
        trio.socket.from_stdlib_socket(ours),
        trio.SocketStream(trio.socket.from_stdlib_socket(theirs)),
    )


async def carry(
    client: trio.SocketStream,
    server: trio.SocketStream,
    context: ssl.SSLContext,
    serve: Callable[[str], Awaitable[None]],
    *,
    handshake_seconds: float,
) -> None:
    """Runs `serve`, which answers the client over `server`'s other end, and carries the bytes meanwhile.

    `serve` is told the version of TLS.
    """
    tls = trio.SSLStream(client, context, server_side=True, https_compatible=True)
    is_sent = trio.Event()
    async with client, server:
        try:
            with trio.fail_after(handshake_seconds):
                await tls.do_handshake()
        except _CLIENT_ERRORS:
            return  # no TLS client, or none that accepts the certificate
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_receive, tls, server)
            nursery.start_soon(_send, server, tls, client, is_sent)
            await serve((tls.version() or "").removeprefix("TLSv"))
            with trio.move_on_after(_DRAIN_SECONDS):
                await is_sent.wait()
            nursery.cancel_scope.cancel()


async def _receive(tls: "trio.SSLStream[trio.SocketStream]", server: trio.SocketStream) -> None:
    with suppress(*_CLIENT_ERRORS):
        while data := await tls.receive_some(_PIECE):
            await server.send_all(data)
    with suppress(*_CLIENT_ERRORS):
        await server.send_eof()


async def _send(
    server: trio.SocketStream,
    tls: "trio.SSLStream[trio.SocketStream]",
    client: trio.SocketStream,
    is_sent: trio.Event,
) -> None:
    """Half-closes the connection in the end: the client may still be sending, and has to read the answer."""
    try:
        with suppress(*_CLIENT_ERRORS):
            while data := await server.receive_some(_PIECE):
                await tls.send_all(data)
            await client.send_eof()
    finally:
        is_sent.set()
        with suppress(OSError):
            server.socket.shutdown(socket.SHUT_RD)  # nobody takes what the server still sends
