"""Measures how long a task that is ready has to wait for the event loop, which shows an overloaded process."""

import trio

from cluster.base.meters import HistogramMeter

_INTERVAL_SECONDS = 1.0
_LAG = HistogramMeter(
    "event_loop_lag_seconds",
    "How late a timer fired. Each process measures this once a second; "
    "tens of milliseconds mean that it is overloaded.",
)


async def measure_loop_lag() -> None:
    """Runs until cancelled."""
    while True:
        due = trio.current_time() + _INTERVAL_SECONDS
        await trio.sleep_until(due)
        _LAG.observe(trio.current_time() - due)
