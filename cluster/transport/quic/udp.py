"""Wraps a UDP socket that moves many datagrams with one system call, where the kernel can (UDP_GRO, UDP_SEGMENT)."""

import errno
import socket
import struct
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final

import msgspec
import trio

from cluster.transport.quic.engine import Address, Datagrams

BUFFER_BYTES: Final = 8 << 20  # the usual 208 KiB lose datagrams under load
_MAX_REFUSED = 256  # trains of datagrams that wait for a full socket; what is beyond is lost, as on any network
_MAX_TRAIN_BYTES = 65000
_MAX_TRAIN = 64  # datagrams: UDP_MAX_SEGMENTS of older kernels
# Not in Python's socket module.
_UDP_SEGMENT, _UDP_GRO = 103, 104
_SO_SNDBUFFORCE, _SO_RCVBUFFORCE = 32, 33
_IP_MTU_DISCOVER, _IPV6_MTU_DISCOVER, _PMTUDISC_PROBE = (
    10,
    23,
    3,
)  # do not fragment, and ignore what ICMP told
_IP_MTU, _IPV6_MTU = 14, 24
_NO_OFFLOAD = {errno.EINVAL, errno.EIO, errno.EOPNOTSUPP}
_MAX_REPLIES = 4096
_Train = tuple[Sequence[bytes], int, Address]


class _PacketInfo(msgspec.Struct, frozen=True):
    """The kernel's note of the local address that a datagram came to. The answer must leave from there."""

    level: int
    option: int  # of the socket
    kind: int  # of the ancillary data
    turn: Callable[[bytes], bytes]  # what was received, as it is to be sent


_PKTINFO: dict[int, _PacketInfo] = {
    # struct in_pktinfo: interface, the address that answers leave from, the address in the header
    socket.AF_INET: _PacketInfo(
        socket.IPPROTO_IP, 8, 8, lambda info: bytes(4) + info[4:8] + bytes(4)
    ),
    # struct in6_pktinfo: address, interface
    socket.AF_INET6: _PacketInfo(socket.IPPROTO_IPV6, 49, 50, lambda info: info),
}


class UdpSocket:
    """A bound or connected UDP socket. Sending never waits; `run` sends what the kernel did not take at once."""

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
        self._has_segmentation = True
        self._refused: deque[_Train] = deque()
        self._wanted = trio.Event()
        # The peer's machine says that nobody listens there. Only a connected socket hears of it.
        self.is_refused = False
        self._replies_from: OrderedDict[Address, bytes] = OrderedDict()  # see _PKTINFO

    @property
    def address(self) -> Address:
        """The address that the socket is bound to."""
        host, port = self._socket.getsockname()[:2]
        return host, port

    @property
    def path_limit(self) -> int:
        """The largest datagram to the peer that this machine's route allows by its MTU, in bytes."""
        is_v6 = self._socket.family == socket.AF_INET6
        level, option = (socket.IPPROTO_IPV6, _IPV6_MTU) if is_v6 else (socket.IPPROTO_IP, _IP_MTU)
        return min(_MAX_TRAIN_BYTES, self._socket.getsockopt(level, option) - (48 if is_v6 else 28))

    def close(self) -> None:
        """Closes the socket. Waiting tasks get trio.ClosedResourceError."""
        trio.lowlevel.notify_closing(self._socket)
        self._socket.close()

    # -- receiving

    async def wait_readable(self) -> None:
        """Waits until something has arrived."""
        await trio.lowlevel.wait_readable(self._socket)

    def receive(self) -> tuple[bytes, int, Address] | None:
        """Receives datagrams of one sender in one buffer, and all lengths but the last. None: nothing is there."""
        while True:
            try:
                data, ancillary, _, sender = self._socket.recvmsg(65535, 128)
            except BlockingIOError:
                return None
            except ConnectionRefusedError:
                self.is_refused = True
                continue
            except OSError:
                continue  # what ICMP has to say of an earlier datagram
            address: Address = self._peer or sender[:2]
            segment = len(data)
            for level, kind, value in ancillary:
                if (level, kind) == (socket.IPPROTO_UDP, _UDP_GRO):
                    (segment,) = struct.unpack_from("=i", value)
                elif level == self._pktinfo.level and kind == self._pktinfo.kind:
                    self._note_reply(address, self._pktinfo.turn(value))
            if data and segment > 0:
                return data, segment, address

    def _note_reply(self, address: Address, source: bytes) -> None:
        if self._replies_from.get(address) != source:
            self._replies_from[address] = source
            if len(self._replies_from) > _MAX_REPLIES:
                self._replies_from.popitem(last=False)

    def receive_each(self) -> Iterator[tuple[bytes, Address]]:
        """Receives all datagrams that have arrived, one by one."""
        while (received := self.receive()) is not None:
            data, segment, address = received
            for piece in split(data, segment):
                yield piece, address

    # -- sending

    def send(self, datagrams: Datagrams) -> None:
        """Sends datagrams, as many as possible with one system call."""
        at, count = 0, len(datagrams)
        while at < count:
            data, address = datagrams[at]
            size, end = len(data), at + 1
            if self._has_segmentation and size <= _MAX_TRAIN_BYTES // 2:
                most = min(count, at + min(_MAX_TRAIN, _MAX_TRAIN_BYTES // size))
                while (
                    end < most and datagrams[end][1] == address and len(datagrams[end][0]) == size
                ):
                    end += 1
                if end < most and datagrams[end][1] == address and len(datagrams[end][0]) < size:
                    end += 1  # a shorter one may close the train
            pieces = [piece for piece, _ in datagrams[at:end]]
            self._send((pieces, size if len(pieces) > 1 else 0, address))
            at = end

    def _send(self, train: _Train) -> None:
        if self._refused or not self._try(train):
            if len(self._refused) < _MAX_REFUSED:
                self._refused.append(train)
            self._wanted.set()

    def _try(self, train: _Train) -> bool:
        """Tries to send. False: the socket's buffer is full."""
        pieces, segment, address = train
        ancillary = []
        if segment:
            ancillary.append((socket.IPPROTO_UDP, _UDP_SEGMENT, struct.pack("=H", segment)))
        if address in self._replies_from:
            source = self._replies_from[address]
            ancillary.append((self._pktinfo.level, self._pktinfo.kind, source))
        try:
            if self._peer is None:
                self._socket.sendmsg(pieces, ancillary, 0, address)
            else:
                self._socket.sendmsg(pieces, ancillary)
        except BlockingIOError:
            return False
        except ConnectionRefusedError:
            self.is_refused = True
        except OSError as error:
            if segment and error.errno in _NO_OFFLOAD:
                self._has_segmentation = False
                for piece in pieces:
                    self._send(([piece], 0, address))
            # Anything else is a lost datagram: too long, no route, no buffers.
        return True

    async def run(self) -> None:
        """Sends what has had to wait, until cancelled."""
        while True:
            await self._wanted.wait()
            while self._refused:
                await trio.lowlevel.wait_writable(self._socket)
                while self._refused and self._try(self._refused[0]):
                    self._refused.popleft()
            self._wanted = trio.Event()


def split(data: bytes, segment: int) -> Iterator[bytes]:
    """Splits one buffer into its datagrams."""
    return (data[at : at + segment] for at in range(0, len(data), segment))


def _open(family: int) -> socket.socket:
    opened = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    for force, plain in ((_SO_RCVBUFFORCE, socket.SO_RCVBUF), (_SO_SNDBUFFORCE, socket.SO_SNDBUF)):
        try:
            opened.setsockopt(socket.SOL_SOCKET, force, BUFFER_BYTES)  # for root alone
        except OSError:
            opened.setsockopt(socket.SOL_SOCKET, plain, BUFFER_BYTES)
    if family == socket.AF_INET6:
        opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        opened.setsockopt(socket.IPPROTO_IPV6, _IPV6_MTU_DISCOVER, _PMTUDISC_PROBE)
    else:
        opened.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _PMTUDISC_PROBE)
    with suppress(OSError):  # kernels before 5.0
        opened.setsockopt(socket.IPPROTO_UDP, _UDP_GRO, 1)
    return opened
