"""Tells from the hybrid time of a write how late its real date may be (ADR 22).

The modification time of a write is too early if the wall clock was behind. Its hybrid time plus the *offset* of the
corrected wall clock from the hybrid clock gives the real date. That offset is lost when the hybrid clock leaps, as it
does at the next start, so its changes are recorded. All times are in milliseconds.
"""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Annotated

import msgspec

from cluster.base.clock import MAX_HLC, MAX_SKEW_MS
from cluster.base.clock_trust import SAME_JUMP_MS

MAX_CHANGES = 500  # beyond that, the smallest change is forgotten


class OffsetChange(msgspec.Struct, frozen=True):
    """A change of the wall clock's offset from the hybrid clock.

    A positive step is a correction of a wall clock that was behind. A negative step is a leap of the hybrid clock, or
    a wall clock that was set back.
    """

    hybrid_ms: int  # the last hybrid time with the former offset
    former_offset_ms: int
    step_ms: int

    @property
    def wall_ms(self) -> int:
        """The date after a correction."""
        return self.hybrid_ms + self.former_offset_ms + self.step_ms


class ClockSample(msgspec.Struct, frozen=True):
    """A hybrid time, and the wall clock's offset from it."""

    hybrid_ms: Annotated[int, msgspec.Meta(ge=0, le=MAX_HLC)]
    offset_ms: int


class ClockHistory:
    """The changes of the offset, oldest first, and the latest sample. Both are to be kept across restarts."""

    def __init__(
        self, changes: Sequence[OffsetChange] = (), sample: ClockSample | None = None
    ) -> None:
        self.sample = sample
        self._set_changes(changes)

    def observe(self, hybrid_ms: int, wall_ms: int) -> None:
        """Records a reading of both clocks. Do not call it while the wall clock is known to have gone back.

        A change of the offset by more than MAX_SKEW_MS is added to the history. Smaller changes are ignored.
        """
        offset_ms = wall_ms - hybrid_ms
        last = self._forget_undone(wall_ms) or self.sample or ClockSample(hybrid_ms, offset_ms)
        step_ms = offset_ms - last.offset_ms
        if abs(step_ms) <= MAX_SKEW_MS:
            self.sample = ClockSample(hybrid_ms, last.offset_ms)
            return
        # Before a leap, the hybrid clock has advanced only as far as the wall clock.
        until_ms = max(last.hybrid_ms, min(hybrid_ms, wall_ms - last.offset_ms))
        changes = [*self.changes, OffsetChange(until_ms, last.offset_ms, step_ms)]
        if len(changes) > MAX_CHANGES:
            changes.remove(min(changes, key=lambda change: abs(change.step_ms)))
        self._set_changes(changes)
        self.sample = ClockSample(hybrid_ms, offset_ms)

    def latest_date_ms(self, hybrid_ms: int) -> int:
        """Returns the latest date that a hybrid time may stand for, or 0 before the first reading.

        Nobody knows since when a clock was behind, so a correction applies to all times since the previous one.
        """
        next_change = bisect_left(self.changes, hybrid_ms, key=lambda change: change.hybrid_ms)
        if next_change < len(self.changes):
            return hybrid_ms + self._corrected_offsets_ms[next_change]
        return 0 if self.sample is None else hybrid_ms + self.sample.offset_ms

    def skipped_ms(self, since_wall_ms: int) -> int:
        """Returns by how much the wall clock has been corrected forward in total since the date `since_wall_ms`."""
        return sum(
            change.step_ms
            for change in self.changes
            if change.step_ms > 0 and change.wall_ms > since_wall_ms
        )

    def _forget_undone(self, wall_ms: int) -> ClockSample | None:
        """Forgets the corrections that the wall clock has since taken back, and all changes after them.

        A correction has been taken back if the date that it led to is in the future again. Returns the sample from
        before the first such correction, or None if there is none.
        """
        if self._last_correction_ms <= wall_ms + MAX_SKEW_MS:
            return None
        index, undone = next(
            (index, change)
            for index, change in enumerate(self.changes)
            if change.step_ms > 0 and change.wall_ms > wall_ms + MAX_SKEW_MS
        )
        self._set_changes(self.changes[:index])
        return ClockSample(undone.hybrid_ms, undone.former_offset_ms)

    def _set_changes(self, changes: Sequence[OffsetChange]) -> None:
        """Replaces the changes, and computes for each one the true offset of the hybrid times before it.

        That is the offset at the time, plus the next correction of the wall clock. Corrections that follow each other
        within SAME_JUMP_MS count as one.
        """
        self.changes = tuple(changes)
        corrections = (change.wall_ms for change in changes if change.step_ms > 0)
        self._last_correction_ms = max(corrections, default=0)
        offsets_ms = []
        next_correction_ms = 0
        following: OffsetChange | None = None
        for change in reversed(changes):
            if change.step_ms > 0:
                is_continued = (
                    following is not None
                    and following.step_ms > 0
                    and following.hybrid_ms - change.hybrid_ms < SAME_JUMP_MS
                )
                if not is_continued:
                    next_correction_ms = 0
                next_correction_ms += change.step_ms
            offsets_ms.append(change.former_offset_ms + next_correction_ms)
            following = change
        self._corrected_offsets_ms = offsets_ms[::-1]
