"""The hours of the week in which drives are scrubbed. Pure. Times are milliseconds of Unix time."""

import itertools
import re
from collections.abc import Iterator
from typing import Annotated

import msgspec

from cluster.base.errors import ConfigError

_MINUTE_MS = 60_000
_DAY_MINUTES = 1440
_DAY_MS = 86_400_000
_WEEK_MS = 7 * 86_400_000
_DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_EPOCH_DAY = _DAYS.index("Thu")
_EVERY_DAY = 0b111_1111
_TIME = r"(?:[01]?[0-9]|2[0-3]):[0-5][0-9]"
_DAY = f"(?:{'|'.join(_DAYS)})"
_RANGE = f"{_DAY}(?:-{_DAY})?"
_SYNTAX = re.compile(rf"(?:({_RANGE}(?:,{_RANGE})*) +)?({_TIME})-({_TIME}|24:00)")


class ScrubWindow(msgspec.Struct, frozen=True, array_like=True):
    """A window that opens at the same time of UTC on some days of the week, and may last into the next day."""

    days: Annotated[int, msgspec.Meta(ge=1, le=_EVERY_DAY)]  # a bitmap, in which bit 0 is Monday
    start_minute: Annotated[int, msgspec.Meta(ge=0, lt=_DAY_MINUTES)]
    minutes: Annotated[int, msgspec.Meta(ge=1, le=_DAY_MINUTES)]

    def __str__(self) -> str:
        days = ",".join(name for weekday, name in enumerate(_DAYS) if self._opens_on(weekday))
        # An end at midnight is shown as 24:00.
        end = (self.start_minute + self.minutes - 1) % _DAY_MINUTES + 1
        hours = "-".join(
            f"{minute // 60:02}:{minute % 60:02}" for minute in (self.start_minute, end)
        )
        return hours if self.days == _EVERY_DAY else f"{days} {hours}"

    def closed_seconds(self, now_ms: int) -> float:
        """Returns the time until the window opens, or 0 while it is open."""
        start_ms, _ = next(self._spans(now_ms))
        return max(0, start_ms - now_ms) / 1000

    def last_opening_ms(self, now_ms: int) -> int:
        """Returns the latest time up to `now_ms` at which the window opens."""
        spans = itertools.islice(self._spans(now_ms - _WEEK_MS), len(_DAYS) + 1)
        return max(start for start, _ in spans if start <= now_ms)

    def end_ms(self, now_ms: int, work_ms: int) -> int:
        """Returns when work ends that begins now, and proceeds only while the window is open."""
        # Whole weeks are skipped, so that the loop runs for at most one week.
        weeks = max(0, work_ms - 1) // self._weekly_ms
        work_ms -= weeks * self._weekly_ms
        spans = self._spans(now_ms)
        while work_ms > 0:
            start, stop = next(spans)
            start = max(start, now_ms)
            now_ms = min(start + work_ms, stop)
            work_ms -= stop - start
        return now_ms + weeks * _WEEK_MS

    def is_too_short(self, work_ms: int, period_ms: int) -> bool:
        """Returns whether work that begins as the window closes may take longer than `period_ms`."""
        spans = itertools.islice(self._spans(0), len(_DAYS))
        return any(self.end_ms(stop, max(work_ms, 1)) > stop + period_ms for _, stop in spans)

    @property
    def _weekly_ms(self) -> int:
        """The time for which the window is open in one week."""
        return self.days.bit_count() * self.minutes * _MINUTE_MS

    def _spans(self, now_ms: int) -> Iterator[tuple[int, int]]:
        """Yields the times of opening and closing without end, beginning with the first closing after `now_ms`."""
        for day in itertools.count(now_ms // _DAY_MS - 1):
            start = day * _DAY_MS + self.start_minute * _MINUTE_MS
            stop = start + self.minutes * _MINUTE_MS
            weekday = (day + _EPOCH_DAY) % 7
            if self._opens_on(weekday) and stop > now_ms:
                yield start, stop

    def _opens_on(self, weekday: int) -> bool:
        return bool(self.days & (1 << weekday))


def parse_scrub_window(text: str) -> ScrubWindow:
    """Parses a text such as "22:00-06:00" or "Mon-Wed,Sat 00:00-24:00". Raises ConfigError."""
    parsed = _SYNTAX.fullmatch(text.strip().title())
    if parsed is None:
        raise ConfigError(
            f"{text!r} is not a scrub window: give hours in UTC, as in '22:00-06:00' or 'Sat,Sun 00:00-24:00'"
        )
    days = 0
    for part in (parsed[1] or "Mon-Sun").split(","):
        first = _DAYS.index(part[:3])
        last = _DAYS.index(part[-3:])
        count = (last - first) % 7 + 1  # a range such as Sat-Mon wraps around the week
        for day in range(first, first + count):
            days |= 1 << (day % 7)
    start, end = (int(time[:-3]) * 60 + int(time[-2:]) for time in parsed.group(2, 3))
    minutes = (end - start - 1) % _DAY_MINUTES + 1  # equal times mean a whole day
    return ScrubWindow(days, start, minutes)
