"""Watches the shard writes of one process with a single timer, and remembers which drives they left out (ADR 102)."""

from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import Protocol

import msgspec
import trio

from cluster.base.ids import DriveId
from cluster.base.meters import CounterMeter
from cluster.base.supervision import Background, Emit, Ticker
from cluster.drives.slow_drives import DriveAccess, SlowDrives
from cluster.objects.laggards import BusyClock, LagDetector

_TICK_SECONDS = 0.05
REMEMBERED_SECONDS = 30.0  # for which a drive is reported after a write has left it out

_LEFT_OUT = CounterMeter(
    "shards_left_out_total",
    "Shards that writes did not store because their drive was unavailable, full, or far slower than the others.",
)


class DriveFarSlower(msgspec.Struct, frozen=True):
    """Event: writes no longer wait for a drive, because it or the link to it is far slower than the others."""

    drive: str


class WatchedWrite(Protocol):
    """The shard writes of one body."""

    @property
    def is_busy(self) -> bool:
        """Whether any drive has blocks to write."""
        ...

    def find_laggards(self, now: float) -> Iterable[DriveId]:
        """Returns the drives that hold up this write, and have been far busier than its other drives."""
        ...

    def review(self, slow: Collection[DriveId], seconds: float, now: float) -> None:
        """Drops the drives that are not worth waiting for, `seconds` after the last review."""
        ...


class WriteMonitor:
    """The observer of all shard writes of one process. Its task runs only while there are any."""

    def __init__(
        self, nursery: Background, emit: Emit, slow_drives: SlowDrives, lag_seconds: float
    ) -> None:
        self._emit = emit
        self.slow_drives = slow_drives
        self._lags = LagDetector(slow_drives, lag_seconds)
        self.clocks = defaultdict[DriveId, BusyClock](BusyClock)
        self.laggards: set[DriveId] = set()  # at the last review
        self._writes: dict[WatchedWrite, None] = {}  # ordered, so that a simulation repeats
        self._ticker = Ticker(nursery, _TICK_SECONDS, self._review)
        self._left_out_at: dict[DriveId, float] = {}

    def watch(self, write: WatchedWrite) -> None:
        """Reviews a write regularly, until it is no longer busy."""
        self._writes[write] = None
        self._ticker.start()

    def note_left_out(self, drives: Collection[DriveId]) -> None:
        """Records that a body has been committed without the shards of these drives."""
        _LEFT_OUT.add(len(drives))
        self._left_out_at.update(dict.fromkeys(drives, trio.current_time()))

    def list_left_out(self, now: float) -> dict[DriveId, int]:
        """Returns the drives that were left out within REMEMBERED_SECONDS, each with the milliseconds since."""
        ages = ((drive, now - time) for drive, time in self._left_out_at.items())
        return {drive: int(1000 * age) for drive, age in ages if age < REMEMBERED_SECONDS}

    def _review(self, now: float) -> bool:
        """Charges the laggards of all writes with one tick, and lets the writes drop slow drives.

        A tick counts the same however late it comes, so that a stall of this process is not blamed on a drive. Returns
        whether any write is left to watch.
        """
        self._writes = {write: None for write in self._writes if write.is_busy}
        self.laggards = {drive for write in self._writes for drive in write.find_laggards(now)}
        for drive in sorted(self.laggards):
            if self._lags.note_lag(drive, _TICK_SECONDS, now):
                self._emit(DriveFarSlower(drive.hex()[:8]))
        slow = self.slow_drives.find(DriveAccess.SHARD_WRITE, now)
        for write in self._writes:
            write.review(slow, _TICK_SECONDS, now)
        return bool(self._writes)


def merge_left_out(ages: Iterable[tuple[bytes, int]]) -> dict[bytes, int]:
    """Returns the lowest age of each drive, given the items of `list_left_out` from several processes."""
    # The last item of a drive wins, and in this order that is its lowest age.
    return dict(sorted(ages, reverse=True))
