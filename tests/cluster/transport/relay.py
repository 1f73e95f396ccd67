"""A UDP and TCP relay that can drop, duplicate or delay datagrams, limit their size, or stall."""

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

import attrs
import trio

from cluster.transport.sockets import open_sockets


@attrs.define(kw_only=True)
class Relay:
    """The faults of a relay. Probabilities apply to each datagram, and silence also stops TCP."""

    target: tuple[str, int]
    address: str = ""
    loss: float = 0.0
    duplicate: float = 0.0
    late: float = 0.0  # the chance to be overtaken by others
    largest: int = 65535
    damage: float = 0.0  # the chance that a byte is changed
    tcp: bool = True  # if False, TCP traffic is dropped, as by a firewall
    is_silent: bool = False
    datagrams: int = 0  # passed on, in both directions
    rng: Random = attrs.field(factory=lambda: Random(1))
    sockets: list = attrs.field(factory=list)

    def make_socket(self):
        """Returns a UDP socket that is closed with the relay."""
        self.sockets.append(trio.socket.socket(type=socket.SOCK_DGRAM))
        return self.sockets[-1]

    async def _pass_datagrams(self, source, target, address, nursery):
        while True:
            data = await source.recv(65535)
            if self.is_silent or len(data) > self.largest or self.rng.random() < self.loss:
                continue
            data = self._damage(data)
            self.datagrams += 1
            for _ in range(2 if self.rng.random() < self.duplicate else 1):
                if self.rng.random() < self.late:
                    nursery.start_soon(self._send_late, target, data, address)
                else:
                    await _send(target, data, address)

    def _damage(self, data):
        if self.rng.random() >= self.damage:
            return data
        at = min(self.rng.randrange(len(data)), self.rng.randrange(len(data)))
        return data[:at] + self.rng.randbytes(1) + data[at + 1 :]

    async def _send_late(self, target, data, address):
        await trio.sleep(0.01)
        await _send(target, data, address)

    async def serve_udp(self, front, nursery):
        """Relays datagrams, with a separate socket to the target for each sender."""
        backs = {}
        while True:
            data, sender = await front.recvfrom(65535)
            back = backs.get(sender)
            if back is None:
                back = backs[sender] = self.make_socket()
                await back.connect(self.target)
                nursery.start_soon(self._pass_datagrams, back, front, sender, nursery)
            if self.is_silent or len(data) > self.largest or self.rng.random() < self.loss:
                continue
            data = self._damage(data)
            self.datagrams += 1
            for _ in range(2 if self.rng.random() < self.duplicate else 1):
                if self.rng.random() < self.late:
                    nursery.start_soon(self._send_late, back, data, None)
                else:
                    await _send(back, data, None)

    async def serve_tcp(self, stream):
        """Relays a connection until either end closes it."""
        if not self.tcp:
            await trio.sleep_forever()
        onward = await trio.open_tcp_stream(*self.target)

        async def copy(source, target, scope):
            try:
                while data := await source.receive_some(65536):
                    while self.is_silent:  # noqa: ASYNC110
                        await trio.sleep(0.05)
                    await target.send_all(data)
            except trio.BrokenResourceError, trio.ClosedResourceError:
                pass
            scope.cancel()

        async with onward, trio.open_nursery() as nursery:
            nursery.start_soon(copy, stream, onward, nursery.cancel_scope)
            nursery.start_soon(copy, onward, stream, nursery.cancel_scope)


async def _send(target, data, address):
    try:
        if address is None:
            await target.send(data)
        else:
            await target.sendto(data, address)
    except OSError:
        pass  # lost


@asynccontextmanager
async def open_relay(address: str, *, udp: bool = True, **faults) -> AsyncIterator[Relay]:
    """A relay to a node's address; without `udp` only TCP gets through."""
    host, port = address.split(":")
    relay = Relay(target=(host, int(port)), **faults)
    try:
        async with trio.open_nursery() as nursery:
            free = await open_sockets("127.0.0.1:0")  # a port that is free for UDP, too
            await nursery.start(trio.serve_listeners, relay.serve_tcp, free.tcp)
            place = free.udp[0].address
            relay.address = f"{place[0]}:{place[1]}"
            free.udp[0].close()
            if udp:
                front = relay.make_socket()
                await front.bind(place)
                nursery.start_soon(relay.serve_udp, front, nursery)
            yield relay
            nursery.cancel_scope.cancel()
    finally:
        for opened in relay.sockets:
            opened.close()
