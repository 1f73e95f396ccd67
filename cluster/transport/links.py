"""The pool of peer connections. It selects one for each new stream, and closes dead and redundant ones.

Whether a peer is up is decided by cluster.membership.detector, not here. The keepalive exists for the connections that
the detector's pings do not use, such as those for shards, which a firewall or a crash may end silently.
"""

import math
from collections.abc import Callable, Iterator
from typing import Final

import attrs
import msgspec

from cluster.base.ids import NodeId
from cluster.layout.members import NOT_A_MEMBER
from cluster.transport.base import PREFERRED_MEDIUM, Medium, Traffic
from cluster.transport.claims import Claimant
from cluster.transport.mux.link import MuxLink

SWEEP_SECONDS: Final = 1.0
PEER_TIMEOUT_SECONDS: Final = 2.0  # the default of the setting node.peer_timeout_seconds
_KEEPALIVE_TIMEOUTS = 0.75  # of silence before a connection is pinged
_IDLE_TIMEOUTS = 2.5  # of silence before it is closed
_REDUNDANT_SWEEPS = 2  # grace period for a duplicate connection, which the peer may still use
Key = tuple[NodeId, Traffic]
_ProcessKey = tuple[NodeId, Traffic, int]  # the last element is Hello.gateway


class LinkStatus(msgspec.Struct, frozen=True):
    """The state of one connection, for status output."""

    peer: NodeId
    traffic: Traffic
    medium: Medium
    address: str
    streams: int


@attrs.define(eq=False)
class LinkEntry:
    """A connection with its peer and traffic class."""

    link: MuxLink
    peer: NodeId
    traffic: Traffic
    medium: Medium
    address: str
    dialler: NodeId
    gateway: int = 0  # of the remote process; see Hello
    holder: Claimant | None = None  # the process that has dialled it, if it was challenged
    unused_sweeps: int = 0  # consecutive sweeps that found it redundant

    @property
    def key(self) -> _ProcessKey:
        """The remote process and the traffic class. Connections with the same key are interchangeable."""
        return self.peer, self.traffic, self.gateway

    @property
    def is_fallback(self) -> bool:
        """Whether the other protocol is preferred for its traffic."""
        return self.medium is not PREFERRED_MEDIUM[self.traffic]

    @property
    def status(self) -> LinkStatus:
        """The state of the connection, for status output."""
        return LinkStatus(
            self.peer, self.traffic, self.medium, self.address, self.link.open_streams
        )


class Links:
    """The established connections.

    Two nodes may have several connections for the same traffic. Both then use the one with the preferred protocol, or
    else the one that the node with the lower id dialled, and close the others after their last stream. A connection
    from a gateway carries only that gateway's RPCs.
    """

    def __init__(
        self,
        me: NodeId,
        is_member: Callable[[NodeId], bool],
        timeout_seconds: float = PEER_TIMEOUT_SECONDS,
    ) -> None:
        self._me, self._is_member = me, is_member
        self._keepalive_seconds = _KEEPALIVE_TIMEOUTS * timeout_seconds
        self._idle_seconds = _IDLE_TIMEOUTS * timeout_seconds
        self._swept_at = self._awake_since = -math.inf
        self._entries: dict[_ProcessKey, list[LinkEntry]] = {}

    def __iter__(self) -> Iterator[LinkEntry]:
        """Iterates over all connections, including those that are closing."""
        return iter([entry for entries in self._entries.values() for entry in entries])

    def add(self, entry: LinkEntry) -> None:
        """Adds a connection. Of two dialled by the same node, the newer is used, since the node may have restarted."""
        if entry.holder is not None:
            self._displace(entry.peer, entry.holder)
        entries = self._entries.setdefault(entry.key, [])
        entries.insert(0, entry)
        entries.sort(key=lambda one: (one.is_fallback, one.dialler))

    def _displace(self, peer: NodeId, holder: Claimant) -> None:
        """Closes the connections of any other process that has been accepted as this peer (I30)."""
        for entry in self:
            if entry.peer == peer and entry.holder is not None and holder.displaces(entry.holder):
                entry.link.close(f"another process is node {peer} now")

    def remove(self, entry: LinkEntry) -> None:
        """Removes a connection that has ended."""
        entries = self._entries[entry.key]
        entries.remove(entry)
        if not entries:
            del self._entries[entry.key]

    def find(self, key: Key) -> MuxLink | None:
        """Returns the connection for a new stream to a storage process, or None if one must be dialled."""
        entry = self.find_entry(*key)
        return None if entry is None else entry.link

    def find_entry(self, peer: NodeId, traffic: Traffic, gateway: int = 0) -> LinkEntry | None:
        """Returns the connection that is in use with a remote process, if there is one."""
        for entry in self._entries.get((peer, traffic, gateway), ()):
            if entry.link.is_up:
                return entry
        return None

    def find_fallbacks(self) -> list[LinkEntry]:
        """Returns the connections in use that this process has dialled with a protocol that is not preferred."""
        return [
            entry
            for entry in self
            if entry.is_fallback
            and entry.dialler == self._me
            and entry.link is self.find((entry.peer, entry.traffic))
        ]

    def close_silent(self, peer: NodeId, since: float) -> None:
        """See Transport.disconnect_silent."""
        for entry in self:
            if entry.peer == peer and not entry.gateway and entry.link.heard_at < since:
                entry.link.close(f"node {peer} is silent")

    def sweep(self, now: float) -> None:
        """Sends keepalives, and closes dead and redundant connections. Call it every SWEEP_SECONDS."""
        if now - self._swept_at > 2 * SWEEP_SECONDS:
            self._awake_since = now  # do not count a stall of this process as silence of the peers
        self._swept_at = now
        for entry in self:
            link = entry.link
            is_superseded = not entry.gateway and link is not self.find((entry.peer, entry.traffic))
            if is_superseded:
                link.supersede()
            is_redundant = is_superseded and not link.open_streams and entry.dialler == self._me
            entry.unused_sweeps = entry.unused_sweeps + 1 if is_redundant else 0
            if not self._is_member(entry.peer):
                link.close(f"node {entry.peer} {NOT_A_MEMBER}")
            elif now - max(link.heard_at, self._awake_since) >= self._idle_seconds:
                link.close("the connection has timed out")
            elif entry.unused_sweeps > _REDUNDANT_SWEEPS:
                link.close("there is another connection")
            elif now - link.heard_at >= self._keepalive_seconds:
                link.ping()
