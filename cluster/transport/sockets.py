"""Opens the sockets where a node listens for its peers: UDP and TCP with one port, a unix socket, or both."""

import errno
import socket
from pathlib import Path
from typing import Self

import msgspec
import trio

from cluster.errors import ConfigError
from cluster.transport.base import PeerDownError
from cluster.transport.dialling import split_address
from cluster.transport.identity import PeerName
from cluster.transport.quic.udp import UdpSocket
from cluster.transport.unix import listen_unix, socket_path

_PORT_TRIES = 20  # for a port that is free for both


class NetworkSockets(msgspec.Struct, frozen=True):
    """The sockets for UDP and TCP, which have one port."""

    udp: UdpSocket
    tcp: trio.SocketListener

    def close(self) -> None:
        """Closes both."""
        self.udp.close()
        self.tcp.socket.close()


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
            found = await trio.socket.getaddrinfo(
                host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
            )
            family, *_, place = found[0]
            (tcp,) = await trio.open_tcp_listeners(port, host=str(place[0]))
            free = tcp.socket.getsockname()[1]
            try:
                return NetworkSockets(UdpSocket(family, bind=(str(place[0]), free)), tcp)
            except OSError as error:
                await tcp.aclose()
                if port or error.errno != errno.EADDRINUSE:
                    raise
    except (OSError, PeerDownError) as error:
        raise ConfigError(f"cannot listen for peers at {address}: {error}") from error
    raise ConfigError(f"no port is free for both UDP and TCP at {address}")
