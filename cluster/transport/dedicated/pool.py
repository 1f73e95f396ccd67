"""Keeps the dedicated connections of a process, and limits their number.

They are an addition to the multiplexed connection for shards, which carries every RPC that can get none. They end
with that connection, so its keepalive, the failure detector and the removal of a node apply to them, too.
"""

import math
from collections.abc import Callable
from typing import Final

import attrs
import trio

from cluster.base.ids import NodeId
from cluster.transport.dedicated.stream import DedicatedStream

MAX_PER_PEER: Final = 32  # that a process dials
MAX_DIALLED: Final = 128
MAX_ACCEPTED: Final = 256
MAX_DIALS: Final = 4  # concurrent ones to a peer, which limits the handshakes from one address
IDLE_SECONDS: Final = 30.0
# If no dial to a peer succeeds for so long, as behind a firewall that drops them, nobody waits for one any more.
DIAL_PATIENCE_SECONDS: Final = 5.0
_RETRY_SECONDS: Final = 5.0  # after a dial has failed


@attrs.define
class _Peer:
    """The dedicated connections that this process has dialled to one node."""

    streams: set[DedicatedStream] = attrs.field(factory=set)
    idle: list[DedicatedStream] = attrs.field(factory=list)  # most recently used last
    dials: int = 0  # the number that are under way
    dial_ended: trio.Event = attrs.field(factory=trio.Event)
    awaited_until: float = 0.0  # the Trio time after which nobody waits for these dials
    retry_at: float = 0.0  # no dial begins before this time, because one has failed


class DedicatedPool:
    """The dedicated connections that this process has dialled, and those that it has accepted."""

    def __init__(self, *, is_gateway: bool) -> None:
        """In a gateway, `sweep` closes accepted connections only when they are idle.

        They depend on multiplexed connections of the storage process, which the gateway does not see.
        """
        self._is_gateway = is_gateway
        self._peers: dict[NodeId, _Peer] = {}
        self.accepted: dict[DedicatedStream, tuple[NodeId, int]] = {}  # with node and Hello.gateway

    @property
    def is_empty(self) -> bool:
        """Whether there are no connections."""
        return not self.accepted and not any(peer.streams for peer in self._peers.values())

    def take(self, node: NodeId) -> DedicatedStream | None:
        """Starts an RPC on an idle connection, or returns None if there is none.

        It takes the most recently used one, which has the largest congestion window.
        """
        peer = self._peers.get(node)
        while peer is not None and peer.idle:
            stream = peer.idle.pop()
            if stream.is_quiet():
                stream.begin()
                return stream
            stream.disconnect("the peer has closed the connection")
            peer.streams.remove(stream)
        return None

    def put(self, node: NodeId, stream: DedicatedStream) -> None:
        """Adds a connection that is new or whose RPC has ended, or forgets it if it is closed."""
        peer = self._peers[node]
        if stream.broken:
            peer.streams.discard(stream)
        else:
            peer.streams.add(stream)
            peer.idle.append(stream)

    def begin_dial(self, node: NodeId) -> bool:
        """Returns whether the limits allow another connection to the peer. If so, `end_dial` must follow."""
        peer = self._peers.setdefault(node, _Peer())
        total = sum(len(other.streams) + other.dials for other in self._peers.values())
        is_full = total >= MAX_DIALLED or len(peer.streams) + peer.dials >= MAX_PER_PEER
        if is_full or peer.dials >= MAX_DIALS or trio.current_time() < peer.retry_at:
            return False
        if not peer.dials:
            peer.awaited_until = trio.current_time() + DIAL_PATIENCE_SECONDS
        peer.dials += 1
        return True

    def end_dial(self, node: NodeId, stream: DedicatedStream | None) -> None:
        """Records the result of a dial, which is None if it has failed."""
        peer = self._peers[node]
        peer.dials -= 1
        peer.dial_ended.set()
        peer.dial_ended = trio.Event()
        if stream is None:
            peer.retry_at = trio.current_time() + _RETRY_SECONDS
        else:
            peer.awaited_until = trio.current_time() + DIAL_PATIENCE_SECONDS
            self.put(node, stream)

    async def wait_for_dial(self, node: NodeId) -> bool:
        """Waits for the end of a dial to the peer. Returns False if none is under way, or they take too long."""
        peer = self._peers[node]
        ended = peer.dial_ended
        if peer.dials:
            with trio.move_on_at(peer.awaited_until):
                await ended.wait()
        return ended.is_set()

    def poll_progress(self, node: NodeId, now: float) -> float:
        """Returns the latest time at which the node has shown life on a dedicated connection, or minus infinity."""
        streams = [stream for stream, (peer, _) in self.accepted.items() if peer == node]
        if node in self._peers:
            streams += self._peers[node].streams
        return max((stream.poll_progress(now) for stream in streams), default=-math.inf)

    def sweep(self, why_unlinked: Callable[[NodeId, int], str]) -> None:
        """Closes the connections that have been idle for long, and those whose multiplexed connection has ended.

        `why_unlinked` takes a node and a Hello.gateway. It returns the reason in the latter case, and "" otherwise.
        """
        now = trio.current_time()
        for node, peer in self._peers.items():
            for stream in peer.streams:
                _expire(stream, why_unlinked(node, 0), now - IDLE_SECONDS)
            peer.streams = {stream for stream in peer.streams if not stream.broken}
            peer.idle = [stream for stream in peer.idle if not stream.broken]
        for stream, process in self.accepted.items():
            reason = "" if self._is_gateway else why_unlinked(*process)
            # Normally the dialling side closes first, so that it never starts an RPC on a closing connection.
            _expire(stream, reason, now - 3 * IDLE_SECONDS)


def _expire(stream: DedicatedStream, reason: str, used_since: float) -> None:
    """Closes a connection if there is a `reason`, or if it has been idle since before the time `used_since`."""
    if reason:
        stream.disconnect(reason)
    elif not stream.is_in_use and stream.idle_since < used_since:
        stream.disconnect("the connection is idle")
