"""A timeout that does not hold the lateness of this process against a peer (ADR 104)."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

_STEPS = 40  # more than the turns of the event loop that a handshake takes


@asynccontextmanager
async def move_on_after_waiting(seconds: float) -> AsyncIterator[None]:
    """Like trio.move_on_after, but sleeps in steps, so that the time by which each step is late does not count."""

    async def expire() -> None:
        for _ in range(_STEPS):
            await trio.sleep(seconds / _STEPS)
        nursery.cancel_scope.cancel()

    failures: list[Exception] = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(expire)
        try:
            yield
        except Exception as error:  # noqa: BLE001 - raised below, outside the nursery that would wrap it
            failures.append(error)
        finally:
            nursery.cancel_scope.cancel()
    if failures:
        raise failures.pop()
