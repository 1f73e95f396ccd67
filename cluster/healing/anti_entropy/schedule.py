"""Decides when the next page of an anti-entropy scan is due."""

# The delay after a page, as a multiple of the time that it took. It applies even on an idle node, because some
# differences persist: a full drive lacks rows until it has free space again.
_SPACING = 100.0
_SPACING_AFTER_WORK = 3.0
_LONGEST_INTERVALS = 10  # the longest delay between two pages, in units of `interval`


class ScanSchedule:
    """The schedule of one scan: fast while differences are likely, and otherwise one pass in `period` seconds."""

    def __init__(self, period: float, interval: float, now: float, phase: float) -> None:
        """Creates a schedule with `interval` seconds between passes. `phase` (0 to 1) staggers a node's drives."""
        self._period = period
        self._interval = interval
        self._hurried = 0  # fast passes left, including the current one
        self._pages = self._pages_before = 0  # in this pass and in the previous one
        self.due = now + phase * _LONGEST_INTERVALS * interval

    def hurry(self) -> None:
        """Runs the rest of this pass, and the whole next pass, at the fast rate."""
        if not self._hurried:
            self.due = 0.0
        self._hurried = 2

    def skip_routine(self, now: float) -> None:
        """Postpones the next page, unless differences are likely."""
        if not self._hurried:
            self.due = max(self.due, now + self._interval)

    def note_failure(self, now: float) -> None:
        """Schedules another attempt at a page that has failed."""
        self.due = now + self._interval

    def note_page(self, seconds: float, now: float, *, had_work: bool, is_last: bool) -> None:
        """Schedules the next page after one that took `seconds`.

        While the scan is hurried, the delay is a multiple of that time. Otherwise the pages are spread evenly over the
        period, assuming that there are as many as in the previous pass. A new pass begins after one interval.
        """
        self._pages += 1
        if had_work:
            self.hurry()
        wait = min((_SPACING_AFTER_WORK if had_work else _SPACING) * seconds, self._interval)
        if is_last:
            self._hurried = max(0, self._hurried - 1)
            self._pages_before = self._pages
            self._pages = 0
            wait = self._interval
        elif not self._hurried:
            even = self._period / max(self._pages, self._pages_before)
            wait = max(wait, min(even, _LONGEST_INTERVALS * self._interval))
        self.due = now + wait
