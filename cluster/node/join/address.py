"""Determines a node's peer address, and verifies it: a new node listens there, and the seed connects back."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import trio

from cluster.base.errors import ConfigError
from cluster.base.listening import bound_port, open_listeners
from cluster.base.timeouts import move_on_after_waiting
from cluster.node.join.messages import JoinError
from cluster.state.config import Config
from cluster.transport.acceptor import join_address
from cluster.transport.base import PeerDownError
from cluster.transport.dialling import split_address

_DIAL_SECONDS = 3.0
_ANY_HOST = frozenset({"", "0.0.0.0", "::"})  # noqa: S104 - compared, not bound


def peer_address(config: Config, port: int = 0) -> str:
    """Returns the address at which the other nodes reach this one. Raises ConfigError.

    `port` is the port that the node has bound, if it is known. It matters if node.peer_listen asks for any free one.
    """
    if config.peer_address:
        return config.peer_address
    host, listen_port = split_address(config.peer_listen)
    if host in _ANY_HOST:
        raise ConfigError(
            f"the node listens for peers at {config.peer_listen}, which other nodes cannot dial: "
            "set --peer-address, or STORECTL_NODE_PEER_ADDRESS"
        )
    return join_address(host, port or listen_port)


@asynccontextmanager
async def listen_for_proof(listen: str, key_fingerprint: bytes) -> AsyncIterator[int]:
    """Listens at the peer address and sends the key fingerprint to each client. Yields the port. Raises ConfigError."""
    host, port = split_address(listen)
    try:
        listeners = await open_listeners(host, port)
    except OSError as error:
        raise ConfigError(
            f"cannot listen for peers at {listen} (node.peer_listen): {error}"
        ) from error

    async def answer(stream: trio.SocketStream) -> None:
        with trio.move_on_after(_DIAL_SECONDS):
            with suppress(trio.BrokenResourceError):  # the seed has disconnected
                await stream.send_all(key_fingerprint)
        await trio.aclose_forcefully(stream)

    async with trio.open_nursery() as nursery:
        await nursery.start(trio.serve_listeners, answer, listeners)
        yield bound_port(listeners)
        nursery.cancel_scope.cancel()


async def check_address(address_untrusted: str, key_fingerprint: bytes) -> None:
    """Connects to the address. Raises JoinError unless the node with this key listens there."""
    advice = "set --peer-address to an address that the other nodes can reach, and open its port for TCP and UDP"
    received = b""
    async with move_on_after_waiting(_DIAL_SECONDS):
        try:
            host, port = split_address(address_untrusted)
            async with await trio.open_tcp_stream(host, port) as stream:
                while len(received) < len(key_fingerprint):
                    piece = await stream.receive_some(len(key_fingerprint) - len(received))
                    if not piece:
                        break
                    received += piece
        except (OSError, ValueError, PeerDownError, trio.BrokenResourceError) as error:
            lookup = f" ({error.strerror})" if isinstance(error, trio.socket.gaierror) else ""
            raise JoinError(
                f"the seed cannot reach the new node at {address_untrusted}{lookup}: {advice}"
            ) from error
    if received != key_fingerprint:
        raise JoinError(f"the seed does not find the new node at {address_untrusted}: {advice}")
