"""Decides when a peer is pinged: in each period, but seldom while a worker of the same machine rests. Pure.

Each worker pings all others. On an idle node that would take more CPU than everything else.
"""

from collections.abc import Callable

SETTLING_PERIODS = 3  # after the last use, in which the peer is still pinged
RESTING_PERIODS = 10  # between two pings of a peer that rests


class PingPace:
    """The pace for one peer. It rests while its drives serve and do not change, and nobody calls it."""

    def __init__(
        self, period: float, count_changes: Callable[[], int | None], *, is_aligned: bool
    ) -> None:
        """`count_changes`: commits and new states of its drives; None: they are not known, and the peer never rests.

        `is_aligned`: periods end at the same moments of the clock for all peers.
        """
        self._period, self._count_changes, self._is_aligned = period, count_changes, is_aligned
        self._changes: int | None = None
        self._unused = 0  # periods

    def note_use(self) -> None:
        """The peer is called, or something is wrong with it: the next periods end with a ping."""
        self._unused = 0

    def seconds_left(self, now: float) -> float:
        """The length of a period that begins now."""
        return self._period - now % self._period if self._is_aligned else self._period

    def end_period(self, now: float) -> bool:
        """Counts a period that has ended. True: ping now."""
        before, self._changes = self._changes, self._count_changes()
        self._unused = 0 if before is None or before != self._changes else self._unused + 1
        number = round(now / self._period) if self._is_aligned else self._unused
        return self._unused <= SETTLING_PERIODS or number % RESTING_PERIODS == 0
