"""Measures time for one drive: when garbage and reference checks are due, and how old ballots and data ids are."""

from collections.abc import Callable

from cluster.base.clock import Ballot, HybridClock
from cluster.drives.index.group_commit import GroupCommit
from cluster.register.acceptor import Acceptor

_SAVE_MS = 1000  # a restart delays what is due by at most this much


class DriveClock:
    """A clock that advances at the rate of real time, and does not go back when the drive is opened again.

    It does not follow the wall clock or the peers while the process runs, so no jump shortens a grace period. It is
    stored with the due times that were taken from it, so these still come after a start with a wrong date.
    """

    def __init__(
        self, acceptor: Acceptor, commits: GroupCommit, steady_ms: Callable[[], int]
    ) -> None:
        self._acceptor, self._commits, self._steady_ms = acceptor, commits, steady_ms
        self._lead_ms = max(0, acceptor.control.clock_ms - steady_ms())
        self._hybrid = HybridClock(steady_ms, 0)
        self.hybrid_ms()  # the estimate continues from the stored ceiling

    def now_ms(self) -> int:
        """The time to compare due times with."""
        return self._steady_ms() + self._lead_ms

    def due_in(self, delay_ms: int) -> int:
        """A due time for an entry that the caller adds to the open batch."""
        now_ms, control = self.now_ms(), self._acceptor.control
        if now_ms >= control.clock_ms + _SAVE_MS:
            control.clock_ms = now_ms
            self._commits.batch.ctl["clock_ms"] = b"%d" % now_ms
        return now_ms + delay_ms

    def hybrid_ms(self) -> int:
        """An estimate of the cluster's hybrid time, from the ballots that this drive has seen.

        It only tells when a question is worth asking; the chosen state of a register decides.
        """
        seen_ms = self._acceptor.control.ceiling_ms - self._acceptor.limits.ceiling_lease_ms
        self._hybrid.advance_past(Ballot(seen_ms, 0, 0))
        return self._hybrid.tick().hlc
