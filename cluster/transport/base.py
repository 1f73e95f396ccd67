"""Defines the transport's interface: streams to peers whose identity has been checked.

A call is one stream. Streams are reliable and ordered in themselves, and a call that is stuck holds up no other.
"""

import enum
from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

import trio
from trio.abc import HalfCloseableStream

from cluster.base.ids import NodeId


class Traffic(enum.Enum):
    """The kind of traffic on a stream. Each kind has its own connection, so that shards do not delay small calls."""

    CALLS = "calls"
    SHARDS = "shards"


class Medium(enum.Enum):
    """What a connection runs over."""

    QUIC = "quic"
    TCP = "tcp"  # with TLS 1.3


class TransportError(Exception):
    """The network failed a call. The peer may have carried it out, unless the error says more."""


class PeerDownError(TransportError):
    """The peer cannot be reached, and the call has not reached it."""


class PeerRefusedError(PeerDownError):
    """The peer answered, but it refuses this node or is not the node that was dialled. Another medium would not help."""

    def __init__(self, reason: str, wall_ms: int | None = None) -> None:
        super().__init__(reason)
        self.wall_ms = wall_ms  # by the peer's clock, if it has proved who it is


class StreamBrokenError(TransportError):
    """The stream or its connection broke. The peer may have carried the call out."""


class CallCancelledError(TransportError):
    """The peer cancelled the call."""


Blob = bytes | bytearray | memoryview
Take = Callable[[Blob], bool | None]  # True: it needs no more


class CallStream(HalfCloseableStream):
    """A stream to a peer, with two ways past the scheduler for messages that many tasks wait for."""

    def send_now(self, data: bytes) -> bool:
        """Sends at once. False: the send queue is full, and `send_all` would wait."""
        del data
        return False

    async def deliver(self, take: Take) -> None:
        """Gives `take` all further bytes, in the task that reads the network if possible.

        Ends with the stream, or when `take` returns True. Raises what `take` raises, and what `receive_some` does.
        """
        while data := await self.receive_some():
            if take(data):
                return


StreamHandler = Callable[[NodeId, CallStream], Awaitable[None]]


class PeerDirectory(Protocol):
    """Knows which nodes are members and where they are. cluster.membership.addresses implements it."""

    def why_refused(self, node: NodeId) -> str:
        """Returns the reason why the node may not talk to this one; empty: it is a member."""
        ...

    def pinned_key(self, node: NodeId, authority: bytes) -> bytes:
        """Returns the SHA-256 of the key that the node must have under the authority with this one; empty: any key."""
        ...

    def address_of(self, node: NodeId) -> str | None:
        """Returns the address to dial first, as host:port; None: it is unknown."""
        ...

    def alternatives(self, node: NodeId) -> Sequence[str]:
        """Returns the addresses to try for a peer that does not answer at its usual one."""
        ...

    def confirm(self, node: NodeId, address: str) -> object:
        """Notes that the peer has proved its identity at this address."""
        ...


class Transport(Protocol):
    """Opens streams to peers, and accepts theirs."""

    async def open_stream(self, peer: NodeId, traffic: Traffic = Traffic.CALLS) -> CallStream:
        """Opens a stream. The peer hears of it with the first bytes.

        Raises PeerDownError. The stream's methods raise trio.BrokenResourceError when it is cut.
        """
        ...

    async def serve(self, handler: StreamHandler) -> None:
        """Runs `handler` for every stream that a peer opens, each in its own task, until cancelled."""
        ...

    def disconnect_silent(self, peer: NodeId, since: float) -> None:
        """Closes the connections to a peer on which nothing has arrived since this Trio time.

        The failure detector calls this for a peer that is down, so that its streams break and the next one dials again.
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
