"""Stands in for the transport of a node until that is open, and for ever in a node without peers."""

import trio

from cluster.base.ids import NodeId
from cluster.transport.base import CallStream, PeerDownError, StreamHandler, Traffic, Transport


class LateTransport:
    """See Transport. Until `plug` is called, every peer counts as down."""

    def __init__(self) -> None:
        self._transport: Transport | None = None
        self._plugged = trio.Event()

    def plug(self, transport: Transport) -> None:
        """Connects the transport that reaches the peers."""
        self._transport = transport
        self._plugged.set()

    async def open_stream(self, peer: NodeId, traffic: Traffic = Traffic.CALLS) -> CallStream:
        """See Transport."""
        if self._transport is None:
            raise PeerDownError(f"there is no transport to node {peer}")
        return await self._transport.open_stream(peer, traffic)

    async def serve(self, handler: StreamHandler) -> None:
        """See Transport."""
        await self._plugged.wait()
        assert self._transport is not None
        await self._transport.serve(handler)
