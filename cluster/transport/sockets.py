"""Opens the sockets of the peer port: UDP and TCP, with the same port number."""

import errno

import msgspec
import trio

from cluster.base.errors import ConfigError
from cluster.base.listening import open_listeners
from cluster.transport.base import PeerDownError
from cluster.transport.dialling import split_address
from cluster.transport.quic.udp import UdpSocket

_PORT_TRIES = 20  # attempts to find a port that is free for both protocols


class NetworkSockets(msgspec.Struct, frozen=True):
    """A UDP and a TCP socket for each local address, all with the same port number."""

    udp: list[UdpSocket]
    tcp: list[trio.SocketListener]

    def close(self) -> None:
        """Closes all sockets."""
        for udp in self.udp:
            udp.close()
        for listener in self.tcp:
            listener.socket.close()


async def open_sockets(address: str) -> NetworkSockets:
    """Binds UDP and TCP to `host:port`. Port 0 picks a port that is free for both. Raises ConfigError."""
    try:
        host, port = split_address(address)
        for _ in range(_PORT_TRIES):
            network = NetworkSockets([], await open_listeners(host, port))
            try:
                for listener in network.tcp:
                    bound = listener.socket.getsockname()
                    network.udp.append(UdpSocket(listener.socket.family, bind=bound[:2]))
                return network
            except OSError as error:
                network.close()
                if port or error.errno != errno.EADDRINUSE:
                    raise
    except (OSError, PeerDownError) as error:
        raise ConfigError(f"cannot listen for peers at {address}: {error}") from error
    raise ConfigError(f"no port is free for both UDP and TCP at {address}")
