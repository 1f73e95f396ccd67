"""Decides whether a wall clock can be trusted to expire data (ADR 22).

A clock is trusted if it has not jumped and agrees with the majority. It is described by its offset from this process's
steady clock (`Runtime.steady_ms`), so a reading stays valid until that wall clock is set. All times are in
milliseconds.
"""

from collections.abc import Collection

import msgspec

from cluster.base.clock import MAX_SKEW_MS

SETTLING_MS = 3_600_000  # a harmless jump is accepted after this time
HARMLESS_MS = 15 * 60_000  # the clock skew that S3 allows between client and server
_UNITS = (("days", 86_400_000), ("hours", 3_600_000), ("minutes", 60_000))


class ClockReading(msgspec.Struct, frozen=True):
    """An observation of one node's wall clock."""

    offset_ms: int  # from this process's steady clock
    # How far it has jumped since it was last trusted. The value is negative for a backward jump.
    jumped_ms: int = 0

    def agrees_with(self, other: "ClockReading") -> bool:
        """Returns whether both clocks show the same time, within MAX_SKEW_MS."""
        return abs(self.offset_ms - other.offset_ms) <= MAX_SKEW_MS


class JumpDetector:
    """Detects jumps of this node's wall clock, by comparing its offset with the last trusted one."""

    def __init__(self, trusted_ms: int, now_ms: int) -> None:
        """Starts with `trusted_ms` as the offset of a correct wall clock. In all methods, `now_ms` is steady time."""
        self._trusted_ms = self._stable_ms = trusted_ms
        self._stable_since_ms = now_ms

    def read(self, offset_ms: int, now_ms: int) -> ClockReading:
        """Returns the reading for the wall clock's current offset.

        A jump is reported until the clock returns to the trusted time. A backward jump, which only delays expiry, and a
        forward jump of at most HARMLESS_MS are also accepted once the clock has been stable for SETTLING_MS.
        """
        if abs(offset_ms - self._stable_ms) > MAX_SKEW_MS:
            self._stable_ms, self._stable_since_ms = offset_ms, now_ms
        has_settled = now_ms - self._stable_since_ms >= SETTLING_MS
        if has_settled and offset_ms - self._trusted_ms <= HARMLESS_MS:
            self.accept(offset_ms, now_ms)
        jumped_ms = offset_ms - self._trusted_ms
        return ClockReading(offset_ms, jumped_ms if abs(jumped_ms) > MAX_SKEW_MS else 0)

    def accept(self, offset_ms: int, now_ms: int) -> None:
        """Trusts this offset from now on."""
        self._trusted_ms = self._stable_ms = offset_ms
        self._stable_since_ms = now_ms


def is_confirmed(clock: ClockReading, others: Collection[ClockReading], nodes: int) -> bool:
    """Returns whether the other nodes' clocks confirm that a jump was a correction.

    A majority of the cluster's `nodes`, reachable or not, must agree with the clock. So must most of the clocks that
    have not jumped themselves, because a bad time server moves all of its clients together.
    """
    agreeing = 1 + sum(clock.agrees_with(other) for other in others)
    witnesses = [clock.agrees_with(other) for other in others if not other.jumped_ms]
    return 2 * agreeing > nodes and 2 * sum(witnesses) > len(witnesses)


def describe_problem(clock: ClockReading, heard: Collection[ClockReading]) -> str:
    """Returns the end of the sentence "The clock ...", or "" if the clock can be trusted.

    `heard` holds the readings of all known clocks, including this one.
    """
    differences = sorted(
        clock.offset_ms - other.offset_ms for other in heard if not clock.agrees_with(other)
    )
    if 2 * len(differences) >= len(heard):
        ahead_ms = differences[len(differences) // 2]
        others = "another node's" if len(differences) == 1 else "those of most nodes"
        return (
            f"is {_duration(ahead_ms)} {'ahead of' if ahead_ms > 0 else 'behind'} {others}. "
            "Synchronize the clocks by NTP"
        )
    if clock.jumped_ms:
        return (
            f"has jumped {'forward' if clock.jumped_ms > 0 else 'back'} by {_duration(clock.jumped_ms)}. "
            "Correct it or, if it is right now, run `storectl node accept-clock` on that node"
        )
    return ""


def _duration(ms: int) -> str:
    for unit, length in _UNITS:
        if abs(ms) >= 1.9 * length:
            return f"{abs(ms) / length:.0f} {unit}"
    return f"{abs(ms) / 1000:.0f} seconds"
