"""Gives the time by which access ends: the latest date that may be right (ADR 22).

Credentials, presigned requests and the dates in policies are judged by it, so a clock that has gone back revives none.
"""

from collections.abc import Callable

from cluster.base.clock_trust import ClockVerdict


class AccessClock:
    """The wall clock, plus how far it may be behind. It is cheap enough for each request."""

    def __init__(self, wall_ms: Callable[[], int], verdict: Callable[[], ClockVerdict]) -> None:
        self._wall_ms = wall_ms
        self._verdict = verdict
        self._judged_second = 0
        self._lag_ms = 0

    def now_ms(self) -> int:
        """Returns milliseconds since 1970."""
        return self._wall_ms() + self.lag_ms()

    def now(self) -> float:
        """Returns seconds since 1970."""
        return self.now_ms() / 1000

    def lag_ms(self) -> int:
        """Returns how far the wall clock may be behind.

        A verdict compares the clocks of all nodes, so it is reused until this one shows another second.
        """
        second = self._wall_ms() // 1000
        if second != self._judged_second:
            self._judged_second = second
            self._lag_ms = self._verdict().lag_ms
        return self._lag_ms
