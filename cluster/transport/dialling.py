"""Connects to a peer by the first way that works.

On one machine that is a unix socket; between machines QUIC for calls and TCP with TLS 1.3 for shards, each in place of
the other where that does not get through.
"""

import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Literal

import trio
from trio.abc import Stream

from cluster.base.ids import NodeId
from cluster.base.supervision import Background
from cluster.transport.base import Medium, PeerDownError, RefusedHereError, Traffic
from cluster.transport.greeting import Hello, say_hello
from cluster.transport.mux.link import MuxLink, OnStream
from cluster.transport.mux.pipe import SocketPipe
from cluster.transport.quic.dial import dial_quic
from cluster.transport.tls.identity import IdentityError, ValidityError
from cluster.transport.tls.keyring import Keyring
from cluster.transport.tls.stream import TlsStream
from cluster.transport.unix import dial_unix, socket_path

DIAL_SECONDS = 2.0  # for each medium between machines
_DIAL_SECONDS_HERE = 10.0  # a process that accepts nothing has closed its socket, or is busy
_NOBODY = NodeId(0)  # the id of no node
Preference = Literal["auto", "quic", "tcp"]
_Dial = Callable[[Hello, str, OnStream], Awaitable[MuxLink]]


class Dialler:
    """Makes connections to peers. Their background tasks run in the given nursery."""

    def __init__(
        self,
        keyring: Keyring,
        background: Background,
        *,
        prefer: Preference,
        sockets: Path | None,
    ) -> None:
        """`sockets` is the folder of the unix sockets of this machine's nodes. None: unix sockets are not used."""
        self._keyring, self._background = keyring, background
        self._sockets = sockets
        self._network: list[tuple[Medium, _Dial]] = []
        if prefer != "tcp":
            self._network.append((Medium.QUIC, self._dial_quic))
        if prefer != "quic":
            self._network.append((Medium.TCP, self._dial_tcp))

    async def dial(
        self, peer: NodeId, traffic: Traffic, address: str, on_stream: OnStream
    ) -> tuple[MuxLink, Medium]:
        """Connects to the peer. The connection is up on both sides. Raises PeerDownError.

        `address`: empty for a peer that is reached over a unix socket alone.
        """
        hello = Hello(self._keyring.name, peer, traffic)
        ways = list(self._network) if address else []
        if traffic is Traffic.SHARDS:
            ways.reverse()  # TCP takes a third of the CPU for much data
        if self._sockets is not None:
            ways.insert(0, (Medium.UNIX, self._dial_unix))
        errors = [] if ways else ["it has no address"]
        for medium, dial in ways:
            seconds = _DIAL_SECONDS_HERE if medium is Medium.UNIX else DIAL_SECONDS
            try:
                with trio.fail_after(seconds):
                    return await dial(hello, address, on_stream), medium
            except RefusedHereError:
                raise
            except PeerDownError as error:
                errors.append(f"{medium.value}: {error}")
            except trio.TooSlowError:
                errors.append(f"{medium.value}: no answer in {seconds:.0f} s")
        raise PeerDownError("; ".join(errors))

    async def _dial_unix(self, hello: Hello, address: str, on_stream: OnStream) -> MuxLink:
        assert self._sockets is not None
        path = socket_path(self._sockets, hello.caller.cluster, hello.called)
        stream = await dial_unix(path)
        async with _closing_on_error(stream):
            await _greet(stream, hello)
        return MuxLink(SocketPipe(stream), on_stream, dialled=True)

    async def _dial_tcp(self, hello: Hello, address: str, on_stream: OnStream) -> MuxLink:
        host, port = split_address(address)
        try:
            tcp = await trio.open_tcp_stream(host, port)
        except OSError as error:
            raise PeerDownError(f"{address}: {error}") from error
        stream = TlsStream(tcp, self._keyring.client_context)
        async with _closing_on_error(stream):
            await stream.do_handshake()
            await self._check_and_greet(stream, stream.peer_certificate, hello, address)
        return MuxLink(SocketPipe(tcp, stream), on_stream, dialled=True)

    async def _dial_quic(self, hello: Hello, address: str, on_stream: OnStream) -> MuxLink:
        host, port = split_address(address)
        link = await dial_quic(self._keyring.credentials, host, port, self._background)
        try:
            await self._check_and_greet(link, link.core.peer_certificate, hello, address)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            link.close("the handshake failed")
            raise PeerDownError(f"the handshake failed: {error}") from error
        except BaseException as error:
            link.close(f"the connection was given up: {error}")
            raise
        return MuxLink(link, on_stream, dialled=True)

    async def _check_and_greet(
        self, stream: Stream, certificate: bytes | None, hello: Hello, address: str
    ) -> None:
        """Checks that the right node answers, and that it accepts this one. Raises RefusedHereError."""
        try:
            name = self._keyring.verify(certificate)
        except ValidityError as error:
            # The peer refuses a call for nobody, and its answer tells what its clock shows.
            answer = await say_hello(stream, Hello(hello.caller, _NOBODY, hello.traffic))
            wall_ms = answer.wall_ms if error.name.node == hello.called else None
            raise RefusedHereError(f"at {address} {error}", wall_ms) from error
        except IdentityError as error:
            raise RefusedHereError(f"whoever answers at {address}: {error}") from error
        if name.node != hello.called:
            raise RefusedHereError(f"at {address} answers node {name.node}")
        await _greet(stream, hello)


async def _greet(stream: Stream, hello: Hello) -> None:
    answer = await say_hello(stream, hello)
    if answer.refusal:
        reason = f"node {hello.called} refuses this node: {answer.refusal}"
        raise RefusedHereError(reason, answer.wall_ms)


@asynccontextmanager
async def _closing_on_error(stream: Stream) -> AsyncIterator[None]:
    """Closes the stream on an error, and translates it. Raises PeerDownError."""
    try:
        yield
    except (trio.BrokenResourceError, trio.ClosedResourceError, ssl.SSLError) as error:
        await trio.aclose_forcefully(stream)
        raise PeerDownError(f"the handshake failed: {error.__cause__ or error}") from error
    except BaseException:
        await trio.aclose_forcefully(stream)  # noqa: ASYNC102 - does not block
        raise


def split_address(address: str) -> tuple[str, int]:
    """Splits `host:port`; an IPv6 host stands in brackets. Raises PeerDownError."""
    host, colon, port = address.rpartition(":")
    if not colon or not port.isdecimal() or int(port) >> 16:
        raise PeerDownError(f"{address!r} is no address of the form host:port")
    return host.removeprefix("[").removesuffix("]"), int(port)
