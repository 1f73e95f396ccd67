"""Simulates a network in virtual time.

It models delay, loss, reordering, bandwidth, resets, duplicates, and symmetric and asymmetric
partitions. As in QUIC, each stream is reliable and ordered, and streams are independent. Packet
loss therefore appears as delay and as reordering between streams. A link that stays blocked breaks
the connection and all its streams at both ends. A duplicate is a whole RPC that arrives twice, as
0-RTT data can. All randomness comes from one Random.
"""

import math
import operator
from collections import deque
from collections.abc import Callable
from functools import partial
from random import Random

import attrs
import trio

from cluster.base.ids import NodeId
from cluster.transport.base import (
    CallStream,
    NoAnswerError,
    PeerDownError,
    StreamHandler,
    Take,
    Traffic,
)
from cluster.transport.mux.stream import Waiter
from tests.support.sim.clock import call_at
from tests.support.sim.ports import Port

WINDOW = 256 * 1024
SEGMENT = WINDOW // 4
# Real transports mostly send and close without a checkpoint, and sometimes cannot. The code must be right either way.
SLOW_PATH_SHARE = 0.1


@attrs.define(kw_only=True)
class LinkSettings:
    """The properties of a link, in seconds, bytes per second, and probability per segment or
    RPC.
    """

    delay: float = 0.001
    jitter: float = 0.001
    loss: float = 0.0
    reset: float = 0.0
    duplicate: float = 0.0
    bandwidth: float = 100e6
    retransmit_seconds: float = 0.05
    idle_seconds: float = 5.0  # a connection breaks after being blocked for this long
    dial_seconds: float = 1.0
    window: int = WINDOW  # bytes that a sender may be ahead of its reader


@attrs.define(eq=False, slots=False)
class Link:
    """One direction of the path between two nodes."""

    settings: LinkSettings
    rng: Random
    nursery: trio.Nursery
    blocked: bool = False
    free_at: float = 0.0
    held: list[tuple[Pipe, bytes | None]] = attrs.field(factory=list)
    sent: int = 0
    read_at: float = -math.inf  # when the receiving process last read bytes
    ports: tuple[Port, ...] = ()  # of the two machines, if their rates are limited

    def send(self, pipe: Pipe, data: bytes | None) -> None:
        """Sends a segment, or the end of the stream if `data` is None."""
        if self.blocked:
            self.held.append((pipe, data))
        elif data and self.ports:
            size = min(port.packet_bytes for port in self.ports)
            for at in range(0, len(data), size):
                self._pass(self.ports, pipe, data[at : at + size])
        else:
            self._pass(self.ports, pipe, data)

    def _pass(self, ports: tuple[Port, ...], pipe: Pipe, data: bytes | None) -> None:
        size = len(data or b"")
        if ports:
            ports[0].send(pipe, size, partial(self._pass, ports[1:], pipe, data))
        else:
            pipe.arrive_at(self._arrival(size), data)

    def _arrival(self, size: int) -> float:
        settings = self.settings
        self.sent += size
        self.free_at = max(self.free_at, trio.current_time()) + size / settings.bandwidth
        late = settings.delay + settings.jitter * self.rng.random()
        while settings.loss and self.rng.random() < settings.loss:
            late += settings.retransmit_seconds
        return self.free_at + late

    def unblock(self) -> None:
        self.blocked = False
        held, self.held = self.held, []
        for pipe, data in held:
            self.send(pipe, data)


class Pipe:
    """One direction of one stream: segments with the time of their arrival."""

    def __init__(self, link: Link) -> None:
        self.link = link
        self.segments: deque[tuple[float, bytes | None]] = deque()
        self.size = 0  # bytes that were sent but not yet read
        self.broken = False  # after a reset, neither side can use it
        self.deaf = False  # the reader has closed
        self.sender, self.receiver = Waiter(), Waiter()
        self.on_arrival = self.receiver.wake
        self._last = 0.0
        self.mirror: Pipe | None = None

    def wake(self) -> None:
        self.sender.wake()
        self.receiver.wake()

    def put(self, data: bytes | None) -> None:
        self.size += len(data or b"")
        self.link.send(self, data)
        if self.mirror is not None:
            self.mirror.put(data)

    def arrive_at(self, time: float, data: bytes | None) -> None:
        self._last = max(self._last, time)
        self.segments.append((self._last, data))
        call_at(self._last, self._arrive, self.link.nursery)

    def _arrive(self) -> None:
        self.on_arrival()

    def break_off(self) -> None:
        self.broken = True
        self.wake()
        if self.mirror is not None:
            self.mirror.break_off()


class SimStream(CallStream, trio.abc.HalfCloseableStream):
    """One end of a stream."""

    def __init__(self, out: Pipe, into: Pipe, network: SimNetwork) -> None:
        self._out, self._into, self._network = out, into, network
        self._closed = self._ended = False
        self._sending = self._receiving = False

    async def send_all(self, data) -> None:
        self._claim_sender()
        try:
            await trio.lowlevel.checkpoint()
            self._check_sender()
            view, at = memoryview(bytes(data)), 0
            while at < len(view):
                await self._wait_for_window()
                piece = view[at : at + SEGMENT]
                self._put(bytes(piece))
                at += len(piece)
        finally:
            self._sending = False

    def send_now(self, data: bytes, *, close: bool = False) -> bool:
        has_space = self._out.size < self._out.link.settings.window
        if self._sending or not has_space or not 0 < len(data) <= SEGMENT or self._is_slow():
            return False
        self._put(data)
        if close:
            self._close()
        return True

    def _is_slow(self) -> bool:
        return self._network.rng.random() < SLOW_PATH_SHARE

    def _put(self, segment: bytes) -> None:
        self._network.maybe_reset(self._out.link, self)
        self._check_sender()
        self._out.put(segment)

    async def wait_send_all_might_not_block(self) -> None:
        self._claim_sender()
        try:
            await trio.lowlevel.checkpoint()
            self._check_sender()
            await self._wait_for_window()
        finally:
            self._sending = False

    def _claim_sender(self) -> None:
        if self._sending:
            raise trio.BusyResourceError("another task sends")
        self._sending = True

    async def _wait_for_window(self) -> None:
        while self._out.size >= self._out.link.settings.window and not self._closed:
            self._check_sender()
            await self._out.sender.sleep()
        self._check_sender()

    def _check_sender(self) -> None:
        if self._closed or self._ended:
            raise trio.ClosedResourceError("closed")
        if self._out.broken or self._out.deaf:
            raise trio.BrokenResourceError("the stream was reset")

    async def send_eof(self) -> None:
        self._claim_sender()
        try:
            await trio.lowlevel.checkpoint()
            if self._ended and not self._closed:
                return
            self._check_sender()
            self._ended = True
            self._out.put(None)
        finally:
            self._sending = False

    async def receive_some(self, max_bytes=None) -> bytes:
        if max_bytes is not None and operator.index(max_bytes) < 1:
            raise ValueError("max_bytes must be positive")
        self._claim_receiver()
        try:
            if self._closed or self._into.broken or self._has_arrived():
                await trio.lowlevel.checkpoint()  # otherwise there is one in the wait
            return await self._receive(max_bytes or WINDOW)
        finally:
            self._receiving = False

    async def _receive(self, max_bytes: int) -> bytes:
        pipe = self._into
        while True:
            if self._closed:
                raise trio.ClosedResourceError("closed")
            if self._has_arrived():
                return self._take(max_bytes)
            if pipe.broken:
                raise trio.BrokenResourceError("the stream was reset")
            await pipe.receiver.sleep()

    async def deliver(self, take: Take) -> None:
        """Calls `take` from outside the waiting task, as the reader of a shared connection does."""
        pipe, is_done, failure = self._into, False, None

        def pass_on() -> None:
            nonlocal is_done, failure
            try:
                while not (is_done or self._closed) and self._has_arrived():
                    data = self._take(WINDOW)
                    is_done = not data or take(data)
            except Exception as error:
                is_done, failure = True, error
            if is_done:
                pipe.receiver.wake()

        if self._is_slow():
            await super().deliver(take)
            return
        self._claim_receiver()
        pipe.on_arrival = pass_on
        try:
            pass_on()
            while not is_done:
                if self._closed:
                    raise trio.ClosedResourceError("closed")
                if pipe.broken:
                    raise trio.BrokenResourceError("the stream was reset")
                await pipe.receiver.sleep()
        finally:
            pipe.on_arrival, self._receiving = pipe.receiver.wake, False
        if failure is not None:
            raise failure

    def _claim_receiver(self) -> None:
        if self._receiving:
            raise trio.BusyResourceError("another task receives")
        self._receiving = True

    def _has_arrived(self) -> bool:
        segments = self._into.segments
        return bool(segments) and segments[0][0] <= trio.current_time()

    def _take(self, max_bytes: int) -> bytes:
        pipe = self._into
        time, data = pipe.segments[0]
        if data is None:
            return b""
        if len(data) > max_bytes:
            pipe.segments[0] = (time, data[max_bytes:])
            data = data[:max_bytes]
        else:
            pipe.segments.popleft()
        pipe.size -= len(data)
        pipe.link.read_at = trio.current_time()
        pipe.sender.wake()
        return data

    async def aclose(self) -> None:
        self._close()
        await trio.lowlevel.checkpoint()

    def close_now(self) -> bool:
        if not self._is_slow():
            self._close()
        return self._closed

    def _close(self) -> None:
        if not self._closed:
            self._closed = True
            if not self._ended and not self._out.broken:
                self._out.put(None)
            self._into.deaf = True
            self._into.wake()
            self._out.wake()

    def reset(self) -> None:
        """Breaks both directions of the stream, at both ends."""
        self._out.break_off()
        self._into.break_off()


class _Connection:
    """A connection between two nodes, whose streams break together."""

    def __init__(self) -> None:
        self.streams: list[SimStream] = []
        self.is_up = False

    def break_off(self) -> None:
        self.is_up = False
        streams, self.streams = self.streams, []
        for stream in streams:
            stream.reset()


class SimNetwork:
    """The links and connections between all nodes. `nursery` must outlive the run."""

    def __init__(
        self,
        rng: Random,
        nursery: trio.Nursery,
        settings: LinkSettings | None = None,
        log: Callable[..., None] = lambda *_: None,
    ) -> None:
        self.rng, self._nursery, self._say = rng, nursery, log
        self.settings = settings if settings is not None else LinkSettings()
        self._links: dict[tuple[NodeId, NodeId], Link] = {}
        self._connections: dict[tuple[NodeId, NodeId], _Connection] = {}
        self._servers: dict[NodeId, tuple[trio.Nursery, StreamHandler]] = {}
        self.uplinks: dict[NodeId, Port] = {}
        self.downlinks: dict[NodeId, Port] = {}
        self.duplicates = self.resets = 0
        self.on_disconnect = {}  # by node; see PeerTransport

    def transport(self, node: NodeId) -> SimTransport:
        return SimTransport(self, node)

    def link(self, source: NodeId, target: NodeId) -> Link:
        """Returns the link from `source` to `target`, which a test may modify."""
        link = self._links.get((source, target))
        if link is None:
            link = self._links[source, target] = self._new_link()
            link.ports = self._ports_between(source, target)
        return link

    def limit(self, node: NodeId, rate: float) -> None:
        """Limits all traffic of a machine to `rate` bytes per second in each direction."""
        for ports in self.uplinks, self.downlinks:
            ports.setdefault(node, Port(rate, self.rng, self._nursery)).rate = rate
        for (source, target), link in self._links.items():
            link.ports = self._ports_between(source, target)

    def _ports_between(self, source: NodeId, target: NodeId) -> tuple[Port, ...]:
        ports = self.uplinks.get(source), self.downlinks.get(target)
        return tuple(port for port in ports if port is not None and source != target)

    def _new_link(self) -> Link:
        return Link(attrs.evolve(self.settings), self.rng, self._nursery)

    # -- faults

    def block(self, source: NodeId, target: NodeId) -> None:
        """Blocks one direction. The connection breaks after the idle timeout."""
        link = self.link(source, target)
        if not link.blocked:
            link.blocked = True
            self._say("block", source, target)
            self._nursery.start_soon(self._die_of_idleness, link, source, target)

    async def _die_of_idleness(self, link: Link, source: NodeId, target: NodeId) -> None:
        with trio.move_on_after(link.settings.idle_seconds):
            while link.blocked:  # noqa: ASYNC110 - a simulator may poll
                await trio.sleep(link.settings.idle_seconds / 8)
            return
        link.held.clear()
        self._connection(source, target).break_off()

    def unblock(self, source: NodeId, target: NodeId) -> None:
        link = self.link(source, target)
        if link.blocked:
            self._say("unblock", source, target)
            link.unblock()

    def partition(self, one: NodeId, other: NodeId) -> None:
        self.block(one, other)
        self.block(other, one)

    def heal(self) -> None:
        """Unblocks all links, and restores their settings."""
        for (source, target), link in sorted(self._links.items()):
            link.settings = attrs.evolve(self.settings)
            self.unblock(source, target)

    def use(self, settings: LinkSettings) -> None:
        """Unblocks all links, and gives them these settings."""
        self.settings = settings
        self.heal()

    def crash(self, node: NodeId) -> None:
        """Removes the node's server, and breaks its connections."""
        self._servers.pop(node, None)
        for pair, connection in sorted(self._connections.items()):
            if node in pair:
                connection.break_off()
        for other, notify in sorted(self.on_disconnect.items()):
            if other != node:
                notify()

    def maybe_reset(self, link: Link, stream: SimStream) -> None:
        if link.settings.reset and self.rng.random() < link.settings.reset:
            self.resets += 1
            stream.reset()

    # -- for transports

    def _connection(self, one: NodeId, other: NodeId) -> _Connection:
        pair = (min(one, other), max(one, other))
        return self._connections.setdefault(pair, _Connection())

    async def open_stream(self, source: NodeId, target: NodeId) -> SimStream:
        there, back = self.link(source, target), self.link(target, source)
        connection = self._connection(source, target)
        await trio.lowlevel.checkpoint()
        if not connection.is_up:
            await self._dial(target, there, back)
            connection.is_up = True
        if target not in self._servers:
            raise PeerDownError("connection refused")
        connection.streams = [s for s in connection.streams if not s._closed]
        out, into = Pipe(there), Pipe(back)
        ours, theirs = SimStream(out, into, self), SimStream(into, out, self)
        connection.streams += [ours, theirs]
        nursery, handler = self._servers[target]
        nursery.start_soon(handler, source, theirs)
        if there.settings.duplicate and self.rng.random() < there.settings.duplicate:
            self.duplicates += 1
            out.mirror, unheard = Pipe(there), Pipe(self._new_link())
            again = SimStream(unheard, out.mirror, self)
            connection.streams.append(again)
            nursery.start_soon(handler, source, again)
        return ours

    async def _dial(self, target: NodeId, there: Link, back: Link) -> None:
        settings = there.settings
        await trio.sleep(settings.delay + back.settings.delay)
        if target not in self._servers:
            raise PeerDownError("connection refused")
        with trio.move_on_after(settings.dial_seconds):
            while there.blocked or back.blocked:  # noqa: ASYNC110 - a simulator may poll
                await trio.sleep(settings.dial_seconds / 8)
            return
        raise NoAnswerError("no answer to the handshake")

    async def serve(self, node: NodeId, handler: StreamHandler) -> None:
        async with trio.open_nursery() as nursery:
            self._servers[node] = (nursery, handler)
            try:
                await trio.sleep_forever()
            finally:
                if self._servers.get(node, (None,))[0] is nursery:
                    del self._servers[node]


@attrs.frozen
class SimTransport:
    """See cluster.transport.base.Transport."""

    network: SimNetwork
    node: NodeId

    async def open_stream(
        self, peer: NodeId, traffic: Traffic = Traffic.CALLS, size: int = 0
    ) -> CallStream:
        del traffic  # all kinds of traffic share one connection here
        return await self.network.open_stream(self.node, peer)

    def probe(self, peer: NodeId) -> float:
        """Returns when bytes last moved. As on a real connection, they count only if both directions work."""
        there, back = self.network.link(self.node, peer), self.network.link(peer, self.node)
        return -math.inf if there.blocked or back.blocked else max(there.read_at, back.read_at)

    def disconnect_silent(self, peer, since):
        """Does nothing. The network times out idle connections, and may deliver until then."""

    async def serve(self, handler: StreamHandler) -> None:
        await self.network.serve(self.node, handler)
