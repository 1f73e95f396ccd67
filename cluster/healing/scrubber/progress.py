"""Tracks the progress of a drive's scrub, and spreads the work evenly over the scrub period. Performs no I/O.

A scan covers the files that are not shards, the rows of registers, and then the shards in the order in which they were
written. It starts at a random shard, the *origin*, so that the drives of a cluster read different objects at any time.
The *late* shards, from there to the newest, come first, and then the *early* ones up to the origin. The origin stays
the same from scan to scan, so that each shard is verified at regular intervals.
"""

from random import Random

import msgspec

from cluster.base.ids import NO_DATA_ID, DataId
from cluster.drives.drive import ScrubStatus
from cluster.drives.scrub_window import ScrubWindow

ROWS, LATE_SHARDS, EARLY_SHARDS, OVER = range(4)  # the phases of a scan, in order
type ScrubCursor = tuple[int, bytes]  # the phase, and the row key or data id reached in it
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
    # The cluster's last request for a scan when this one began, or RESTART. A new scan is due when the two differ.
    request: int = 0
    is_urgent: bool = False  # an urgent scan is limited only by the throttle
    origin: DataId = NO_DATA_ID  # the shard at which a scan begins
    cursor: ScrubCursor = (OVER, b"")
    done: int = 0  # the bytes that this scan has verified
    total: int = 0  # an estimate of the bytes of the whole scan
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
    def phase(self) -> int:
        """The phase that the scan is in, which is OVER between two scans."""
        return self.cursor[0]

    @property
    def is_serving_request(self) -> bool:
        """Whether an urgent scan is in progress."""
        return self.is_urgent and self.phase != OVER

    def begin(
        self, now_ms: int, request: int, ends: tuple[DataId, DataId] | None, rng: Random
    ) -> None:
        """Begins a new scan, which is urgent if `request` differs from that of the last one.

        `ends` holds the ids of the oldest and the newest shard, or is None if the drive has no shards.
        """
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
        if ends is None:
            self.newest = NO_DATA_ID
            if not self.before:  # a new drive is empty, and so counts as verified
                self.before = self.marks.copy()
            return
        oldest, self.newest = ends
        if self.origin == NO_DATA_ID:
            origin = rng.randint(int.from_bytes(oldest, "big"), int.from_bytes(self.newest, "big"))
            self.origin = DataId(origin.to_bytes(16, "big"))

    def reach(self, cursor: ScrubCursor, now_ms: int) -> bool:
        """Records that everything before `cursor` is verified. Returns whether the remaining bytes need a recount."""
        is_next_phase = cursor[0] != self.phase
        self.cursor = cursor
        self.batch = None
        # A mark is set after each further 1/_MARKS of the bytes. There can be more if `total` was too low.
        is_mark_due = self.done * _MARKS >= self.total * len(self.marks)
        if is_mark_due and len(self.marks) < 2 * _MARKS:
            self.marks.append((cursor, now_ms))
        return is_next_phase or is_mark_due or self.done >= self.total

    def note_work(self, seconds: float) -> None:
        """Adds working time, and estimates anew how long the whole scan needs.

        Only the rate of shards is extrapolated, because rows are much slower for their size.
        """
        self.worked_seconds += seconds
        if self.phase == ROWS:
            self.before_shards = self.worked_seconds, self.done
        row_seconds, row_bytes = self.before_shards
        shard_seconds = self.worked_seconds - row_seconds
        shard_bytes = self.done - row_bytes
        if shard_seconds >= _SAMPLE_SECONDS and shard_bytes > 0:
            left_seconds = (self.total - self.done) * shard_seconds / shard_bytes
            self.needed_seconds = self.worked_seconds + left_seconds
        self.needed_seconds = max(self.needed_seconds, self.worked_seconds)

    def finish(self) -> None:
        """Records the end of the scan."""
        self.cursor = (OVER, b"")
        self.before = self.marks
        self.marks = []
        self.needed_seconds = self.worked_seconds

    def limit_to(self, now_ms: int) -> None:
        """Clamps future timestamps, left by a wrong clock, to the present. Otherwise the scan would wait for them."""
        marks = self.marks or self.before
        has_future_mark = bool(marks) and marks[-1][1] > now_ms
        if self.begun_ms > now_ms or has_future_mark:
            self.begun_ms = min(self.begun_ms, now_ms)
            self.marks = [(cursor, min(at_ms, now_ms)) for cursor, at_ms in self.marks]
            self.before = [(cursor, min(at_ms, now_ms)) for cursor, at_ms in self.before]

    def next_ms(self, period_ms: int, window: ScrubWindow | None = None) -> int:
        """Returns the wall-clock time at which the next scan starts, unless an operator requests one earlier.

        Without a window, a scan spreads its work over the period, so the next one may follow at once. With a window, a
        scan runs at full speed, so the next one waits for the last opening before the period ends.
        """
        earliest = self.begun_ms + int(_LEAST_SHARE * period_ms)
        due = self.begun_ms + period_ms
        if window is None:
            return earliest
        opening = window.last_opening_ms(due)
        return opening if opening >= earliest else due

    def spacing_seconds(self, moved: int, now_ms: int, period_ms: int) -> float:
        """Returns the seconds to allot to the `moved` bytes that were just verified, including the time they took.

        That is their share of the time that is left, so that the scan ends on schedule and not much earlier.
        """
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
        # `total` is an estimate, so a running scan must not appear to be complete.
        share = 1.0 if self.phase == OVER else min(self.done / max(self.total, 1), 0.999)
        needed_ms = int(1000 * self.needed_seconds)
        return ScrubStatus(
            checked_ms=self._checked_ms(),
            begun_ms=self.begun_ms,
            share=share,
            end_ms=self._estimate_end_ms(share, now_ms, period_ms, window),
            corruptions=self.corruptions,
            needed_seconds=round(self.needed_seconds),
            is_window_too_short=window is not None and window.is_too_short(needed_ms, period_ms),
        )

    def _estimate_end_ms(
        self, share: float, now_ms: int, period_ms: int, window: ScrubWindow | None
    ) -> int | None:
        """Returns when the scan, of which `share` is done, will end. It is None if that is unknown or in the past."""
        if self.phase == OVER:
            return None
        if self.is_urgent:  # it goes on at its present rate
            return now_ms + int((now_ms - self.begun_ms) * (1 / share - 1)) if share else None
        if window is not None:
            left_ms = int(1000 * (self.needed_seconds - self.worked_seconds))
            return window.end_ms(now_ms, left_ms) if left_ms else None
        return max(now_ms, self.begun_ms + int(_SHARE * period_ms))

    def _checked_ms(self) -> int | None:
        """Returns the time since which all data has been verified or written, or None if some never was verified.

        Data that this scan has not reached yet was verified by the previous scan.
        """
        if self.phase == OVER and self.before:
            _, last_begun_ms = self.before[0]
            return last_begun_ms
        # The oldest such data lies at the cursor, which the previous scan reached after the last of these marks.
        passed = [at_ms for cursor, at_ms in self.before if tuple(cursor) <= tuple(self.cursor)]
        return passed[-1] if passed else None
