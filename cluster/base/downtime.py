"""Keeps the time for which a node seems to have been stopped in doubt, because its clock may be ahead (ADR 22).

All times are in milliseconds, and `now_ms` is steady time.
"""

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from cluster.base.clock import MAX_SKEW_MS
from cluster.base.clock_trust import ORDINARY_DOWNTIME_MS

_MAX_DOWNTIMES = 100
_REGULAR_DOWNTIME_MS = 35 * 86_400_000  # that of a machine which runs once a month


class Downtime(msgspec.Struct, frozen=True):
    """A downtime that is in doubt."""

    size_ms: int
    ends_ms: int  # when the doubt ends; in a stored one, counted from the moment of storing


class DowntimeDoubt:
    """The downtimes that nobody has confirmed. Each is in doubt until as much time has passed again.

    They are kept apart from the jumps of JumpDetector, because most are real. A clock that is set back into one has
    therefore still jumped back.
    """

    def __init__(self, trusted_offset_ms: int) -> None:
        """`trusted_offset_ms` is that of the JumpDetector, here and in `read`."""
        self._trusted_offset_ms = trusted_offset_ms
        self._pending: list[Downtime] = []

    def read(self, trusted_offset_ms: int, now_ms: int) -> int:
        """Returns how much of the trusted time is downtime that is still in doubt."""
        self._pending = [downtime for downtime in self._pending if now_ms < downtime.ends_ms]
        self._take_back(self._trusted_offset_ms - trusted_offset_ms)
        self._trusted_offset_ms = trusted_offset_ms
        return sum(downtime.size_ms for downtime in self._pending)

    def add(self, size_ms: int, now_ms: int) -> None:
        """Doubts a downtime that has just ended, unless clocks may differ by that much anyway."""
        if size_ms <= MAX_SKEW_MS:
            return
        if len(self._pending) >= _MAX_DOWNTIMES:
            size_ms += self._pending.pop().size_ms
        self._pending.append(Downtime(size_ms, now_ms + size_ms))

    def accept(self) -> None:
        """Takes all downtimes as real."""
        self._pending = []

    def save(self, now_ms: int) -> tuple[Downtime, ...]:
        """Returns the downtimes for `restore`."""
        return tuple(
            replace(downtime, ends_ms=downtime.ends_ms - now_ms) for downtime in self._pending
        )

    def restore(self, saved: Sequence[Downtime], stopped_ms: int, now_ms: int) -> None:
        """Continues from what `save` returned, which seems to have been `stopped_ms` ago.

        A regular downtime counts as waiting time, or a machine that runs once a week would fall ever further behind.
        A longer one counts only as a day, so that a second date that is far ahead cannot confirm the first.
        """
        waited_ms = max(stopped_ms, 0)
        if waited_ms > _REGULAR_DOWNTIME_MS:
            waited_ms = ORDINARY_DOWNTIME_MS
        saved_at_ms = now_ms - waited_ms
        self._pending = [
            replace(downtime, ends_ms=saved_at_ms + downtime.ends_ms) for downtime in saved
        ]
        self.add(stopped_ms, now_ms)

    def _take_back(self, back_ms: int) -> None:
        """Subtracts a correction of the clock from the downtimes, beginning with the latest."""
        while self._pending and back_ms > MAX_SKEW_MS:
            downtime = self._pending.pop()
            back_ms -= downtime.size_ms
            if back_ms < -MAX_SKEW_MS:  # a part of it remains
                taken_ms = downtime.size_ms + back_ms
                self._pending.append(Downtime(-back_ms, downtime.ends_ms - taken_ms))
