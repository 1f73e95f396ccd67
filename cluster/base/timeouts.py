"""A timeout that counts only the time for which another server makes this process wait (ADR 104).

It holds neither the lateness of this process against that server, nor the time that it takes to look up its name. When
the first of two name servers is down, every lookup takes five seconds, which is longer than most timeouts.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar

import attrs
import trio

_STEPS = 40  # more than the turns of the event loop that a handshake takes


@attrs.define
class Pauses:
    """The pauses of one timeout that are under way. Any thread may add and remove its own."""

    current: set[object] = attrs.Factory(set)
    has_ended: bool = False


# Tasks inherit these, so a connection that is opened in the background also pauses the timeouts of its initiator.
_ENCLOSING = ContextVar[tuple[Pauses, ...]]("enclosing timeouts", default=())


@asynccontextmanager
async def move_on_after_waiting(seconds: float) -> AsyncIterator[None]:
    """Like trio.move_on_after, but sleeps in steps, so that the time by which each step is late does not count."""
    pauses = Pauses()

    async def expire() -> None:
        steps = 0
        while steps < _STEPS:
            await trio.sleep(seconds / _STEPS)
            if not pauses.current:
                steps += 1
        nursery.cancel_scope.cancel()

    failures: list[Exception] = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(expire)
        running = [outer for outer in _ENCLOSING.get() if not outer.has_ended]
        token = _ENCLOSING.set((*running, pauses))
        try:
            yield
        except Exception as error:  # noqa: BLE001 - raised below, outside the nursery that would wrap it
            failures.append(error)
        finally:
            pauses.has_ended = True
            _ENCLOSING.reset(token)
            nursery.cancel_scope.cancel()
    if failures:
        raise failures.pop()


@asynccontextmanager
async def fail_after_waiting(seconds: float) -> AsyncIterator[None]:
    """Like `move_on_after_waiting`, but raises trio.TooSlowError when the time is over."""
    async with move_on_after_waiting(seconds):
        yield
        return
    raise trio.TooSlowError


def report_pauses_to(pauses: Pauses) -> None:
    """Makes the pauses of this new thread visible to another thread, which waits for it with a timeout of its own."""
    _ENCLOSING.set((pauses,))


@contextmanager
def pausing_timeouts() -> Iterator[None]:
    """Stops the clocks of all timeouts of this module that enclose the block, also from a worker thread of Trio."""
    enclosing = _ENCLOSING.get()
    pause = object()
    for pauses in enclosing:
        pauses.current.add(pause)
    try:
        yield
    finally:
        for pauses in enclosing:
            pauses.current.remove(pause)
