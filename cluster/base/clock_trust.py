"""Decides how far a wall clock can be trusted to expire data and to date retention periods (ADR 22).

A clock is trusted if it has not jumped and agrees with the majority. It is described by its offset from this process's
steady clock (`Runtime.steady_ms`), so a reading stays valid until that wall clock is set. All times are in
milliseconds.
"""

from collections.abc import Collection, Sequence

import msgspec
from msgspec.structs import replace

from cluster.base.clock import MAX_SKEW_MS

SETTLING_MS = 3_600_000  # the longest time for which a backward jump is in doubt
# Steps of a clock that follow each other within this time count as one jump.
SAME_JUMP_MS = 15 * 60_000
# 1 January 2025. This software is younger, so a clock that shows an earlier date has not been set.
FIRST_DATE_MS = 1_735_689_600_000
# The most by which a retention period is lengthened because the clock may be behind.
MAX_MARGIN_MS = 86_400_000
# Up to this much downtime delays expiry without a warning.
ORDINARY_DOWNTIME_MS = 86_400_000
_MAX_PENDING_JUMPS = 100
_UNITS = (("days", 86_400_000), ("hours", 3_600_000), ("minutes", 60_000))


class ClockReading(msgspec.Struct, frozen=True):
    """An observation of one node's wall clock."""

    offset_ms: int  # from this process's steady clock
    # How far it has jumped since it was last trusted. The value is negative for a backward jump.
    jumped_ms: int = 0
    # For how long its node only seems to have been stopped (cluster.base.downtime), or None if the node has not said.
    downtime_ms: int | None = 0

    @property
    def is_steady(self) -> bool:
        """Whether its node has no reason of its own to doubt it."""
        return self.jumped_ms == 0 and self.downtime_ms == 0

    def agrees_with(self, other: ClockReading) -> bool:
        """Returns whether both clocks show the same time, within MAX_SKEW_MS."""
        return abs(self.offset_ms - other.offset_ms) <= MAX_SKEW_MS


class ClockVerdict(msgspec.Struct, frozen=True):
    """What a node may conclude from its wall clock. The defaults describe a trusted clock.

    Attributes:
        doubt: Why the clock is not trusted, and what to do. It is empty if the clock is trusted, or if `ahead_ms` is
            only an ordinary downtime.
        ahead_ms: How far the clock may be ahead, or None if no period may end by it.
        behind_ms: How far the clock may be behind, or None if no period may begin by it.
        lag_ms: How far the clock may be behind, however far that is. Credentials expire that much earlier.
        lead_ms: How far a clock in doubt may be ahead. What a policy grants from a date begins that much later.
    """

    doubt: str = ""
    ahead_ms: int | None = 0
    behind_ms: int | None = 0
    lag_ms: int = 0
    lead_ms: int = 0

    def earliest_ms(self, wall_ms: int) -> int | None:
        """Returns a date that has been reached even if the clock is wrong, or None if there is none."""
        return None if self.ahead_ms is None else wall_ms - self.ahead_ms

    def latest_ms(self, wall_ms: int) -> int | None:
        """Returns a date that has not been passed even if the clock is wrong, or None if there is none."""
        return None if self.behind_ms is None else wall_ms + self.behind_ms


class ForwardJump(msgspec.Struct, frozen=True):
    """A forward jump that is in doubt until as much time has passed as it has skipped."""

    size_ms: int
    happened_ms: int  # steady time; in a stored jump, the date after the jump


class JumpDetector:
    """Detects jumps of this node's wall clock, and ends the doubt about each after a waiting time.

    Each forward jump has its own waiting time, so a clock that is corrected at every boot does not fall further and
    further behind. In all methods, `now_ms` is steady time.
    """

    def __init__(self, offset_ms: int, now_ms: int) -> None:
        """Starts with `offset_ms` as the offset of a correct wall clock."""
        self._expected_ms = offset_ms  # the trusted offset plus the pending jumps
        self._pending: list[ForwardJump] = []
        # The offset near which the clock has stayed, and since when.
        self._stable_ms = offset_ms
        self._stable_since_ms = now_ms

    @property
    def trusted_offset_ms(self) -> int:
        """The offset of the wall clock without the jumps that were in doubt at the last `read`."""
        return self._expected_ms - self._pending_ms()

    def read(self, offset_ms: int, now_ms: int) -> ClockReading:
        """Returns the reading for the wall clock's current offset.

        A jump is reported until the clock returns to the trusted time, or for as long as the jump is. A backward jump
        is reported for at most SETTLING_MS, unless it leads to a date before FIRST_DATE_MS.
        """
        if abs(offset_ms - self._stable_ms) > MAX_SKEW_MS:
            self._stable_ms = offset_ms
            self._stable_since_ms = now_ms
        # A forward jump is trusted once as much time has passed as it has skipped.
        self._pending = [jump for jump in self._pending if now_ms - jump.happened_ms < jump.size_ms]
        trusted_ms = self.trusted_offset_ms
        if now_ms + offset_ms < FIRST_DATE_MS:
            # The clock has not been set, which counts as a backward jump for as long as it lasts.
            known_ms = max(trusted_ms, FIRST_DATE_MS - now_ms)
            return ClockReading(offset_ms, offset_ms - known_ms)

        step_ms = offset_ms - self._expected_ms
        stable_for_ms = now_ms - self._stable_since_ms
        if now_ms + trusted_ms < FIRST_DATE_MS:
            # The first date that the node ever learns contradicts nothing, like the date at a start.
            self.accept(offset_ms, now_ms)
        elif offset_ms < trusted_ms - MAX_SKEW_MS:
            # The clock has jumped back to before the trusted time.
            if stable_for_ms < min(trusted_ms - offset_ms, SETTLING_MS):
                return ClockReading(offset_ms, offset_ms - trusted_ms)
            self.accept(offset_ms, now_ms)
        elif step_ms > MAX_SKEW_MS:
            self._add_jump(step_ms, now_ms)
        elif step_ms < -MAX_SKEW_MS:
            self._undo_jumps(-step_ms)
        elif stable_for_ms >= SETTLING_MS:
            # Small corrections add up to a jump only within this time.
            self._expected_ms = self._stable_ms = offset_ms
            self._stable_since_ms = now_ms
        return ClockReading(offset_ms, self._pending_ms())

    def accept(self, offset_ms: int, now_ms: int) -> None:
        """Trusts this offset from now on, unless the clock has not been set."""
        if now_ms + offset_ms < FIRST_DATE_MS:
            return
        self._expected_ms = self._stable_ms = offset_ms
        self._stable_since_ms = now_ms
        self._pending = []

    def doubt(self, size_ms: int, now_ms: int) -> None:
        """Treats a trusted clock as if it had just jumped forward by `size_ms`."""
        self._pending = [ForwardJump(size_ms, now_ms)]

    def save(self, now_ms: int) -> tuple[int, list[ForwardJump]]:
        """Returns the date without any backward jump that is in doubt, and the pending jumps, dated by it."""
        jumps = [
            replace(jump, happened_ms=jump.happened_ms + self._expected_ms)
            for jump in self._pending
        ]
        return now_ms + self._expected_ms, jumps

    def restore(self, saved_ms: int, jumps: Sequence[ForwardJump], now_ms: int) -> None:
        """Continues from what `save` returned before a restart. Call it before the first `read`.

        A later date than the saved one is taken as downtime, which counts as waiting time. An earlier date either
        undoes the jumps that lie after it, or is a backward jump.
        """
        wall_ms = now_ms + self._expected_ms
        trusted_date_ms = saved_ms - sum(jump.size_ms for jump in jumps)
        if trusted_date_ms < FIRST_DATE_MS:
            return
        if wall_ms < trusted_date_ms - MAX_SKEW_MS:
            self._expected_ms = saved_ms - now_ms
        else:
            jumps = [jump for jump in jumps if jump.happened_ms <= wall_ms + MAX_SKEW_MS]
        self._pending = [
            replace(jump, happened_ms=jump.happened_ms - self._expected_ms) for jump in jumps
        ]

    def _pending_ms(self) -> int:
        """Returns the total size of the forward jumps that are still in doubt."""
        return sum(jump.size_ms for jump in self._pending)

    def _add_jump(self, size_ms: int, now_ms: int) -> None:
        """Records a forward jump. It is merged with the previous one if that is recent, or if there are too many."""
        self._expected_ms += size_ms
        if self._pending:
            is_same_jump = now_ms - self._pending[-1].happened_ms < SAME_JUMP_MS
            if is_same_jump or len(self._pending) >= _MAX_PENDING_JUMPS:
                size_ms += self._pending.pop().size_ms
        self._pending.append(ForwardJump(size_ms, now_ms))

    def _undo_jumps(self, back_ms: int) -> None:
        """Subtracts a backward step from the pending jumps, beginning with the latest."""
        self._expected_ms -= back_ms
        while self._pending and back_ms > MAX_SKEW_MS:
            jump = self._pending.pop()
            back_ms -= jump.size_ms
            if back_ms < -MAX_SKEW_MS:  # only a part of this jump is undone
                self._pending.append(replace(jump, size_ms=-back_ms))


def has_steady_majority(clock: ClockReading, heard: Collection[ClockReading], nodes: int) -> bool:
    """Returns whether most of the cluster's `nodes` show the time of `clock` without a jump or a downtime in doubt.

    Nothing less confirms either, because a bad time server moves all of its clients, also those that start with it.
    """
    steady = [other for other in heard if other.is_steady and clock.agrees_with(other)]
    return 2 * len(steady) > nodes


def find_shared_doubt(
    clock: ClockReading, others: Collection[ClockReading], nodes: int
) -> tuple[int, int]:
    """Returns the smallest forward jump, and the smallest downtime, by which `others` have reached the time of `clock`.

    Each is 0 if there is none, or if a majority of the cluster's `nodes` has that time without doubt.
    """
    if has_steady_majority(clock, [clock, *others], nodes):
        return 0, 0
    agreeing = [other for other in others if clock.agrees_with(other)]
    jumps_ms = [other.jumped_ms for other in agreeing if other.jumped_ms > 0]
    downtimes_ms = [other.downtime_ms for other in agreeing if other.downtime_ms]
    return min(jumps_ms, default=0), min(downtimes_ms, default=0)


def judge_clock(
    clock: ClockReading, heard: Collection[ClockReading], nodes: int, now_ms: int
) -> ClockVerdict:
    """Returns the verdict on a clock. Its `doubt` is the end of the sentence "The clock ...".

    `heard` holds the readings of all known clocks, including this one. `now_ms` is steady time.

    A clock is doubted if it has not been set, if it has jumped or shows a downtime, or if another one disagrees with it
    and those that agree are no majority of the cluster's `nodes`, reachable or not.
    """
    differences = sorted(
        clock.offset_ms - other.offset_ms for other in heard if not clock.agrees_with(other)
    )
    agreeing = len(heard) - len(differences)
    if differences and 2 * agreeing <= nodes:
        ahead_ms = differences[len(differences) // 2]  # the median
        others = "another node's" if len(differences) == 1 else "those of other nodes"
        direction = "ahead of" if ahead_ms > 0 else "behind"
        doubt = (
            f"is {_format_duration(ahead_ms)} {direction} {others}. Synchronize the clocks by NTP"
        )
        behind_ms = max(0, -differences[0], -clock.jumped_ms)
        # A COMPLIANCE retention that is far too long cannot be undone either.
        is_near = max(behind_ms, ahead_ms) <= MAX_MARGIN_MS
        lag_ms, lead_ms = _find_error_bounds(clock, differences)
        return ClockVerdict(doubt, None, behind_ms if is_near else None, lag_ms, lead_ms)
    if now_ms + clock.offset_ms < FIRST_DATE_MS:
        return ClockVerdict("has not been set. Synchronize it by NTP", None, None, -clock.jumped_ms)
    downtime_ms = clock.downtime_ms or 0
    if not clock.jumped_ms and downtime_ms <= ORDINARY_DOWNTIME_MS:
        return ClockVerdict(ahead_ms=downtime_ms)
    advice = (
        "Correct it if it is wrong. If it is right, it is trusted again within {}, or as soon as you run "
        "`storectl node accept-clock` on that node"
    )
    if not clock.jumped_ms:
        size = _format_duration(downtime_ms)
        doubt = f"has jumped forward by {size}, unless the node was stopped for that long. {advice.format(size)}"
        return ClockVerdict(doubt, downtime_ms, 0, lead_ms=downtime_ms)
    size_ms = abs(clock.jumped_ms)
    if clock.jumped_ms > 0:
        doubt = f"has jumped forward by {_format_duration(size_ms)}. {advice.format(_format_duration(size_ms))}"
        return ClockVerdict(doubt, size_ms + downtime_ms, 0, lead_ms=size_ms + downtime_ms)
    waiting = _format_duration(min(size_ms, SETTLING_MS))
    doubt = f"has jumped back by {_format_duration(size_ms)}. {advice.format(waiting)}"
    return ClockVerdict(doubt, None, size_ms if size_ms <= MAX_MARGIN_MS else None, size_ms)


def _find_error_bounds(clock: ClockReading, differences: Sequence[int]) -> tuple[int, int]:
    """Returns how far a clock may be behind and ahead, given how far it is ahead of those that disagree, in order.

    A clock that has not jumped yields only to a difference that two others show.
    """
    witnesses = 1 if clock.jumped_ms else 2
    if len(differences) < witnesses:
        return 0, 0
    lag_ms = max(0, -differences[witnesses - 1], -clock.jumped_ms)
    lead_ms = max(0, differences[-witnesses], clock.jumped_ms)
    return lag_ms, lead_ms


def _format_duration(ms: int) -> str:
    """Formats the magnitude of a time in the largest unit in which it rounds to at least 2."""
    for unit, length in _UNITS:
        if abs(ms) >= 1.9 * length:
            return f"{abs(ms) / length:.0f} {unit}"
    return f"{abs(ms) / 1000:.0f} seconds"
