"""Tracks the progress of a drive's scrub, and spreads the work evenly over the scrub period. Performs no I/O.

A scan covers the files that are not shards, the rows of registers, and then the shards in the order in which they were
written. It starts at a random shard, which stays the same from scan to scan, so that the drives of a cluster read
different objects at any time.
"""

from random import Random
from typing import TypeAlias

import msgspec

from cluster.base.ids import NO_DATA_ID, DataId
from cluster.drives.drive import ScrubStatus
from cluster.drives.scrub_window import ScrubWindow

ROWS, LATE_SHARDS, EARLY_SHARDS, OVER = range(4)  # the phases of a scan, in order
ScrubCursor: TypeAlias = tuple[int, bytes]  # the phase, and the position within it
_START: ScrubCursor = (ROWS, b"")
RESTART = -1  # differs from every request of the cluster, so that a new scan is due
_MARKS = 16  # timestamps that are recorded during one scan
_SAMPLE_SECONDS = 30.0  # of work on shards, after which their rate is extrapolated
_SHARE = 0.9  # of the period is planned for a scan; the rest absorbs delays
_LEAST_SHARE = 1 / 16  # of the period is the minimum time between the starts of two scans


class ScrubCheckpoint(msgspec.Struct, array_like=True):
    """The progress of the current scan, as stored in the drive's index.

    In all methods, `period_ms` is the time within which all data must be verified.
    """

    begun_ms: int = 0
    request: int = 0  # the operator's request that this scan serves
    is_urgent: bool = False  # an urgent scan is limited only by the throttle
    origin: DataId = NO_DATA_ID  # the shard at which a scan begins
    cursor: ScrubCursor = (OVER, b"")
    done: int = 0  # bytes
    total: int = 0
    corruptions: int = 0
    marks: list[tuple[ScrubCursor, int]] = []  # cursors that this scan has passed, and when
    before: list[tuple[ScrubCursor, int]] = []  # the marks of the last complete scan
    newest: DataId = NO_DATA_ID  # the last shard to scan, so that new writes cannot prolong it
    # The file and the offset that are read next, before the first row. An empty name stands for the first file.
    file_cursor: tuple[str, int] | None = None
    # The shards after the cursor are read in batches, each in the order of the disk. This is the last data id of the
    # current batch, and the address below which its files are verified.
    batch: tuple[DataId, int] | None = None
    worked_seconds: float = 0.0  # in this scan, including the delays of the throttle
    before_shards: tuple[float, int] = (0.0, 0)  # `worked_seconds` and `done` after the last row
    needed_seconds: float = 0.0  # the estimate of `worked_seconds` for a whole scan

    @property
    def is_serving_request(self) -> bool:
        """Whether an urgent scan is in progress."""
        return self.is_urgent and self.cursor[0] != OVER

    def begin(
        self, now_ms: int, request: int, ends: tuple[DataId, DataId] | None, rng: Random
    ) -> None:
        """Begins a new scan. `ends` holds the oldest and the newest shard, or None if the drive has no shards."""
        # A repair may restart the scan for whose findings an operator is waiting.
        if not (self.request == RESTART and self.is_serving_request):
            self.corruptions = 0
        self.is_urgent = request != self.request
        self.request = request
        self.begun_ms = now_ms
        self.cursor = _START
        self.batch = None
        self.done = 0
        self.worked_seconds = 0.0
        self.total = 0
        self.marks = [(_START, now_ms)]
        self.newest = NO_DATA_ID if ends is None else ends[1]
        if ends is None:
            self.before = self.before or self.marks.copy()  # a new drive: there is nothing to check
        elif self.origin == NO_DATA_ID:
            first, last = (int.from_bytes(end, "big") for end in ends)
            self.origin = DataId(rng.randint(first, last).to_bytes(16, "big"))

    def reach(self, cursor: ScrubCursor, now_ms: int) -> bool:
        """Records that everything before `cursor` is verified. Returns whether the remaining bytes need a recount."""
        is_next_phase = cursor[0] != self.cursor[0]
        self.cursor = cursor
        self.batch = None
        is_marked = self.done * _MARKS >= self.total * len(self.marks)
        if is_marked and len(self.marks) < 2 * _MARKS:
            self.marks.append((cursor, now_ms))
        return is_next_phase or is_marked or self.done >= self.total

    def note_work(self, seconds: float) -> None:
        """Records working time.

        Only the rate of shards is extrapolated, because rows are much slower for their size.
        """
        self.worked_seconds += seconds
        if self.cursor[0] == ROWS:
            self.before_shards = self.worked_seconds, self.done
        took = self.worked_seconds - self.before_shards[0]
        size = self.done - self.before_shards[1]
        if took >= _SAMPLE_SECONDS and size > 0:
            self.needed_seconds = self.worked_seconds + (self.total - self.done) * took / size
        self.needed_seconds = max(self.needed_seconds, self.worked_seconds)

    def finish(self) -> None:
        """Records the end of the scan."""
        self.cursor = (OVER, b"")
        self.before = self.marks
        self.marks = []
        self.needed_seconds = self.worked_seconds

    def limit_to(self, now_ms: int) -> None:
        """Clamps future timestamps, left by a wrong clock, to the present. Otherwise the scan would wait for them."""
        latest = self.marks or self.before
        if self.begun_ms > now_ms or (latest and latest[-1][1] > now_ms):
            self.begun_ms = min(self.begun_ms, now_ms)
            self.marks = [(cursor, min(at_ms, now_ms)) for cursor, at_ms in self.marks]
            self.before = [(cursor, min(at_ms, now_ms)) for cursor, at_ms in self.before]

    def next_ms(self, period_ms: int, window: ScrubWindow | None = None) -> int:
        """Returns the earliest start of the next scan, unless an operator requests one."""
        earliest = self.begun_ms + int(_LEAST_SHARE * period_ms)
        due = self.begun_ms + period_ms
        if window is None:
            return earliest
        opening = window.last_opening_ms(due)
        return opening if opening >= earliest else due

    def spacing_seconds(self, moved: int, now_ms: int, period_ms: int) -> float:
        """Returns the time to allot to `moved` bytes, so that the scan ends on schedule and not much earlier."""
        left = self.total - self.done
        if self.is_urgent or left <= 0:
            return 0.0
        left_ms = self.begun_ms + _SHARE * period_ms - now_ms
        return max(0.0, left_ms / 1000 * moved / (left + moved))

    def late_seconds(self, now_ms: int, period_ms: int) -> float:
        """Returns by how many seconds the scan is overdue."""
        return max(0.0, (now_ms - self.begun_ms - period_ms) / 1000)

    def status(self, now_ms: int, period_ms: int, window: ScrubWindow | None = None) -> ScrubStatus:
        """Returns the status of the scan that is shown to operators."""
        if not self.begun_ms:
            return ScrubStatus(checked_ms=None, begun_ms=0, share=0.0, end_ms=None, corruptions=0)
        is_over = self.cursor[0] == OVER
        share = 1.0 if is_over else min(self.done / max(self.total, 1), 0.999)
        end_ms = None
        if not is_over and self.is_urgent:
            end_ms = now_ms + int((now_ms - self.begun_ms) * (1 / share - 1)) if share else None
        elif not is_over and window is not None:
            left_ms = int(1000 * (self.needed_seconds - self.worked_seconds))
            end_ms = window.end_ms(now_ms, left_ms) if left_ms else None
        elif not is_over:
            end_ms = max(now_ms, self.begun_ms + int(_SHARE * period_ms))
        return ScrubStatus(
            checked_ms=self._checked_ms(),
            begun_ms=self.begun_ms,
            share=share,
            end_ms=end_ms,
            corruptions=self.corruptions,
            needed_seconds=round(self.needed_seconds),
            is_window_too_short=window is not None
            and window.is_too_short(int(1000 * self.needed_seconds), period_ms),
        )

    def _checked_ms(self) -> int | None:
        """Returns the time since which all data has been verified or written, or None if some never was verified.

        Data that this scan has not reached yet was verified by the previous scan.
        """
        passed = [at_ms for cursor, at_ms in self.before if tuple(cursor) <= tuple(self.cursor)]
        if self.cursor[0] == OVER and self.before:
            return self.before[0][1]
        return passed[-1] if passed else None
