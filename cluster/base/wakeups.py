"""The means by which a task waits for work, instead of polling for it."""

import math
from collections.abc import Awaitable, Callable

import trio

REST_SECONDS = 10.0  # the interval at which an idle process checks what no event reports


class Wakeup:
    """A flag that tells one task to look for work. Unlike a trio.Event, it can be used again and again.

    No call of `set` is lost: if the task is busy, its next `wait` returns at once. Use it only on the Trio thread.
    """

    def __init__(self) -> None:
        self._event = trio.Event()

    def set(self) -> None:
        """Ends the current `wait`, or else the next one."""
        self._event.set()

    async def wait(self, seconds: float = math.inf) -> None:
        """Waits until the flag is set, for at most `seconds`, and clears it."""
        with trio.move_on_after(max(seconds, 0.0)):
            await self._event.wait()
        if self._event.is_set():
            self._event = trio.Event()


def seconds_to_beat(period: float = REST_SECONDS) -> float:
    """Returns the time until Trio's clock next shows a multiple of `period`, which is more than zero.

    Waking a process costs more than most checks do. Checks that wait this long share one wake-up.
    """
    left = period - trio.current_time() % period
    return left if left > period / 1000 else left + period  # rounding must not repeat a beat


def end_at_beat(seconds: float) -> float:
    """Shortens a multiple of REST_SECONDS, so that a wait of that length ends at a beat."""
    return seconds - REST_SECONDS + seconds_to_beat()


async def wait_for_any(*waits: Callable[[], Awaitable[object]], seconds: float = math.inf) -> None:
    """Runs the waits concurrently until one of them returns, for at most `seconds`.

    Other tasks may run before the waits begin. Each must therefore return at once if its event has already occurred,
    as `Wakeup.wait` and `trio.Event.wait` do.
    """

    async def end_after(wait: Callable[[], Awaitable[object]]) -> None:
        await wait()
        nursery.cancel_scope.cancel()

    with trio.move_on_after(max(seconds, 0.0)):
        async with trio.open_nursery() as nursery:
            for wait in waits:
                nursery.start_soon(end_after, wait)
