"""Translates between the hybrid clock, dates, and the text of a date."""

from collections.abc import Callable
from datetime import UTC, datetime

from cluster.node.core import Core
from s3.protocol.dates import MAX_DATE_SECONDS


def calibrate_dates(core: Core) -> Callable[[int], int]:
    """Returns a function that dates a hybrid time. It is exact for the times since the last leap of that clock."""
    history = core.clock_watch.history()
    # The history ignores leaps of up to MAX_SKEW_MS, such as that of a restart.
    error_ms = history.latest_date_ms(core.clock.tick().hlc) - core.runtime.wall_ms()
    return lambda hybrid_ms: history.latest_date_ms(hybrid_ms) - error_ms


def utc_text(time_ms: int) -> str:
    """Formats a time for a message. It is rounded up to a second, so that a limit is itself a valid time."""
    seconds = min(-(-time_ms // 1000), MAX_DATE_SECONDS)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%SZ}"
