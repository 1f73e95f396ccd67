"""The transport's interface: streams to authenticated peers.

Each RPC uses one stream. A stream is reliable and ordered, and a stalled stream does not block the others.
"""

import enum
from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

import trio
from trio.abc import HalfCloseableStream

from cluster.base.ids import NodeId


class Traffic(enum.Enum):
    """The traffic class of a stream. Each class has its own connection, so that shards do not delay small RPCs."""

    CALLS = "calls"
    SHARDS = "shards"


class Medium(enum.Enum):
    """The network protocol of a connection."""

    QUIC = "quic"
    TCP = "tcp"  # with TLS 1.3


# TCP needs far less CPU for bulk data (ADR 17).
PREFERRED_MEDIUM = {Traffic.CALLS: Medium.QUIC, Traffic.SHARDS: Medium.TCP}


class TransportError(Exception):
    """An RPC failed in the network. Unless the subclass says otherwise, the peer may have executed it."""


class PeerDownError(TransportError):
    """The peer is unreachable and has not received the RPC."""


class PeerRefusedError(PeerDownError):
    """The peer refuses this node, or is not the node that was dialled. Trying another protocol would not help."""

    def __init__(self, reason: str, wall_ms: int | None = None) -> None:
        super().__init__(reason)
        self.wall_ms = wall_ms  # the peer's wall clock, if the peer is authenticated


class StreamBrokenError(TransportError):
    """The stream or its connection broke. The peer may have executed the RPC."""


Blob = bytes | bytearray | memoryview
Take = Callable[[Blob], bool | None]  # returns True when it needs no more bytes


class CallStream(HalfCloseableStream):
    """A stream to a peer, with two fast paths that avoid a task switch for latency-critical messages."""

    # New streams use another connection now. A long-lived stream should be replaced when that is convenient.
    is_superseded = False

    def send_now(self, data: bytes, *, close: bool = False) -> bool:
        """Sends all of `data` at once, and with `close` closes the stream. Returns False if `send_all` must be used."""
        del data, close
        return False

    async def deliver(self, take: Take) -> None:
        """Passes all further bytes to the callback `take`, from the task that reads the socket if possible.

        Returns when the stream ends or `take` returns True. Propagates the exceptions of `take` and of `receive_some`.
        """
        while data := await self.receive_some():
            if take(data):
                return


StreamHandler = Callable[[NodeId, CallStream], Awaitable[None]]


class PeerDirectory(Protocol):
    """The cluster's members and their addresses. Implemented by cluster.membership.addresses."""

    def why_refused(self, node: NodeId) -> str:
        """Returns the reason why the node may not connect, or an empty string if it is a member."""
        ...

    def pinned_key(self, node: NodeId, authority: bytes) -> bytes:
        """Returns the SHA-256 of the public key that the node must present, or empty bytes if any key is accepted.

        `authority` is the fingerprint of the certificate authority in use.
        """
        ...

    def address_of(self, node: NodeId) -> str | None:
        """Returns the address to dial first, as host:port, or None if it is unknown."""
        ...

    def alternatives(self, node: NodeId) -> Sequence[str]:
        """Returns the addresses to try for a peer that does not answer at its usual one."""
        ...

    def confirm(self, node: NodeId, address: str) -> object:
        """Records that the peer has authenticated at this address."""
        ...


class Transport(Protocol):
    """Opens streams to peers, and accepts theirs."""

    async def open_stream(self, peer: NodeId, traffic: Traffic = Traffic.CALLS) -> CallStream:
        """Opens a stream. The peer learns of it when the first bytes are sent.

        Raises PeerDownError. If the stream breaks later, its methods raise trio.BrokenResourceError.
        """
        ...

    async def serve(self, handler: StreamHandler) -> None:
        """Runs `handler` for every stream that a peer opens, each in its own task, until cancelled."""
        ...

    def disconnect_silent(self, peer: NodeId, since: float) -> None:
        """Closes the connections to a peer that have received nothing since the Trio time `since`.

        The failure detector calls this for a peer that is down, so that its open streams fail and the next stream
        reconnects.
        """
        ...


class NoTransport:
    """The Transport of a node without a peer port."""

    async def open_stream(self, peer: NodeId, traffic: Traffic = Traffic.CALLS) -> CallStream:
        """See Transport."""
        await trio.lowlevel.checkpoint()
        raise PeerDownError(f"this node has no peer port to send {traffic.value} to node {peer}")

    async def serve(self, handler: StreamHandler) -> None:
        """See Transport."""
        del handler
        await trio.sleep_forever()

    def disconnect_silent(self, peer: NodeId, since: float) -> None:
        """See Transport."""
