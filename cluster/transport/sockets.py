"""Opens the sockets where a node listens for its peers: UDP and TCP with one port, a unix socket, or both."""

import errno
from pathlib import Path
from typing import Self

import msgspec
import trio

from cluster.base.errors import ConfigError
from cluster.base.listening import open_listeners
from cluster.transport.base import PeerDownError
from cluster.transport.dialling import split_address
from cluster.transport.quic.udp import UdpSocket
from cluster.transport.tls.identity import PeerName
from cluster.transport.unix import listen_unix, socket_path

_PORT_TRIES = 20  # for a port that is free for both


class NetworkSockets(msgspec.Struct, frozen=True):
    """The sockets for UDP and TCP: one of each for every local address. All have the same port."""

    udp: list[UdpSocket]
    tcp: list[trio.SocketListener]

    def close(self) -> None:
        """Closes all of them."""
        for udp in self.udp:
            udp.close()
        for listener in self.tcp:
            listener.socket.close()


class Sockets(msgspec.Struct, frozen=True):
    """The sockets where peers connect."""

    network: NetworkSockets | None  # None: all peers are on this machine
    unix: trio.SocketListener | None
    unix_path: Path | None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Closes the sockets, and removes the file of the unix socket."""
        if self.network is not None:
            self.network.close()
        if self.unix is not None and self.unix_path is not None:
            self.unix.socket.close()
            self.unix_path.unlink(missing_ok=True)


async def open_sockets(address: str, name: PeerName, folder: Path | None) -> Sockets:
    """Opens the sockets. Raises ConfigError.

    `address`: host:port; empty: none for the network. `folder`: of the unix sockets; None: no unix socket.
    """
    network = await _bind(address) if address else None
    try:
        path = None if folder is None else socket_path(folder, name.cluster, name.node)
        unix = None if path is None else listen_unix(path)
    except ConfigError:
        if network is not None:
            network.close()
        raise
    return Sockets(network, unix, path)


async def _bind(address: str) -> NetworkSockets:
    """Binds UDP and TCP to one port. Raises ConfigError."""
    try:
        host, port = split_address(address)
        for _ in range(_PORT_TRIES):
            network = NetworkSockets([], await open_listeners(host, port))
            try:
                for listener in network.tcp:
                    place = listener.socket.getsockname()
                    network.udp.append(UdpSocket(listener.socket.family, bind=place[:2]))
                return network
            except OSError as error:
                network.close()
                if port or error.errno != errno.EADDRINUSE:
                    raise
    except (OSError, PeerDownError) as error:
        raise ConfigError(f"cannot listen for peers at {address}: {error}") from error
    raise ConfigError(f"no port is free for both UDP and TCP at {address}")
