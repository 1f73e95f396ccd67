"""Dials peers by QUIC, with a connected UDP socket for each connection."""

import socket
from collections.abc import Iterable

import trio

from cluster.base.lookups import is_temporary_lookup_failure
from cluster.base.supervision import Background
from cluster.transport.base import NoAnswerError, PeerDownError
from cluster.transport.quic.connection import MutualTlsConnection
from cluster.transport.quic.link import QuicLink
from cluster.transport.quic.path import ProbedPath, probe_path
from cluster.transport.quic.pump import Pump
from cluster.transport.quic.udp import Address, UdpSocket
from cluster.transport.tls.identity import PeerCredentials

_MAX_ADDRESSES = 8  # per host name
_PROOF_SECONDS = 0.15  # shorter than aioquic's first retransmission timeout


class _SingleRouter:
    """The Router of a client socket, which has only one connection."""

    def __init__(self, link: QuicLink, scope: trio.CancelScope) -> None:
        self._link = link
        self._scope = scope

    def find(self, data_untrusted: bytes, address: Address) -> QuicLink | None:
        """See Router."""
        del data_untrusted, address
        return self._link

    def answer(self, data_untrusted: bytes, address: Address) -> None:
        """See Router. Late echoes of the probes are ignored."""

    def links(self) -> Iterable[QuicLink]:
        """See Router."""
        return (self._link,)

    def forget(self, link: QuicLink) -> None:
        """See Router."""
        del link
        self._scope.cancel()


async def dial_quic(
    credentials: PeerCredentials, path: ProbedPath, background: Background
) -> QuicLink:
    """Completes a handshake over a result of `find_path`. The caller must verify the peer's certificate.

    The connection's Pump runs in `background`. Raises PeerDownError.
    """
    pump = Pump(path.udp)
    link = QuicLink(MutualTlsConnection(credentials, path.size), path.peer, pump.flush)
    path.send_proof()
    link.connect()
    background.start_soon(_serve, pump, link)
    try:
        while True:
            with trio.move_on_after(_PROOF_SECONDS):
                await link.wait_established()
                return link
            path.send_proof()  # it may have been lost
    except BaseException:
        link.close("the handshake was aborted")
        raise


async def find_path(host: str, port: int) -> ProbedPath:
    """Probes all addresses of the host concurrently, and returns the first that answers. Raises PeerDownError."""
    try:
        addresses = await trio.socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)
    except OSError as error:
        kind = NoAnswerError if is_temporary_lookup_failure(error) else PeerDownError
        raise kind(f"{host}:{port}: {error}") from error
    answered: list[ProbedPath] = []
    errors: list[OSError] = []

    async def probe(family: int, peer: Address, scope: trio.CancelScope) -> None:
        try:
            udp = UdpSocket(family, peer=peer)
        except OSError as error:  # no route, or an unsupported address family
            errors.append(error)
            return
        path = None
        try:
            path = await probe_path(udp, peer)
            if path is not None and not answered:
                answered.append(path)
                scope.cancel()
            elif udp.is_refused:
                errors.append(ConnectionRefusedError("the UDP port is closed"))
        finally:
            if path not in answered:
                udp.close()

    try:
        async with trio.open_nursery() as nursery:
            for family, *_, address in addresses[:_MAX_ADDRESSES]:
                peer = str(address[0]), int(address[1])
                nursery.start_soon(probe, family, peer, nursery.cancel_scope)
    except BaseException:
        for path in answered:
            path.udp.close()
        raise
    if answered:
        return answered[0]
    if errors:
        raise PeerDownError(f"{host}:{port}: {errors[0]}")
    raise NoAnswerError(f"{host}:{port}: no answer over UDP")


async def _serve(pump: Pump, link: QuicLink) -> None:
    """Runs the connection until it has ended and the peer has been notified."""
    try:
        with trio.CancelScope() as scope:
            await pump.run(_SingleRouter(link, scope))
    finally:
        link.close("the node is stopping")
        pump.udp.close()
