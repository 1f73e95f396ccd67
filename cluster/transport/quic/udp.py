"""A non-blocking UDP socket that never fragments, and replies from the local address at which it was reached."""

import socket
from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Final

import msgspec
import trio

Address = tuple[str, int]
Datagrams = list[tuple[bytes, Address]]

BUFFER_BYTES: Final = 8 << 20  # the default of 208 KiB drops datagrams under load
_MAX_QUEUED = 1024  # datagrams queued while the socket buffer is full; further ones are dropped
_MAX_REPLIES = 4096
# The IP header and the UDP header of a datagram.
_IPV4_HEADERS_BYTES = 20 + 8
_IPV6_HEADERS_BYTES = 40 + 8
# Linux constants that Python's socket module lacks.
_SO_SNDBUFFORCE = 32
_SO_RCVBUFFORCE = 33
_IP_MTU_DISCOVER = 10
_IPV6_MTU_DISCOVER = 23
_PMTUDISC_PROBE = 3  # do not fragment, and ignore the MTU that ICMP has reported
_IP_MTU = 14
_IPV6_MTU = 24


class _PacketInfo(msgspec.Struct, frozen=True):
    """The use of IP_PKTINFO or IPV6_PKTINFO, which report a datagram's local address and set that of the reply."""

    level: int
    option: int  # the socket option that enables it
    kind: int  # the type of the ancillary data
    to_send: Callable[[bytes], bytes]  # converts received ancillary data for sendmsg


_PKTINFO: dict[int, _PacketInfo] = {
    # struct in_pktinfo: interface, local address, destination address in the header
    socket.AF_INET: _PacketInfo(
        socket.IPPROTO_IP, 8, 8, lambda info: bytes(4) + info[4:8] + bytes(4)
    ),
    # struct in6_pktinfo: address, interface
    socket.AF_INET6: _PacketInfo(socket.IPPROTO_IPV6, 49, 50, lambda info: info),
}


class UdpSocket:
    """A bound or connected UDP socket. Sending never waits; `run` sends what the kernel did not accept at once."""

    def __init__(
        self, family: int, *, bind: Address | None = None, peer: Address | None = None
    ) -> None:
        """Raises OSError if the socket cannot be bound or connected."""
        self._peer = peer
        self._socket = _open(family)
        try:
            if bind is not None:
                self._socket.bind(bind)
            if peer is not None:
                self._socket.connect(peer)
        except BaseException:
            self._socket.close()
            raise
        self._pktinfo = _PKTINFO[family]
        if peer is None:
            self._socket.setsockopt(self._pktinfo.level, self._pktinfo.option, 1)
        self._queued: deque[tuple[bytes, Address]] = deque()
        self._has_queued = trio.Event()
        # Set by an ICMP "port unreachable", which only a connected socket receives.
        self.is_refused = False
        self._replies_from: OrderedDict[Address, bytes] = OrderedDict()  # see _PKTINFO

    @property
    def address(self) -> Address:
        """The address that the socket is bound to."""
        host, port = self._socket.getsockname()[:2]
        return host, port

    @property
    def path_limit(self) -> int:
        """The largest UDP payload that the MTU of the local route to the peer allows, in bytes."""
        if self._socket.family == socket.AF_INET6:
            return self._socket.getsockopt(socket.IPPROTO_IPV6, _IPV6_MTU) - _IPV6_HEADERS_BYTES
        return self._socket.getsockopt(socket.IPPROTO_IP, _IP_MTU) - _IPV4_HEADERS_BYTES

    def close(self) -> None:
        """Closes the socket. Waiting tasks get trio.ClosedResourceError."""
        trio.lowlevel.notify_closing(self._socket)
        self._socket.close()

    # -- receiving

    async def wait_readable(self) -> None:
        """Waits until something has arrived."""
        await trio.lowlevel.wait_readable(self._socket)

    def receive(self) -> tuple[bytes, Address] | None:
        """Returns the next datagram, which may be empty, and its sender, or None if none is pending.

        An ICMP error about an earlier datagram counts as an empty one, so a flood of errors cannot hold the caller up.
        """
        try:
            data, ancillary, _, sender = self._socket.recvmsg(65535, 128)
        except BlockingIOError:
            return None
        except OSError as error:
            self.is_refused |= isinstance(error, ConnectionRefusedError)
            return b"", ("", 0)
        address: Address = self._peer or sender[:2]
        for level, kind, value in ancillary:
            if level == self._pktinfo.level and kind == self._pktinfo.kind:
                self._remember_source(address, self._pktinfo.to_send(value))
        return data, address

    def _remember_source(self, address: Address, source: bytes) -> None:
        """Records the local address at which a peer has reached this socket, so that replies come from there."""
        if self._replies_from.get(address) != source:
            self._replies_from[address] = source
            if len(self._replies_from) > _MAX_REPLIES:
                self._replies_from.popitem(last=False)

    # -- sending

    def send(self, data: bytes, address: Address) -> None:
        """Sends a datagram, or queues it while the socket's buffer is full."""
        if self._queued or not self._try_send(data, address):
            if len(self._queued) < _MAX_QUEUED:
                self._queued.append((data, address))
            self._has_queued.set()

    def _try_send(self, data: bytes, address: Address) -> bool:
        """Sends a datagram without waiting. Returns False if the buffer is full, and True if it is sent or lost."""
        try:
            if self._peer is not None:
                self._socket.send(data)
            else:
                source = self._replies_from.get(address)
                ancillary = [(self._pktinfo.level, self._pktinfo.kind, source)] if source else []
                self._socket.sendmsg([data], ancillary, 0, address)
        except BlockingIOError:
            return False
        except ConnectionRefusedError:
            self.is_refused = True
        except OSError:
            pass  # the datagram is lost: it is too long, or there is no route
        return True

    async def run(self) -> None:
        """Sends the queued datagrams, until cancelled."""
        while True:
            await self._has_queued.wait()
            while self._queued:
                await trio.lowlevel.wait_writable(self._socket)
                while self._queued and self._try_send(*self._queued[0]):
                    self._queued.popleft()
            self._has_queued = trio.Event()


def enlarge_buffers(opened: socket.socket) -> None:
    """Gives a socket buffers of BUFFER_BYTES, or as much as the kernel's limits allow."""
    for force, plain in ((_SO_RCVBUFFORCE, socket.SO_RCVBUF), (_SO_SNDBUFFORCE, socket.SO_SNDBUF)):
        try:
            opened.setsockopt(socket.SOL_SOCKET, force, BUFFER_BYTES)  # needs CAP_NET_ADMIN
        except OSError:
            opened.setsockopt(socket.SOL_SOCKET, plain, BUFFER_BYTES)


def _open(family: int) -> socket.socket:
    """Returns a non-blocking UDP socket with large buffers, whose datagrams are never fragmented."""
    opened = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    enlarge_buffers(opened)
    if family == socket.AF_INET6:
        opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        opened.setsockopt(socket.IPPROTO_IPV6, _IPV6_MTU_DISCOVER, _PMTUDISC_PROBE)
    else:
        opened.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _PMTUDISC_PROBE)
    return opened
