"""Decides how long a walk over rows rests after a page. Pure."""

# Relative to the time of the page. Some work stays: a full drive lacks rows until it has room again.
_REST, _REST_AFTER_WORK = 100.0, 3.0


class WalkPace:
    """A walk hurries while it has a reason to expect work. Otherwise it spreads its pages over `period` seconds."""

    def __init__(self, period: float, longest_rest: float) -> None:
        self._period, self._longest = period, longest_rest
        self._hurried = 0  # passes, with the present one
        self._pages = self._pages_before = 0  # of this pass so far, and of the last one

    def hurry(self) -> None:
        """Hurries through the rest of this pass, and through a whole further one."""
        self._hurried = 2

    def rest(self, seconds: float, *, had_work: bool, is_last: bool) -> float:
        """Seconds to rest after a page that took so long."""
        self._pages += 1
        if had_work:
            self.hurry()
        if is_last:
            self._hurried, self._pages_before, self._pages = (
                max(0, self._hurried - 1),
                self._pages,
                0,
            )
            return self._longest
        rest = (_REST_AFTER_WORK if had_work else _REST) * seconds
        if not self._hurried:
            rest = max(rest, self._period / max(self._pages, self._pages_before))
        return min(rest, self._longest)
