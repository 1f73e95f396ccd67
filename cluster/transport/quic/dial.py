"""Dials peers by QUIC, with a connected UDP socket for each connection."""

import socket
from collections.abc import Iterable

import msgspec
import trio

from cluster.base.supervision import Background
from cluster.transport.base import PeerDownError
from cluster.transport.quic.engine import Address, Engine
from cluster.transport.quic.link import QuicLink
from cluster.transport.quic.path import find_size
from cluster.transport.quic.pump import Pump
from cluster.transport.quic.udp import UdpSocket

_MAX_ADDRESSES = 8  # of one name


class _One:
    """See pump.Router: the socket's only connection."""

    def __init__(self, link: QuicLink, scope: trio.CancelScope) -> None:
        self._link, self._scope = link, scope

    def find(self, data_untrusted: bytes, address: Address) -> QuicLink | None:
        """See Router."""
        del data_untrusted, address
        return self._link

    def answer(self, data_untrusted: bytes, address: Address) -> None:
        """See Router. This is what is left of the search for the path's size."""

    def links(self) -> Iterable[QuicLink]:
        """See Router."""
        return (self._link,)

    def forget(self, link: QuicLink) -> None:
        """See Router."""
        del link
        self._scope.cancel()


class _Path(msgspec.Struct, frozen=True):
    """An address that answers, and the largest datagram that reaches it."""

    udp: UdpSocket
    peer: Address
    size: int


async def dial_quic(engine: Engine, host: str, port: int, background: Background) -> QuicLink:
    """Connects to an address. The handshake is complete; the caller checks which node the peer is.

    The connection's pump runs in the background. Raises PeerDownError.
    """
    path = await _find_path(host, port, engine.max_datagram)
    udp, peer = path.udp, path.peer
    link = None
    try:
        pump = Pump(udp)
        core = engine.dial(path.size)
        link = QuicLink(core, engine.events, peer, pump.flush, dialled=True)
        link.core.connect(peer, trio.current_time())
        pump.flush(link)
        background.start_soon(_serve, pump, link)
    finally:
        if link is None:
            udp.close()
    try:
        await link.wait_established()
    except BaseException:
        link.close("the handshake was given up")
        raise
    return link


async def _find_path(host: str, port: int, most: int) -> _Path:
    """Asks all addresses of the host at once, and takes the first that answers. Raises PeerDownError."""
    try:
        found = await trio.socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)
    except OSError as error:
        raise PeerDownError(f"{host}:{port}: {error}") from error
    answered: list[_Path] = []
    errors: list[OSError] = []

    async def ask(family: int, peer: Address, scope: trio.CancelScope) -> None:
        try:
            udp = UdpSocket(family, peer=peer)
        except OSError as error:  # this machine has no way there
            errors.append(error)
            return
        path = None
        try:
            size = await find_size(udp, peer, most)
            if size is not None and not answered:
                path = _Path(udp, peer, size)
                answered.append(path)
                scope.cancel()
        finally:
            if path is None:
                udp.close()

    try:
        async with trio.open_nursery() as nursery:
            for family, *_, address in found[:_MAX_ADDRESSES]:
                peer = str(address[0]), int(address[1])
                nursery.start_soon(ask, family, peer, nursery.cancel_scope)
    except BaseException:
        for path in answered:
            path.udp.close()
        raise
    if not answered:
        reason = errors[0] if errors else "no answer over UDP"
        raise PeerDownError(f"{host}:{port}: {reason}")
    return answered[0]


async def _serve(pump: Pump, link: QuicLink) -> None:
    """Runs the connection until it has ended and the peer has been told."""
    try:
        with trio.CancelScope() as scope:
            await pump.run(_One(link, scope))
    finally:
        link.close("the node stops")
        pump.udp.close()
