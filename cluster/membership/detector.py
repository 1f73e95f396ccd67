"""The failure detector: a silent peer becomes suspect, and offline when a majority suspects it. Pure.

Every node pings every other one, since clusters are small. From SWIM (Das et al., 2002) comes the incarnation: a
suspected node that lives raises its own, which refutes the suspicion. From Lifeguard (Dadgar et al., 2018) comes the
local health multiplier: a node that is slow itself waits longer before it suspects others, and does not report them.

Only an answered ping proves that a peer lives, at the time when the ping was sent. Only answers bring reports. So a
delay in the network never makes old information look new.
"""

from collections.abc import Collection

import attrs
import msgspec

from cluster.base.ids import NodeId
from cluster.membership.messages import MAX_INCARNATION, Heartbeat, Opinion
from cluster.membership.peers import Peer, PeerInput, PeerState, Report

REFUSALS = 2  # refused connections that make a peer suspect: the first, and one redial


@attrs.frozen(kw_only=True)
class DetectorSettings:
    """Times of the failure detector, in seconds."""

    ping: float = 5.0  # between two pings of a peer, and the deadline of each
    suspect: float = 15.0  # silence that makes a peer suspect: three missed pings
    offline: float = 30.0  # silence after which a majority may declare it offline
    report: float = 10.0  # older reports do not count
    redial: float = 1.0
    tick: float = 1.0  # between two calls of `tick`, at most
    lag: float = 1.0  # a tick that is later than this shows that this node is slow
    max_score: int = 8  # upper bound of the health score


class PeerStateChanged(msgspec.Struct, frozen=True):
    """Event: this node changed its opinion of a peer."""

    node: NodeId
    before: PeerState
    state: PeerState
    silent_seconds: float
    name: str = ""  # of the node; the detector leaves it to its driver


class Detector:
    """Judges the peers of this node. `now` must never decrease from call to call."""

    def __init__(
        self,
        me: NodeId,
        *,
        incarnation: int,
        now: float,
        settings: DetectorSettings | None = None,
    ) -> None:
        self.me = me
        self.incarnation = incarnation  # the clock in ms at the start: above that of an earlier run
        self.settings = settings if settings is not None else DetectorSettings()
        self.peers: dict[NodeId, Peer] = {}
        self.score = 0  # local health: 0 is healthy
        self._members = 1
        self._ticked_at = now
        self._better_at = now

    def set_members(self, now: float, nodes: Collection[NodeId]) -> list[PeerStateChanged]:
        """Sets the nodes of the layout, this one included. A peer that is no longer among them has left."""
        if not self.peers:
            self._ticked_at = now  # a node that is alone ticks seldom, and is not late
        gone = [peer for node, peer in self.peers.items() if node not in nodes]
        changes = [change for peer in gone for change in self._apply(now, peer, PeerInput.REMOVED)]
        for peer in gone:
            del self.peers[peer.node]
        others = sorted(set(nodes) - {self.me})
        for index, node in enumerate(others):
            if node not in self.peers:  # spread the pings over the interval
                ping_at = now + self.settings.ping * index / len(others)
                self.peers[node] = Peer(node=node, heard_at=now, ping_at=ping_at)
        for peer in self.peers.values():
            for reporter in [node for node in peer.reports if node not in nodes]:
                del peer.reports[reporter]
        self._members = len(others) + 1
        return changes

    def state(self, node: NodeId) -> PeerState:
        """The present state of a node. This node counts as alive, and an unknown one as left."""
        if node == self.me:
            return PeerState.ALIVE
        peer = self.peers.get(node)
        return peer.state if peer is not None else PeerState.LEFT

    def is_routable(self, node: NodeId) -> bool:
        """Whether background work may rely on a node: no majority suspects it. Safety never depends on this."""
        return self.state(node) in {PeerState.ALIVE, PeerState.SUSPECT}

    # -- output

    def due_pings(self, now: float) -> list[NodeId]:
        """The peers to ping now. Each is due again after the interval."""
        due = [peer for peer in self.peers.values() if peer.ping_at <= now]
        for peer in due:
            peer.ping_at = now + self.settings.ping
        return [peer.node for peer in due]

    def ping_soon(self, now: float, nodes: Collection[NodeId]) -> None:
        """Makes these peers due now, because there is news to exchange."""
        for node in nodes:
            if node in self.peers:
                self.peers[node].ping_at = now

    def next_deadline(self, now: float) -> float:
        """The time by which `tick` and `due_pings` must be called again."""
        if not self.peers:
            return now + 10 * self.settings.tick
        soonest = min(peer.ping_at for peer in self.peers.values())
        return max(now, min(soonest, now + self.settings.tick))

    def heartbeat(self, now: float, epoch: int, layout: bytes = b"") -> Heartbeat:
        """Builds a ping, or the answer to one."""
        accuses = not self.is_impaired(now)
        opinions = []
        for peer in self.peers.values():
            suspect = accuses and peer.state in {PeerState.SUSPECT, PeerState.OFFLINE}
            accused = suspect or self._reports(now, peer) > 0
            opinions.append(Opinion(peer.node, peer.incarnation, suspect, accused))
        return Heartbeat(self.me, self.incarnation, epoch, tuple(opinions), layout)

    # -- input

    def on_ping(self, now: float, ping: Heartbeat) -> list[PeerStateChanged]:
        """Handles a peer's ping, which may say that this node is suspected.

        A ping does not prove that the peer lives: its age is unknown.
        """
        return self._merge_opinions(now, ping) if ping.node in self.peers else []

    def on_answer(self, now: float, sent_at: float, answer: Heartbeat) -> list[PeerStateChanged]:
        """Handles the answer to a ping that was sent at `sent_at`."""
        peer = self.peers.get(answer.node)
        if peer is None:
            return []
        changes = self._merge_opinions(now, answer)
        for opinion in answer.opinions:
            accused = self.peers.get(opinion.node)
            if accused is None or accused is peer:
                continue
            if opinion.suspect:
                accused.reports[peer.node] = Report(sent_at, opinion.incarnation)
            else:
                accused.reports.pop(peer.node, None)
        peer.epoch = answer.epoch  # lower than before where all drives of the node were replaced
        peer.refusals = 0
        peer.heard_at = max(peer.heard_at, sent_at)
        if now - peer.heard_at < self._suspect_after(now):
            changes += self._apply(now, peer, PeerInput.ANSWERED)
        return changes

    def on_refusal(self, now: float, node: NodeId) -> list[PeerStateChanged]:
        """Handles a refused connection: the peer is dialled again soon, and the second failure makes it suspect."""
        peer = self.peers.get(node)
        if peer is None:
            return []
        peer.refusals += 1
        if peer.refusals < REFUSALS:
            peer.ping_at = min(peer.ping_at, now + self.settings.redial)
            return []
        return self._apply(now, peer, PeerInput.SILENT) if peer.state is PeerState.ALIVE else []

    def tick(self, now: float) -> list[PeerStateChanged]:
        """Updates the peers' states for the time that has passed."""
        self._measure_lag(now)
        changes: list[PeerStateChanged] = []
        for peer in self.peers.values():
            silent = now - peer.heard_at
            if peer.state is PeerState.ALIVE and silent >= self._suspect_after(now):
                changes += self._apply(now, peer, PeerInput.SILENT)
        if not self.is_impaired(now):
            for peer in self.peers.values():
                if self._is_offline(now, peer):
                    changes += self._apply(now, peer, PeerInput.VOTED_OFFLINE)
        return changes

    # -- local health

    def is_impaired(self, now: float) -> bool:
        """Whether this node itself may be slow or cut off. Then it reports no peer."""
        return self.score > 0 or self._most_look_dead(now)

    def _most_look_dead(self, now: float) -> bool:
        dead = sum(self._looks_dead(now, peer) for peer in self.peers.values())
        return 2 * dead > len(self.peers)

    def _looks_dead(self, now: float, peer: Peer) -> bool:
        return peer.state is not PeerState.ALIVE or now - peer.heard_at >= self.settings.suspect

    def _multiplier(self, now: float) -> int:
        return 1 + self.score + (1 if self._most_look_dead(now) else 0)

    def _suspect_after(self, now: float) -> float:
        return self.settings.suspect * self._multiplier(now)

    def _measure_lag(self, now: float) -> None:
        """Adjusts the health score. A late tick is this node's fault: the delay does not count as a peer's silence."""
        late = now - self._ticked_at - self.settings.tick
        self._ticked_at = now
        if late > self.settings.lag and self.peers:
            self.score = min(self.score + 1, self.settings.max_score)
            self._better_at = now + self.settings.ping
            for peer in self.peers.values():
                peer.heard_at = min(now, peer.heard_at + late)
        elif self.score and now >= self._better_at:
            self.score -= 1
            self._better_at = now + self.settings.ping

    # -- decisions

    def _is_offline(self, now: float, peer: Peer) -> bool:
        if peer.state is not PeerState.SUSPECT:
            return False
        if now - peer.heard_at < self.settings.offline * self._multiplier(now):
            return False
        return (
            2 * (self._reports(now, peer) + 1) > self._members
        )  # this node suspects the peer, too

    def _reports(self, now: float, peer: Peer) -> int:
        """The number of peers that suspect this one, by reports that are neither too old nor refuted."""
        return sum(
            now - report.at <= self.settings.report and report.incarnation >= peer.incarnation
            for report in peer.reports.values()
        )

    def _merge_opinions(self, now: float, heartbeat: Heartbeat) -> list[PeerStateChanged]:
        changes = self._update_incarnation(now, heartbeat.node, heartbeat.incarnation)
        for opinion in heartbeat.opinions:
            if opinion.node != self.me:
                changes += self._update_incarnation(now, opinion.node, opinion.incarnation)
            elif opinion.incarnation > self.incarnation or (
                opinion.accused and opinion.incarnation == self.incarnation
            ):
                self.incarnation = min(opinion.incarnation + 1, MAX_INCARNATION)
        return changes

    def _update_incarnation(
        self, now: float, node: NodeId, incarnation: int
    ) -> list[PeerStateChanged]:
        """Records a node's incarnation. Only the node itself raises it, so a higher one proves that it lives."""
        peer = self.peers.get(node)
        if peer is None or incarnation <= peer.incarnation:
            return []
        peer.incarnation = incarnation
        peer.refusals = 0
        peer.heard_at = now
        return self._apply(now, peer, PeerInput.REFUTED)

    def _apply(self, now: float, peer: Peer, observed: PeerInput) -> list[PeerStateChanged]:
        before = peer.state
        if peer.apply(observed):
            return [PeerStateChanged(peer.node, before, peer.state, now - peer.heard_at)]
        return []
