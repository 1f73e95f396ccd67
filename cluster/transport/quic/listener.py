"""Accepts QUIC connections on one UDP socket, and routes each datagram by its connection id."""

from collections.abc import Callable, Iterable
from functools import partial
from random import Random

from cluster.transport.quic.connection import MutualTlsConnection
from cluster.transport.quic.link import QuicLink
from cluster.transport.quic.path import MIN_DATAGRAM, ProbeResponder
from cluster.transport.quic.pump import Pump
from cluster.transport.quic.udp import Address, UdpSocket
from cluster.transport.slots import MAX_HANDSHAKES, FairSlots
from cluster.transport.tls.keyring import Keyring

_ID_BYTES = 8  # of the connection ids that aioquic issues
_LONG_HEADER_BIT = 0x80  # in the first byte of a packet
_PACKET_TYPE_BITS = 0x30  # likewise; they are 0 in an Initial packet


class QuicListener:
    """The listening socket and its connections. `run` must be running."""

    def __init__(
        self,
        udp: UdpSocket,
        keyring: Keyring,
        rng: Random,
        on_link: Callable[[QuicLink, Callable[[], None]], None],
    ) -> None:
        """Creates the listener.

        `on_link` is called before each handshake, with the connection and a function to call when the client has been
        accepted. It must close the connections that it does not accept, because they hold a slot until they end.
        """
        self._keyring = keyring
        self._on_link = on_link
        self._pump = Pump(udp)
        self._probes = ProbeResponder(rng)
        self._handshakes = FairSlots[QuicLink](MAX_HANDSHAKES, self._evict)
        self._by_id: dict[bytes, QuicLink] = {}
        self._links: dict[QuicLink, list[bytes]] = {}  # the connection ids of each link

    async def run(self) -> None:
        """Serves the socket until cancelled."""
        await self._pump.run(self)

    # -- see pump.Router

    def links(self) -> Iterable[QuicLink]:
        """See Router."""
        return self._links

    def forget(self, link: QuicLink) -> None:
        """See Router."""
        self._handshakes.release(link)
        for connection_id in self._links.pop(link, []):
            self._by_id.pop(connection_id, None)

    def find(self, data_untrusted: bytes, address: Address) -> QuicLink | None:
        """See Router. Connections do not migrate: a clone of a running machine has their keys, too."""
        link = self._route(data_untrusted, address)
        return link if link is not None and link.address == address else None

    def _route(self, data_untrusted: bytes, address: Address) -> QuicLink | None:
        """Finds or accepts the connection of a packet by its destination id (RFC 9000, sections 17.2 and 17.3)."""
        first = data_untrusted[0]
        if not first & _LONG_HEADER_BIT:
            return self._by_id.get(data_untrusted[1 : 1 + _ID_BYTES])
        # A long header continues with the version (4 bytes), the length of the id (1 byte), and the id.
        if len(data_untrusted) < 7:
            return None
        destination = data_untrusted[6 : 6 + data_untrusted[5]]
        link = self._by_id.get(destination)
        is_initial = not first & _PACKET_TYPE_BITS and len(data_untrusted) >= MIN_DATAGRAM
        if link is None and is_initial and len(destination) >= _ID_BYTES:
            link = self._accept(destination, address)
        return link

    def answer(self, data_untrusted: bytes, address: Address) -> None:
        """See Router."""
        reply = self._probes.answer(data_untrusted, address)
        if reply is not None:
            self._pump.udp.send(reply, address)

    def _accept(self, destination: bytes, address: Address) -> QuicLink | None:
        """Starts a handshake if the source address is validated, so that spoofed packets cannot occupy slots."""
        size = self._probes.take(address)
        if size is None or not self._handshakes.admits(address[0]):
            return None
        core = MutualTlsConnection(self._keyring.credentials, size, destination)
        link = QuicLink(core, address, self._pump.flush)
        self._handshakes.acquire(address[0], link)
        self._links[link] = []
        link.on_id = partial(self._add_id, link)
        for connection_id in (destination, core.host_cid):
            self._add_id(link, connection_id)
        self._on_link(link, partial(self._handshakes.release, link))
        return link

    def _evict(self, link: QuicLink) -> None:
        """Closes a connection whose handshake has lost its slot to that of another client."""
        link.close("too many handshakes are in progress")
        self.forget(link)

    def _add_id(self, link: QuicLink, connection_id: bytes) -> None:
        """Routes the datagrams with this connection id to the link, unless that has already been forgotten."""
        if link in self._links:
            self._by_id[connection_id] = link
            self._links[link].append(connection_id)
