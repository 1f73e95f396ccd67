"""The state of one peer as this node sees it, and its transitions. Pure."""

import enum

import attrs
import msgspec

from cluster.base.ids import NodeId


class PeerState(enum.Enum):
    """This node's opinion of a peer. No safety argument relies on it."""

    ALIVE = "alive"
    SUSPECT = "suspect"  # reads go elsewhere first, a PUT does not wait for it
    OFFLINE = "offline"  # a majority suspects it: it gets no requests
    LEFT = "left"  # the layout no longer names it


class PeerInput(enum.Enum):
    """An observation that may change a peer's state."""

    ANSWERED = "answered"  # it answered a ping
    REFUTED = "refuted"  # it has raised its incarnation, so it lives
    SILENT = "silent"  # it missed three pings, or refused a redial
    VOTED_OFFLINE = "voted offline"  # it was silent for long, and a majority suspects it
    REMOVED = "removed"


TRANSITIONS: dict[tuple[PeerState, PeerInput], PeerState] = {
    (PeerState.ALIVE, PeerInput.ANSWERED): PeerState.ALIVE,
    (PeerState.ALIVE, PeerInput.REFUTED): PeerState.ALIVE,
    (PeerState.ALIVE, PeerInput.SILENT): PeerState.SUSPECT,
    (PeerState.ALIVE, PeerInput.REMOVED): PeerState.LEFT,
    (PeerState.SUSPECT, PeerInput.ANSWERED): PeerState.ALIVE,
    (PeerState.SUSPECT, PeerInput.REFUTED): PeerState.ALIVE,
    (PeerState.SUSPECT, PeerInput.VOTED_OFFLINE): PeerState.OFFLINE,
    (PeerState.SUSPECT, PeerInput.REMOVED): PeerState.LEFT,
    (PeerState.OFFLINE, PeerInput.ANSWERED): PeerState.ALIVE,
    (PeerState.OFFLINE, PeerInput.REFUTED): PeerState.ALIVE,
    (PeerState.OFFLINE, PeerInput.REMOVED): PeerState.LEFT,
}


class Report(msgspec.Struct, frozen=True):
    """Another node's report, made at `at` or later, that it suspects this incarnation of the peer."""

    at: float
    incarnation: int


@attrs.define(kw_only=True)
class Peer:
    """A peer, with times in seconds of the caller's monotonic clock."""

    node: NodeId
    heard_at: float  # when the last answered ping was sent
    ping_at: float  # when the next ping is due
    state: PeerState = PeerState.ALIVE
    incarnation: int = 0  # the highest known; 0: not known yet
    epoch: int = 0  # of its layout, as last heard
    refusals: int = 0  # connections refused since the last answer
    reports: dict[NodeId, Report] = attrs.field(factory=dict)

    def apply(self, observed: PeerInput) -> bool:
        """Applies TRANSITIONS; True: the state has changed. A pair that the table lacks is a bug."""
        assert (self.state, observed) in TRANSITIONS, (self.node, self.state, observed)
        before, self.state = self.state, TRANSITIONS[self.state, observed]
        return self.state is not before
