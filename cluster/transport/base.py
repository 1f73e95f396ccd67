"""The transport's interface: streams to authenticated peers.

Each RPC uses one stream. A stream is reliable and ordered, and a stalled stream does not block the others.
"""

import enum
import math
from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

import trio
from trio.abc import Stream

from cluster.base.ids import NodeId


class Traffic(enum.Enum):
    """The traffic class of a stream. Each class has its own connection, so that shards do not delay small RPCs."""

    CALLS = "calls"
    SHARDS = "shards"

    __hash__ = object.__hash__  # Enum's own is Python code, and every register operation needs it


class Medium(enum.Enum):
    """The network protocol of a connection."""

    QUIC = "quic"
    TCP = "tcp"  # with TLS 1.3


# TCP needs far less CPU for bulk data (ADR 76).
PREFERRED_MEDIUM = {Traffic.CALLS: Medium.QUIC, Traffic.SHARDS: Medium.TCP}


class TransportError(Exception):
    """An RPC failed in the network. Unless the subclass says otherwise, the peer may have executed it."""


class PeerDownError(TransportError):
    """The peer is unreachable and has not received the RPC."""


class NoAnswerError(PeerDownError):
    """A connection attempt has timed out at either end. The peer or the link may merely be busy."""


class PeerRefusedError(PeerDownError):
    """The peer refuses this node, or is not the node that was dialled. Trying another protocol would not help.

    The message may quote the peer only if it has been authenticated, because callers act on what it says.
    """

    def __init__(self, reason: str, wall_ms: int | None = None, *, quoted: str = "") -> None:
        super().__init__(reason)
        self.quoted = quoted  # the peer's own words, if it has refused the greeting
        self.wall_ms = wall_ms  # the peer's wall clock, if the peer is authenticated


class WrongCertificateError(PeerRefusedError):
    """The certificate of the server is of another authority, or has another key than the layout pins."""


class StreamBrokenError(TransportError):
    """The stream or its connection broke. The peer may have executed the RPC."""


Blob = bytes | bytearray | memoryview
Take = Callable[[Blob], bool | None]  # returns True when it needs no more bytes
OnBytes = Callable[[int], None]  # gets the size of each piece that arrives from the network


# Pieces are joined into writes of up to this size, because the copy costs less than a system call for each block.
_WRITE_BYTES = 384 << 10
_CLOSE_SECONDS = 1.0


class CallStream(Stream):
    """A stream to a peer, with fast paths that avoid task switches and copies. They are not always checkpoints."""

    async def send_pieces(self, pieces: Sequence[Blob], *, close: bool = False) -> None:
        """Sends the pieces in order, and with `close` closes the stream. Raises the errors of `send_all`."""
        first_unsent = 0
        size = 0  # of the pieces from `first_unsent` on that the next write includes
        for number, piece in enumerate(pieces):
            if size and size + len(piece) > _WRITE_BYTES:
                data = b"".join(pieces[first_unsent:number])
                first_unsent = number
                size = 0
                if not self.send_now(data):
                    await self.send_all(data)
            size += len(piece)
        data = b"".join(pieces[first_unsent:])
        if not self.send_now(data, close=close):
            await self.send_all(data)
            if close:
                with trio.move_on_after(_CLOSE_SECONDS, shield=True):
                    await self.aclose()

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

    async def fill(self, buffers: list[memoryview], on_bytes: OnBytes) -> Blob:
        """Fills the buffers as `fill_buffers` does, until the stream ends. Returns the bytes received beyond them."""
        rest = memoryview(b"")

        def take(data_untrusted: Blob) -> bool:
            nonlocal rest
            on_bytes(len(data_untrusted))
            rest = fill_buffers(buffers, memoryview(data_untrusted))
            return not buffers

        await self.deliver(take)
        return rest

    def keep_connection(self) -> None:
        """Declares that the peer's last message has been received, so that another stream may use the connection."""

    def close_now(self) -> bool:
        """Closes the stream at once. Returns False if `aclose` must be used."""
        return False


def fill_buffers(buffers: list[memoryview], data: memoryview) -> memoryview:
    """Copies `data` into a stack of buffers, and returns the part of `data` that did not fit.

    The last buffer of the list is filled first. A full buffer is removed from the list, and one that is partly filled
    is replaced by a view of its remainder.
    """
    while buffers and len(buffers[-1]) <= len(data):
        buffer = buffers.pop()
        buffer[:] = data[: len(buffer)]
        data = data[len(buffer) :]
    if buffers:
        buffers[-1][: len(data)] = data
        buffers[-1] = buffers[-1][len(data) :]
        return memoryview(b"")
    return data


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

    async def open_stream(
        self, peer: NodeId, traffic: Traffic = Traffic.CALLS, size: int = 0
    ) -> CallStream:
        """Opens a stream. The peer learns of it when the first bytes are sent.

        `size` is the expected number of bytes of shards, for which the stream may get a connection to itself.

        Raises PeerDownError. If the stream breaks later, its methods raise trio.BrokenResourceError.
        """
        ...

    async def serve(self, handler: StreamHandler) -> None:
        """Runs `handler` for every stream that a peer opens, each in its own task, until cancelled."""
        ...

    def probe(self, peer: NodeId) -> float:
        """Returns the latest Trio time at which the peer is known to have sent or taken bytes, or minus infinity.

        The failure detector calls this repeatedly while a ping is late. Only bytes after the first call need to count.
        """
        ...

    def disconnect_silent(self, peer: NodeId, since: float) -> None:
        """Closes the connections to a peer that have received nothing since the Trio time `since`.

        The failure detector calls this for a peer that is down, so that its open streams fail and the next stream
        reconnects.
        """
        ...


class NoTransport:
    """The Transport of a node without a peer port."""

    async def open_stream(
        self, peer: NodeId, traffic: Traffic = Traffic.CALLS, size: int = 0
    ) -> CallStream:
        """See Transport."""
        del size
        await trio.lowlevel.checkpoint()
        raise PeerDownError(f"this node has no peer port to send {traffic.value} to node {peer}")

    async def serve(self, handler: StreamHandler) -> None:
        """See Transport."""
        del handler
        await trio.sleep_forever()

    def probe(self, peer: NodeId) -> float:
        """See Transport."""
        del peer
        return -math.inf

    def disconnect_silent(self, peer: NodeId, since: float) -> None:
        """See Transport."""
