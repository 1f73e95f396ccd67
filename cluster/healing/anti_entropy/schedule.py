"""Decides when the next page of an anti-entropy scan is due. Pure."""

# Seconds between two pages for each second that the first took. They apply on an idle node, too, because some
# differences persist: a full drive lacks rows until it has free space again.
_SPACING, _SPACING_AFTER_WORK = 100.0, 3.0
_LONGEST_INTERVALS = 10  # between two pages of a pass that expects no differences


class ScanSchedule:
    """A scan hurries while it has a reason to expect differences. Otherwise it spreads a pass over `period` seconds."""

    def __init__(self, period: float, interval: float, now: float, phase: float) -> None:
        """`interval` is the seconds between two passes. `phase`, from 0 to 1, staggers the drives of a node."""
        self._period, self._interval = period, interval
        self._hurried = 0  # passes, including the current one
        self._pages = self._pages_before = 0  # of this pass so far, and of the last one
        self.due = now + phase * _LONGEST_INTERVALS * interval

    def hurry(self) -> None:
        """Hurries through the rest of this pass, and through the whole next one."""
        if not self._hurried:
            self.due = 0.0
        self._hurried = 2

    def note_failure(self, now: float) -> None:
        """Schedules another attempt at a page that has failed."""
        self.due = now + self._interval

    def note_page(self, seconds: float, now: float, *, had_work: bool, is_last: bool) -> None:
        """Schedules the page after one that took `seconds`."""
        self._pages += 1
        if had_work:
            self.hurry()
        wait = min((_SPACING_AFTER_WORK if had_work else _SPACING) * seconds, self._interval)
        if is_last:
            self._hurried = max(0, self._hurried - 1)
            self._pages_before, self._pages, wait = self._pages, 0, self._interval
        elif not self._hurried:
            even = self._period / max(self._pages, self._pages_before)
            wait = max(wait, min(even, _LONGEST_INTERVALS * self._interval))
        self.due = now + wait
