"""Defines ballots, and the hybrid logical clock that draws them (Kulkarni et al., 2014).

The hybrid clock never goes back, merges the clock of every message, and advances at the rate of real time. It is fed by
the steady clock (`Runtime.steady_ms`), so a step of the wall clock does not affect it. It can be years ahead of the
wall clock, because a node once started with a wrong date: compare hybrid times only with each other (ADR 22).
"""

import struct
from collections.abc import Callable

import msgspec

_PACKED = struct.Struct(">QQ")
MAX_LOGICAL = (1 << 16) - 1
MAX_PROPOSER = (1 << 64) - 1
BALLOT_BYTES = _PACKED.size  # packed
# Wall clocks that differ by less than this agree, and a smaller step of a wall clock is no jump.
MAX_SKEW_MS = 30_000


class Ballot(
    msgspec.Struct, frozen=True, order=True, array_like=True, forbid_unknown_fields=True, gc=False
):
    """Orders proposals totally. Ballots are unique, because `proposer` is random per process start."""

    hlc: int  # hybrid time in ms, 48 bits
    logical: int  # 16 bits
    proposer: int  # 64 bits

    def pack(self) -> bytes:
        """16 bytes whose byte order is the ballots' order: hlc48 ‖ logical16 ‖ proposer64."""
        return _PACKED.pack(self.hlc << 16 | self.logical, self.proposer)

    @classmethod
    def unpack(cls, packed: bytes) -> "Ballot":
        """The ballot of 16 packed bytes."""
        stamp, proposer = _PACKED.unpack(packed)
        return cls(stamp >> 16, stamp & MAX_LOGICAL, proposer)


BALLOT_ZERO = Ballot(0, 0, 0)


def floor_at(hlc_ms: int) -> Ballot:
    """The highest ballot of a millisecond: a fence at this ballot refuses that millisecond and everything older."""
    return Ballot(hlc_ms, MAX_LOGICAL, MAX_PROPOSER)


class HybridClock:
    """Draws strictly rising ballots. Their times are those of `steady_ms`, plus the lead of merged ballots over it."""

    def __init__(self, steady_ms: Callable[[], int], proposer: int) -> None:
        self._steady_ms = steady_ms
        self.proposer = proposer
        self._lead_ms = 0
        self._hlc = 0
        self._logical = 0

    def tick(self) -> Ballot:
        """Draw a ballot above all ballots that were drawn or merged before."""
        now = self._steady_ms() + self._lead_ms
        if now > self._hlc:
            self._hlc, self._logical = now, 0
        elif self._logical < MAX_LOGICAL:
            self._logical += 1
        else:
            self._hlc, self._logical = self._hlc + 1, 0
        return Ballot(self._hlc, self._logical, self.proposer)

    def advance_past(self, ballot: Ballot) -> None:
        """Merge a ballot from a message: the next `tick` is above it, and time continues from there."""
        if ballot.hlc > self._hlc:
            # One less, because both clocks are rounded: otherwise two nodes would push each other ahead.
            self._lead_ms = max(self._lead_ms, ballot.hlc - self._steady_ms() - 1)
        self._hlc, self._logical = max((self._hlc, self._logical), (ballot.hlc, ballot.logical))
