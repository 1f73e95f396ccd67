"""A drive's clock, which schedules garbage collection and reference checks and estimates the age of data ids."""

from collections.abc import Callable

from cluster.base.clock import Ballot, HybridClock
from cluster.engine.index.group_commit import GroupCommit
from cluster.register.acceptor import Acceptor

_SAVE_MS = 1000  # a restart delays what is due by at most this much


class DriveClock:
    """A clock that advances at the rate of real time and does not go back when the drive is reopened (ADR 22).

    It follows neither the wall clock nor the peers while the process runs, so a clock jump cannot shorten a grace
    period. Its value is stored together with the due times derived from it, so they are still reached after a restart
    with a wrong date.
    """

    def __init__(
        self, acceptor: Acceptor, commits: GroupCommit, steady_ms: Callable[[], int]
    ) -> None:
        """`steady_ms` returns a time in milliseconds that never jumps while the process runs."""
        self._acceptor = acceptor
        self._commits = commits
        self._steady_ms = steady_ms
        # If the stored clock is ahead of `steady_ms`, this clock stays ahead by as much.
        self._lead_ms = max(0, acceptor.control.clock_ms - steady_ms())
        self._hybrid = HybridClock(steady_ms, 0)
        self.follow_ceiling()

    def now_ms(self) -> int:
        """Returns the current time in milliseconds, for comparison with due times."""
        return self._steady_ms() + self._lead_ms

    def due_in(self, delay_ms: int) -> int:
        """Returns the due time for an entry that the caller adds to the open batch, and saves the clock if needed."""
        now_ms = self.now_ms()
        control = self._acceptor.control
        if now_ms >= control.clock_ms + _SAVE_MS:
            control.clock_ms = now_ms
            self._commits.batch.ctl["clock_ms"] = b"%d" % now_ms
        return now_ms + delay_ms

    def hybrid_ms(self) -> int:
        """Estimates the cluster's hybrid time from the ballots that this drive has seen.

        The estimate only determines when a check is made. The outcome depends on the chosen state of the register.
        """
        return self._hybrid.tick().hlc

    def follow_ceiling(self) -> None:
        """Advances `hybrid_ms` to the time of the ballot that last raised the acceptor's ceiling.

        The ceiling is a durable upper bound on the ballots that the drive has seen, and is set one lease ahead of such
        a ballot. Call this as soon as it rises, or the estimate lags by the delay.
        """
        seen_ms = self._acceptor.control.ceiling_ms - self._acceptor.limits.ceiling_lease_ms
        self._hybrid.advance_past(Ballot(seen_ms, 0, 0))
