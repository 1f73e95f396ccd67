"""The pool of peer connections. It selects one for each new stream, and closes dead and redundant ones.

Whether a peer is up is decided by cluster.membership.detector, not here. The keepalive exists for the connections that
the detector's pings do not use, such as those for shards, which a firewall or a crash may end silently. Its limits
are counted in sweeps, so the time by which this process is late does not count. No sweeps are needed while all
connections are idle, until one of them is due for a keepalive.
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
# That silence for a connection without streams. It is longer than a rest of the detector's pings, and shorter than the
# 30 seconds after which many firewalls forget a UDP flow.
_IDLE_KEEPALIVE_SECONDS = 20.0
# Closing a connection fails its RPCs, and on a full link TCP can back off for tens of seconds. Nothing waits this long
# for a peer that is down, because the failure detector closes those connections.
_SILENT_SWEEPS = 60
_LOST_SWEEPS = 4  # suffice if something other than load explains the silence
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
    pinged_at: float = -math.inf  # when it got the first keepalive of its latest silence
    silent_sweeps: int = 0  # consecutive sweeps that have sent it a keepalive
    overtaken_sweeps: int = 0  # those of them before which the peer was heard on another connection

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

    def has_answered(self, now: float) -> bool:
        """Returns whether the peer has sent bytes since `pinged_at`, or taken some that are ahead of the keepalive."""
        link = self.link
        return link.heard_at >= self.pinged_at or link.poll_progress(now) >= self.pinged_at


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
        *,
        is_gateway: bool = False,
    ) -> None:
        self._me = me
        self._is_member = is_member
        self._is_gateway = is_gateway
        self._keepalive_seconds = _KEEPALIVE_TIMEOUTS * timeout_seconds
        self._swept_at = -math.inf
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
        entries.sort(key=lambda other: (other.is_fallback, other.dialler))

    def _displace(self, peer: NodeId, holder: Claimant) -> None:
        """Closes the connections of any other process that has been accepted as this peer (I30)."""
        for entry in self:
            if entry.peer == peer and entry.holder is not None and holder.displaces(entry.holder):
                entry.link.close(f"another process is node {peer} now")

    def close_forgotten(self, new: LinkEntry, now: float) -> None:
        """Closes the idle connections to a storage process that dials again, although it should still have one.

        It has probably restarted, and QUIC has no resets that would reveal that. Call this before `add`.
        """
        old = self.find_entry(new.peer, new.traffic)
        if new.gateway or new.dialler == self._me or old is None or old.medium is not new.medium:
            return
        for entry in self:
            is_idle = not entry.link.open_streams and self._is_quiet(entry, now)
            if entry.peer == new.peer and not entry.gateway and is_idle:
                entry.link.close("the peer has connected again")

    def _is_quiet(self, entry: LinkEntry, now: float) -> bool:
        """Returns whether a connection has received nothing for so long that one in use would get a keepalive."""
        return now - entry.link.heard_at >= self._keepalive_seconds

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

    def probe(self, peer: NodeId, now: float) -> float:
        """Returns the latest time at which the peer has shown life on a connection, or minus infinity.

        A storage process also pings the connections, since a PONG needs less work and less luck than the reply to an
        RPC. The connections of the peer's gateways do not count, because they stay in use if its storage process hangs.
        """
        alive_at = -math.inf
        for traffic in Traffic:
            link = self.find((peer, traffic))
            if link is not None:
                alive_at = max(alive_at, link.poll_progress(now))
                if not self._is_gateway:
                    link.ping()
        return alive_at

    def close_silent(self, peer: NodeId, since: float, now: float) -> None:
        """Closes the connections to a peer that have received nothing since the time `since`.

        A gateway may just have had nothing to send, so its connection is pinged first, and closed only if it stays
        silent.
        """
        for entry in self:
            if entry.peer != peer or entry.link.heard_at >= since:
                continue
            if not entry.gateway or entry.silent_sweeps >= _LOST_SWEEPS:
                entry.link.close(f"node {peer} is silent")
            elif not entry.silent_sweeps:
                self._keep_alive(entry, now)

    def sweep(self, now: float) -> None:
        """Sends keepalives, and closes dead and redundant connections. Call it every SWEEP_SECONDS.

        The idle connections of a peer's gateways take turns, so that the cost does not depend on their number.
        """
        idle: dict[NodeId, list[LinkEntry]] = {}
        for entry in self:
            self._note_redundancy(entry)
            if entry.silent_sweeps and entry.has_answered(now):
                entry.silent_sweeps = 0
                entry.overtaken_sweeps = 0
            is_quiet = self._is_quiet(entry, now)
            if not self._is_member(entry.peer):
                entry.link.close(f"node {entry.peer} {NOT_A_MEMBER}")
            elif entry.unused_sweeps > _REDUNDANT_SWEEPS:
                entry.link.close("there is another connection")
            elif entry.silent_sweeps or (is_quiet and self._needs_own_keepalive(entry, now)):
                self._keep_alive(entry, now)
            elif is_quiet and entry.gateway:
                idle.setdefault(entry.peer, []).append(entry)
        for entries in idle.values():
            self._keep_alive(min(entries, key=lambda entry: entry.link.heard_at), now)
        self._swept_at = now

    def find_next_work(self) -> float:
        """Returns the time before which `sweep` has nothing to do, unless a connection or a stream is opened."""
        due_at = math.inf
        for entry in self:
            is_in_use = entry.gateway or entry.link.open_streams or entry.silent_sweeps
            if is_in_use or entry.unused_sweeps:
                return -math.inf
            due_at = min(due_at, entry.link.heard_at + _IDLE_KEEPALIVE_SECONDS)
        return due_at

    def _note_redundancy(self, entry: LinkEntry) -> None:
        """Counts the sweeps for which a connection has been replaced and unused. Only its dialler closes it."""
        link = entry.link
        is_superseded = not entry.gateway and link is not self.find((entry.peer, entry.traffic))
        if is_superseded:
            link.supersede()
        if is_superseded and not link.open_streams and entry.dialler == self._me:
            entry.unused_sweeps += 1
        else:
            entry.unused_sweeps = 0

    def _needs_own_keepalive(self, entry: LinkEntry, now: float) -> bool:
        """Returns whether a quiet connection is pinged now. The idle ones of gateways wait for their turn instead."""
        if entry.link.open_streams:
            return True
        is_of_gateway = entry.gateway or self._is_gateway
        return not is_of_gateway and now - entry.link.heard_at >= _IDLE_KEEPALIVE_SECONDS

    def _keep_alive(self, entry: LinkEntry, now: float) -> None:
        """Pings a silent connection, or closes it if it has been silent for too long.

        The limit is _SILENT_SWEEPS, because load can explain a long silence. It is only _LOST_SWEEPS if the same
        process is heard on its other connection meanwhile.
        """
        # Shards can keep a TCP connection silent for long. QUIC has no resets that would reveal a lost connection.
        must_keep_up = entry.traffic is Traffic.CALLS or entry.medium is Medium.QUIC
        if not entry.silent_sweeps:
            entry.pinged_at = now
        elif must_keep_up and self._is_overtaken(entry):
            entry.overtaken_sweeps += 1
        entry.silent_sweeps += 1
        if entry.silent_sweeps > _SILENT_SWEEPS or entry.overtaken_sweeps >= _LOST_SWEEPS:
            entry.link.close("the connection has timed out")
        else:
            entry.link.ping()

    def _is_overtaken(self, silent: LinkEntry) -> bool:
        """Returns whether the other connection to the same process has been heard since the last sweep.

        If there is none, the two processes exchange too little to explain the silence.
        """
        traffic = Traffic.SHARDS if silent.traffic is Traffic.CALLS else Traffic.CALLS
        other = self.find_entry(silent.peer, traffic, silent.gateway)
        if other is None:
            return True
        other.link.ping()
        return other.link.heard_at >= self._swept_at
