"""Ballots, and the hybrid logical clock that generates them (Kulkarni et al., 2014).

The hybrid clock never goes back, merges the clock of every message, and advances at the rate of real time. It is driven
by the steady clock (`Runtime.steady_ms`), so a step of the wall clock does not affect it. It can be years ahead of the
wall clock if a node once started with a wrong date, so a hybrid time is not a date (ADR 22).
"""

import struct
from collections.abc import Callable
from typing import Annotated

import msgspec

_PACKED = struct.Struct(">QQ")
MAX_HLC = (1 << 48) - 1
MAX_LOGICAL = (1 << 16) - 1
MAX_PROPOSER = (1 << 64) - 1
BALLOT_BYTES = _PACKED.size  # packed
# Wall clocks within this distance are considered to agree, and a smaller step of a wall clock is not a jump.
MAX_SKEW_MS = 30_000


class Ballot(msgspec.Struct, frozen=True, order=True, array_like=True, gc=False):
    """A totally ordered proposal number. Ballots are unique (I1), because each process picks a random `proposer`."""

    hlc: Annotated[int, msgspec.Meta(ge=0, le=MAX_HLC)]  # hybrid time in ms
    logical: Annotated[int, msgspec.Meta(ge=0, le=MAX_LOGICAL)]
    proposer: Annotated[int, msgspec.Meta(ge=0)]  # MessagePack has no integer above MAX_PROPOSER

    def pack(self) -> bytes:
        """Returns 16 bytes that sort like the ballot: hlc48 ‖ logical16 ‖ proposer64."""
        return _PACKED.pack(self.hlc << 16 | self.logical, self.proposer)

    @classmethod
    def unpack(cls, packed: bytes) -> Ballot:
        """Decodes the result of `pack`."""
        time, proposer = _PACKED.unpack(packed)
        return cls(time >> 16, time & MAX_LOGICAL, proposer)


BALLOT_ZERO = Ballot(0, 0, 0)


def floor_at(hlc_ms: int) -> Ballot:
    """Returns the highest ballot of a millisecond. As a floor, it refuses that millisecond and all earlier ones."""
    return Ballot(hlc_ms, MAX_LOGICAL, MAX_PROPOSER)


class HybridClock:
    """A source of strictly increasing ballots, whose time is `steady_ms` plus the largest lead of a merged ballot."""

    def __init__(self, steady_ms: Callable[[], int], proposer: int) -> None:
        self._steady_ms = steady_ms
        self.proposer = proposer
        self._lead_ms = 0
        self._hlc = 0
        self._logical = 0

    def tick(self) -> Ballot:
        """Returns a ballot above all ballots that were generated or merged before."""
        now = self._steady_ms() + self._lead_ms
        if now > self._hlc:
            self._hlc = now
            self._logical = 0
        elif self._logical < MAX_LOGICAL:
            self._logical += 1
        else:
            self._hlc += 1
            self._logical = 0
        return Ballot(self._hlc, self._logical, self.proposer)

    def advance_past(self, ballot: Ballot) -> None:
        """Merges a ballot from a message, so that the next `tick` is above it and time continues from there."""
        if ballot.hlc > self._hlc:
            # Subtract one because both clocks are rounded. Otherwise two nodes would keep pushing each other ahead.
            self._lead_ms = max(self._lead_ms, ballot.hlc - self._steady_ms() - 1)
        self._hlc, self._logical = max((self._hlc, self._logical), (ballot.hlc, ballot.logical))
