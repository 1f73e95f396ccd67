"""Lets periodic tasks share their wake-ups. On an idle node a wake-up costs more than the work that follows it."""

import math

import trio


def shared_deadline(now: float, seconds: float) -> float:
    """The end of a pause of at most `seconds`. A pause of a second or more ends at a full second of the clock."""
    due = now + seconds
    return math.floor(due) if 1 <= seconds < math.inf else due


async def sleep_at_most(seconds: float) -> None:
    """Sleeps until the shared deadline."""
    await trio.sleep_until(shared_deadline(trio.current_time(), seconds))
