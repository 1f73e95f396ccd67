"""Connects a gateway to the storage process of its node over four Unix socket pairs.

Two pairs carry RPCs and shards, as the connections between nodes do. One carries control messages, and one the
connections that the gateway serves for its node. The sockets are anonymous and inherited, so no other process can
connect and no greeting is needed. They are never reopened: if one breaks, the gateway exits and is replaced.
"""

import math
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any

import msgspec
import trio

from cluster.base.ids import NodeId
from cluster.base.supervision import Background, Emit
from cluster.rpc.calls import Call
from cluster.transport.base import (
    CallStream,
    PeerDownError,
    StreamHandler,
    Traffic,
    Transport,
    TransportError,
)
from cluster.transport.dedicated.handover import SocketHandover
from cluster.transport.mux.link import MuxLink
from cluster.transport.mux.pipe import SocketPipe

SOCKETS_PER_GATEWAY = 4
# A slow upload holds one stream per drive. The limit on client connections already bounds their number.
_MAX_STREAMS = 1 << 20

_Serve = Callable[[CallStream], Awaitable[None]]


class GatewayChannel:
    """One end of the channel. `run` must be running."""

    def __init__(self, sockets: Sequence[socket.socket], *, is_gateway: bool) -> None:
        """`sockets` holds this end of each of the SOCKETS_PER_GATEWAY pairs. The channel takes ownership of them."""
        self._background: Background  # set by `run`
        self._serve_control: _Serve
        self._serve_drives: _Serve = trio.aclose_forcefully
        self._links = [
            MuxLink(
                SocketPipe(trio.SocketStream(trio.socket.from_stdlib_socket(sock))),
                partial(self._accept_stream, is_control=index == 0),
                dialled=is_gateway,
                max_streams=_MAX_STREAMS,
            )
            for index, sock in enumerate(sockets[:-1])
        ]
        self._control, calls, shards = self._links
        # A control stream is used again, because opening and closing one costs more than the RPC of a lease.
        self._idle: list[Call] = []  # at most one
        self.handover = SocketHandover(sockets[-1])
        self._for_traffic = {Traffic.CALLS: calls, Traffic.SHARDS: shards}

    async def run[T](
        self,
        requests: msgspec.msgpack.Decoder[T],
        answer: Callable[[T], Awaitable[object]],
        emit: Emit,
        serve_drives: _Serve = trio.aclose_forcefully,
    ) -> None:
        """Serves the other process until it exits or closes the channel.

        Args:
            requests: Decodes its control requests.
            answer: Returns the reply to a control request.
            emit: Receives the errors of `answer` and `serve_drives`, which fail only their own RPC.
            serve_drives: Serves an RPC to the drives. A gateway has none.
        """

        async def run_link(link: MuxLink) -> None:
            await link.run()
            nursery.cancel_scope.cancel()

        async def serve_control(stream: CallStream) -> None:
            call = Call(stream)
            try:
                with suppress(TransportError):  # the caller has closed the stream
                    while True:
                        reply = await answer(requests.decode(await call.receive_message()))
                        await call.send(msgspec.msgpack.encode(reply))
            finally:
                await call.abandon()  # noqa: ASYNC102 - shields itself

        with closing(self.handover):
            async with trio.open_nursery() as nursery:
                self._background = Background(nursery, emit)
                self._serve_control = serve_control
                self._serve_drives = serve_drives
                for link in self._links:
                    nursery.start_soon(run_link, link)

    def heard_at(self) -> float:
        """Returns the Trio time at which the other process last sent bytes."""
        return max(link.heard_at for link in self._links)

    def _accept_stream(self, stream: CallStream, *, is_control: bool) -> None:
        self._background.start_soon(self._serve, stream, is_control)

    async def _serve(self, stream: CallStream, is_control: bool) -> None:
        serve = self._serve_control if is_control else self._serve_drives
        await serve(stream)

    async def ask[T](self, request: Any, replies: msgspec.msgpack.Decoder[T]) -> T:
        """Sends a control request, and waits for its reply without a deadline. Raises TransportError.

        After a success, the stream is kept for the next request, unless another one is kept already.
        """
        call = self._idle.pop() if self._idle else Call(await self._control.open_stream())
        try:
            await call.send(msgspec.msgpack.encode(request))
            reply = replies.decode(await call.receive_message())
            if not self._idle:
                self._idle = [call]
            return reply
        finally:
            if call not in self._idle:
                await call.abandon()  # noqa: ASYNC102 - shields itself

    async def open_stream(self, traffic: Traffic) -> CallStream:
        """Opens a stream to the drives of the storage process. Raises PeerDownError."""
        return await self._for_traffic[traffic].open_stream()


class GatewayTransport:
    """A gateway's Transport, which reaches its own node over the channel and the others over the network."""

    def __init__(self, me: NodeId, channel: GatewayChannel) -> None:
        self._me = me
        self._channel = channel
        self.network: Transport | None = None  # None if the node has no peer port

    async def open_stream(
        self, peer: NodeId, traffic: Traffic = Traffic.CALLS, size: int = 0
    ) -> CallStream:
        """Opens a stream to a storage process, over the channel if it is this node's. Raises PeerDownError."""
        if peer == self._me:
            return await self._channel.open_stream(traffic)
        if self.network is None:
            raise PeerDownError("this node has no peer port")
        return await self.network.open_stream(peer, traffic, size)

    def probe(self, peer: NodeId) -> float:
        """Returns the Trio time of the last sign of a node's life, or minus infinity if there was none."""
        if peer == self._me:
            return self._channel.heard_at()
        return -math.inf if self.network is None else self.network.probe(peer)

    def disconnect_silent(self, peer: NodeId, since: float) -> None:
        """Closes the silent connections to a peer, as in Transport. The channel is kept, as it cannot be reopened."""
        if self.network is not None:
            self.network.disconnect_silent(peer, since)

    async def serve(self, handler: StreamHandler) -> None:
        """Waits until cancelled, because the RPCs of peers reach a gateway only by PeerTransport.serve_handed_over."""
        del handler
        await trio.sleep_forever()
