"""Decides when a walk over rows does its next page. Pure."""

# Relative to the time of the page. Some work stays: a full drive lacks rows until it has room again.
_REST, _REST_AFTER_WORK = 100.0, 3.0
_CALM_PAUSES = 10  # the longest rest within a pass that expects no work


class WalkPace:
    """A walk hurries while it has a reason to expect work. Otherwise it spreads its pages over `period` seconds."""

    def __init__(self, period: float, pause: float, now: float, phase: float) -> None:
        """`pause`: seconds between two passes. `phase`, 0 to 1, keeps the walks of a node's drives apart."""
        self._period, self._pause = period, pause
        self._hurried = 0  # passes, with the present one
        self._pages = self._pages_before = 0  # of this pass so far, and of the last one
        self.due = now + phase * _CALM_PAUSES * pause

    def hurry(self) -> None:
        """Hurries through the rest of this pass, and through a whole further one."""
        if not self._hurried:
            self.due = 0.0
        self._hurried = 2

    def note_failure(self, now: float) -> None:
        """A page has to be done again."""
        self.due = now + self._pause

    def note_page(self, seconds: float, now: float, *, had_work: bool, is_last: bool) -> None:
        """A page was done, and took so long."""
        self._pages += 1
        if had_work:
            self.hurry()
        rest = min((_REST_AFTER_WORK if had_work else _REST) * seconds, self._pause)
        if is_last:
            self._hurried = max(0, self._hurried - 1)
            self._pages_before, self._pages, rest = self._pages, 0, self._pause
        elif not self._hurried:
            even = self._period / max(self._pages, self._pages_before)
            rest = max(rest, min(even, _CALM_PAUSES * self._pause))
        self.due = now + rest
