"""The failure detector, which decides from pings and traffic whether one peer is up. Pure (ADR 25, ADR 104).

Each process has one timeout-based detector per peer. The detector is unreliable in the sense of Chandra and Toueg
(1996): it may be wrong, and two nodes may disagree. Only latency and the assignment of background work depend on it,
never safety.
"""

from collections.abc import Collection, Mapping
from typing import Self

import attrs

from cluster.base.estimates import Patience
from cluster.base.ids import NodeId

_RETURN_SECONDS = 5.0  # a restart that shows so soon after an outage was the cause of that outage


@attrs.frozen(kw_only=True)
class DetectorSettings:
    """The failure detector's intervals, in seconds. A prompt peer that hangs is down after the first two."""

    ping_seconds: float = 0.75  # between the answer to a ping and the next ping
    ping_timeout_seconds: float = 1.25
    # Replaces `ping_seconds` while the pings rest. NATs and firewalls keep a UDP flow this long (RFC 8085, 3.5).
    rest_seconds: float = 15.0
    suspect_seconds: float = 30.0  # how long a peer must be down before it is suspected

    def with_timeout(self, seconds: float) -> Self:
        """Returns the settings with both intervals of a ping scaled, so that their sum is `seconds`."""
        factor = seconds / (self.ping_seconds + self.ping_timeout_seconds)
        return attrs.evolve(
            self,
            ping_seconds=self.ping_seconds * factor,
            ping_timeout_seconds=self.ping_timeout_seconds * factor,
        )


class FailureDetector:
    """The state of one peer, which is down until it has answered a ping. Times are seconds of a monotonic clock."""

    def __init__(self, settings: DetectorSettings, now: float, reason: str) -> None:
        """`reason` is shown as the reason why the peer is down until its first ping ends."""
        self._settings = settings
        self.is_up = False
        self.reason = reason  # why the peer is down; empty while it is up
        self.outages = 0  # how often it has gone down
        self.suspects: Collection[NodeId] = ()  # the nodes that the peer last reported as suspect
        self.patience = Patience(settings.ping_timeout_seconds)
        self._up_since = self._down_since = self._silent_since = now

    def deadline(self, sent_at: float) -> float:
        """Returns the time at which a ping that was sent at `sent_at` fails. Any sign of life postpones it.

        The timeout for a peer that is up follows its recent round trips, so that load is not mistaken for a failure.
        """
        if self.is_up:
            silent_since = self._silent_since
            timeout = self.patience.seconds
        else:
            silent_since = max(self._silent_since, sent_at)
            timeout = self._settings.ping_timeout_seconds
        due_at = max(sent_at, silent_since + self._settings.ping_seconds)
        return due_at + timeout

    @property
    def is_slow(self) -> bool:
        """Whether the peer is up, but its recent answers have been so late that its timeout has grown."""
        return self.is_up and self.patience.seconds > self._settings.ping_timeout_seconds

    def is_suspect(self, now: float) -> bool:
        """Returns whether the peer has been down continuously for `suspect_seconds`."""
        return not self.is_up and now - self._down_since >= self._settings.suspect_seconds

    def may_be_joining(self, now: float) -> bool:
        """Returns whether the peer has never answered, and is not suspect yet."""
        return not (self.is_up or self.outages or self.is_suspect(now))

    def reset_silence(self, alive_at: float) -> None:
        """Restarts the timeout at a sign of life, or at the end of a stall in which this process could not see one."""
        self._silent_since = max(self._silent_since, alive_at)

    def on_answer(self, now: float) -> bool:
        """Handles the answer to a ping. Returns whether the peer was down."""
        was_down = not self.is_up
        self.is_up = True
        self.reason = ""
        self._silent_since = now
        if was_down:
            self._up_since = now
        return was_down

    def on_restart(self, now: float) -> None:
        """Handles the news that the peer has restarted. That counts as an outage, even if no ping has failed."""
        if self.is_up and now - self._up_since > _RETURN_SECONDS:
            self.outages += 1

    def on_failure(self, now: float, reason: str) -> bool:
        """Handles a failed ping or connection attempt. Returns whether the peer was up."""
        was_up = self.is_up
        self.is_up = False
        self.reason = reason
        if was_up:
            self.outages += 1
            self._down_since = now
        return was_up


def is_offline(node: NodeId, peers: Mapping[NodeId, FailureDetector], now: float) -> bool:
    """Returns whether a majority of the members, including this one, suspects a node.

    Other nodes then take over its background work. Requiring a majority means that neither a single broken link nor an
    isolated observer can declare a node offline. Only reports from peers that are up count, so no report is older than
    one ping.

    Args:
        node: One of the peers.
        peers: The detectors of all members other than this one.
        now: The time in seconds, on the clock of the detectors.
    """
    if not peers[node].is_suspect(now):
        return False
    votes = 1 + sum(peer.is_up and node in peer.suspects for peer in peers.values())
    members = 1 + len(peers)
    return 2 * votes > members
