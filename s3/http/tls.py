"""Terminates TLS in front of the HTTP server.

The server gets a plain socket for each client, and two tasks relay the bytes between that socket and the client's TLS
stream. The server can thus use the same system calls for HTTP and HTTPS clients.
"""

import datetime as dt
import socket
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import msgspec
import trio
from cryptography import x509

from cluster.base.errors import ConfigError

_RELAY_BYTES = 64 * 1024
_POLL_SECONDS = 10.0  # between checks of the certificate files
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
    """Event: the certificate files have changed but cannot be used, so the previous certificate stays in use."""

    path: str
    reason: str


class CertificateExpires(msgspec.Struct, frozen=True):
    """Event, emitted once a day: the certificate expires soon, or has expired."""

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
        """`now` returns seconds since 1970. Raises ConfigError if the files cannot be used."""
        self._certificate, self._key = certificate, key
        self._emit, self._now = emit, now
        self._reading = trio.Lock()
        self._seen: tuple[tuple[int, int, int], ...] | None = self._stat_files()
        self._loaded = self._load()

    @property
    def context(self) -> ssl.SSLContext:
        """The TLS context for new connections."""
        return self._loaded.context

    async def watch(self) -> None:
        """Polls the files for changes, and warns before the certificate expires. Runs until it is cancelled."""
        warned: dt.date | None = None
        while True:
            today = dt.datetime.fromtimestamp(self._now(), dt.UTC)
            left = (self._loaded.expires - today).days
            if left < _WARN_DAYS and warned != today.date():
                warned = today.date()
                self._emit(CertificateExpires(str(self._certificate), left))
            await trio.sleep(_POLL_SECONDS)
            async with self._reading:
                await trio.to_thread.run_sync(self._refresh, abandon_on_cancel=True)

    async def reload(self, certificate: Path, key: Path) -> None:
        """Reads these files now, and watches them from now on. If they cannot be used, the former certificate stays."""
        async with self._reading:
            self._certificate, self._key, self._seen = certificate, key, None
            await trio.to_thread.run_sync(self._refresh, abandon_on_cancel=True)

    def _refresh(self) -> None:
        stats = self._stat_files()
        if stats == self._seen:
            return
        self._seen = stats
        try:
            self._loaded = self._load()
        except ConfigError as error:
            self._emit(CertificateRefused(str(self._certificate), str(error)))
        else:
            self._emit(CertificateRead(str(self._certificate), str(self._loaded.expires)))

    def _stat_files(self) -> tuple[tuple[int, int, int], ...]:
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
    """Returns a socket pair: the HTTP server's end, and the stream that `relay_tls` relays. Raises OSError."""
    ours, theirs = socket.socketpair()
    return (
        trio.socket.from_stdlib_socket(ours),
        trio.SocketStream(trio.socket.from_stdlib_socket(theirs)),
    )


async def relay_tls(
    client: trio.SocketStream,
    server: trio.SocketStream,
    context: ssl.SSLContext,
    serve: Callable[[str], Awaitable[None]],
    *,
    handshake_seconds: float,
) -> None:
    """Performs the TLS handshake, and then relays bytes between `client` and `server` while `serve` runs.

    `serve` answers the client on the other end of `server`. Its argument is the TLS version, such as "1.3".
    """
    tls = trio.SSLStream(client, context, server_side=True, https_compatible=True)
    is_sent = trio.Event()
    async with client, server:
        try:
            with trio.fail_after(handshake_seconds):
                await tls.do_handshake()
        except _CLIENT_ERRORS:
            return  # the client does not speak TLS, or rejects the certificate
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_receive, tls, server)
            nursery.start_soon(_send, server, tls, client, is_sent)
            await serve((tls.version() or "").removeprefix("TLSv"))
            with trio.move_on_after(_DRAIN_SECONDS):
                await is_sent.wait()
            nursery.cancel_scope.cancel()


async def _receive(tls: "trio.SSLStream[trio.SocketStream]", server: trio.SocketStream) -> None:
    with suppress(*_CLIENT_ERRORS):
        while data := await tls.receive_some(_RELAY_BYTES):
            await server.send_all(data)
    with suppress(*_CLIENT_ERRORS):
        await server.send_eof()


async def _send(
    server: trio.SocketStream,
    tls: "trio.SSLStream[trio.SocketStream]",
    client: trio.SocketStream,
    is_sent: trio.Event,
) -> None:
    """Relays responses to the client. It only half-closes at the end, since the client may still be sending."""
    try:
        with suppress(*_CLIENT_ERRORS):
            while data := await server.receive_some(_RELAY_BYTES):
                await tls.send_all(data)
            await client.send_eof()
    finally:
        is_sent.set()
        with suppress(OSError):
            # Make further writes of the server fail, since they would not be relayed.
            server.socket.shutdown(socket.SHUT_RD)
