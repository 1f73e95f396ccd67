"""A private network in which each real node has its own namespace, and every packet passes through the test.

The test can delay packets, lose some, or drop all that go from one node to another. Kernels often lack `tc netem`, so a
thread of the test forwards the packets between one TUN device for each node, and one for the clients.

The clients' device is in the machine's own namespace, and a browser aborts its requests when a device appears or
vanishes there. Tests that use this module therefore belong to `make interop`, which runs one test at a time.
"""

import contextlib
import fcntl
import heapq
import itertools
import os
import random
import selectors
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Iterator

import attrs

from tests.support.e2e.cluster import Place
from tests.support.e2e.network_namespaces import NetworkNamespace

CLIENTS = 254  # the last byte of the address that the clients have
_TUNSETIFF, _IFF_TUN, _IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
_PACKETS_AT_A_TIME = 64
_MOST_WAITING = 5000  # packets under way: further ones are lost, as in a router


class NoNamespacesError(Exception):
    """This machine, or this user, cannot make network namespaces."""


@attrs.frozen
class Wire:
    """What happens to packets from one node to another."""

    delay: float = 0.0  # seconds
    loss: float = 0.0  # share of the packets


class Lan:
    """Nodes 0, 1, … have addresses of one subnet. Made by `open_lan`."""

    def __init__(self, subnet: str, count: int, mtu: int) -> None:
        self._subnet, self._mtu = subnet, mtu
        self._wires: dict[tuple[int, int], Wire] = {}
        self._devices: dict[int, int] = {}  # file descriptors by the last byte of the address
        self._namespaces: list[NetworkNamespace] = []
        self._rng = random.Random(1)
        self._is_over = False
        self._count = count

    # -- fault injection

    def place(self, node: int) -> Place:
        """Where a node runs."""
        return Place(f"{self._subnet}.{node + 1}", self._namespaces[node].wrapper)

    def set(self, source: int, target: int, wire: Wire) -> None:
        """Sets the faults of packets from one node to another. Client traffic is not affected."""
        self._wires[source + 1, target + 1] = wire

    def set_all(self, wire: Wire) -> None:
        """Sets the faults of packets between all pairs of nodes."""
        for source, target in itertools.permutations(range(self._count), 2):
            self.set(source, target, wire)

    def cut_off(self, node: int) -> None:
        """Drops all packets between this node and the others."""
        for other in range(self._count):
            self.set(node, other, Wire(loss=1))
            self.set(other, node, Wire(loss=1))

    # -- setting up

    def open(self) -> None:
        """Makes the namespaces and devices. Raises NoNamespacesError."""
        try:
            for number in range(self._count):
                self._namespaces.append(NetworkNamespace())
                self._connect(number + 1, self._namespaces[-1])
            self._connect(CLIENTS, None)
        except (OSError, subprocess.CalledProcessError) as error:
            output = getattr(error, "stderr", None) or b""
            raise NoNamespacesError(f"{error} {output.decode().strip()}") from error

    def _connect(self, address: int, namespace: NetworkNamespace | None) -> None:
        """A TUN device, whose other end is this process."""
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
        self._devices[address] = device
        asked = struct.pack("16sH22x", b"storectl%d", _IFF_TUN | _IFF_NO_PI)
        name = fcntl.ioctl(device, _TUNSETIFF, asked)[:16].rstrip(b"\0").decode()
        inside: tuple[str, ...] = ()
        if namespace is not None:
            _run("ip", "link", "set", name, "netns", str(namespace.pid))
            inside = namespace.wrapper
            _run(*inside, "ip", "link", "set", "lo", "up")
        _run(*inside, "ip", "address", "add", f"{self._subnet}.{address}/24", "dev", name)
        _run(*inside, "ip", "link", "set", name, "mtu", str(self._mtu), "up")

    def close(self) -> None:
        """Removes the devices by closing their descriptors, and the namespaces by ending their processes."""
        for device in self._devices.values():
            os.close(device)
        for namespace in self._namespaces:
            namespace.close()

    # -- the wire

    def carry(self) -> None:
        """Forwards packets until `stop`."""
        waiting: list[tuple[float, int, int, bytes]] = []
        numbers = itertools.count()
        with selectors.DefaultSelector() as selector:
            for device in self._devices.values():
                selector.register(device, selectors.EVENT_READ)
            while not self._is_over:
                pause = waiting[0][0] - time.monotonic() if waiting else 0.1
                for key, _ in selector.select(min(max(pause, 0), 0.1)):
                    for packet in _read(key.fd):
                        found = self._send(packet)
                        if found is not None and len(waiting) < _MOST_WAITING:
                            seconds, target = found
                            due = time.monotonic() + seconds
                            heapq.heappush(waiting, (due, next(numbers), target, packet))
                while waiting and waiting[0][0] <= time.monotonic():
                    _, _, target, packet = heapq.heappop(waiting)
                    _write(target, packet)

    def _send(self, packet: bytes) -> tuple[float, int] | None:
        """Forwards or drops a packet and returns None, or returns when and where to deliver it."""
        if packet[0] >> 4 != 4:  # IPv6 looks for neighbours
            return None
        source, target = packet[15], packet[19]
        device = self._devices.get(target)
        wire = self._wires.get((source, target), Wire())
        if device is None or (wire.loss and self._rng.random() < wire.loss):
            return None
        if wire.delay:
            return wire.delay, device
        _write(device, packet)
        return None

    def stop(self) -> None:
        """Ends `carry`."""
        self._is_over = True


def _run(*command: str) -> None:
    subprocess.run(command, check=True, capture_output=True)


def _read(device: int) -> Iterator[bytes]:
    with contextlib.suppress(BlockingIOError):
        for _ in range(_PACKETS_AT_A_TIME):
            yield os.read(device, 65536)


def _write(device: int, packet: bytes) -> None:
    with contextlib.suppress(BlockingIOError):  # its queue is full: the packet is lost
        os.write(device, packet)


@contextlib.contextmanager
def open_lan(count: int, mtu: int = 1500) -> Iterator[Lan]:
    """A network of `count` namespaces, which is gone afterwards. Raises NoNamespacesError."""
    lan = Lan(_free_subnet(), count, mtu)
    try:
        lan.open()
        wire = threading.Thread(target=lan.carry)
        wire.start()
        try:
            yield lan
        finally:
            lan.stop()
            wire.join()
    finally:
        lan.close()


def _free_subnet() -> str:
    """Returns an unused subnet of the range that is reserved for network tests (RFC 2544)."""
    while True:
        subnet = f"198.{random.choice([18, 19])}.{random.randrange(256)}"
        with socket.socket(type=socket.SOCK_DGRAM) as probe, contextlib.suppress(OSError):
            probe.bind((f"{subnet}.{CLIENTS}", 0))
            continue
        return subnet
