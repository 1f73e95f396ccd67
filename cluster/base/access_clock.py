"""Gives the times by which access begins and ends: the earliest and the latest date that may be right (ADR 22).

Credentials and presigned requests expire by the latest, so a clock that has gone back revives none. A policy must grant
at both.
"""

from collections.abc import Callable

import msgspec

from cluster.base.clock_trust import ClockVerdict


class PossibleTime(msgspec.Struct, frozen=True):
    """The bounds of the present, in seconds since 1970. They are equal unless the clock is in doubt."""

    earliest: float
    latest: float

    @classmethod
    def exactly(cls, seconds: float) -> PossibleTime:
        """Returns a time without doubt."""
        return cls(seconds, seconds)

    @classmethod
    def around(cls, seconds: float, verdict: ClockVerdict) -> PossibleTime:
        """Returns the bounds for the reading of a clock."""
        return cls(max(0, seconds - verdict.lead_ms / 1000), seconds + verdict.lag_ms / 1000)


class AccessClock:
    """The wall clock, with how far it may be wrong. It is cheap enough for each request."""

    def __init__(self, wall_ms: Callable[[], int], verdict: Callable[[], ClockVerdict]) -> None:
        self._wall_ms = wall_ms
        self._judge = verdict
        self._judged_second = 0
        self._verdict = ClockVerdict()

    def now_ms(self) -> int:
        """Returns the latest date that may be right, in milliseconds since 1970."""
        return self._wall_ms() + self.lag_ms()

    def now(self) -> float:
        """Like `now_ms`, in seconds."""
        return self.now_ms() / 1000

    def possible_time(self) -> PossibleTime:
        """Returns the time for policies."""
        return PossibleTime.around(self._wall_ms() / 1000, self.verdict())

    def lag_ms(self) -> int:
        """Returns how far the wall clock may be behind."""
        return self.verdict().lag_ms

    def verdict(self) -> ClockVerdict:
        """Returns a recent verdict. It compares the clocks of all nodes, so it is reused within a second."""
        second = self._wall_ms() // 1000
        if second != self._judged_second:
            self._judged_second = second
            self._verdict = self._judge()
        return self._verdict
