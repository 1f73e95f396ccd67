"""Runs a simulation deterministically in virtual time.

Trio's scheduler shuffles each batch of runnable tasks with a private Random. Seeding it, as
hypothesis-trio does, and using a VirtualClock make a run a function of its seed. A run has no
threads, sockets or real clocks, which determinism.py enforces. `SimRuntime.offload` runs inline, and
`wall_ms` is virtual.
"""

import hashlib
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

import attrs
import trio
import trio._core._run as trio_run

from cluster.base.supervision import TaskFailed
from tests.support.sim.clock import VirtualClock
from tests.support.sim.determinism import forbid_nondeterminism

EPOCH_MS = 1_750_000_000_000


@attrs.define
class WallClockOffset:
    """An offset shared by all wall clocks of a world.

    It skips days without firing Trio timeouts.
    """

    leapt_ms: int = 0

    def advance_wall_clock(self, hours: float) -> None:
        """Advances all wall clocks."""
        self.leapt_ms += int(hours * 3_600_000)


@attrs.define
class SimRuntime:
    """A node's Runtime in virtual time, with clock skew, a seeded Random and recorded events."""

    rng: Random
    offset_ms: int = 0
    events: list[object] = attrs.field(factory=list)
    drift: float = 0.0  # the share by which the clock runs fast
    calendar: WallClockOffset = attrs.field(factory=WallClockOffset)
    jumped_ms: int = 0  # the wall clock was set by so much since the process started

    def wall_ms(self) -> int:
        return self.steady_ms() + self.jumped_ms

    def steady_ms(self) -> int:
        gone = int(trio.current_time() * 1000 * (1 + self.drift))
        return EPOCH_MS + gone + self.offset_ms + self.calendar.leapt_ms

    async def offload[T](self, work: Callable[[], T]) -> T:
        await trio.lowlevel.checkpoint()
        return work()

    def emit(self, event: object) -> None:
        if isinstance(event, TaskFailed):
            raise event.error  # a real node survives such a bug, but a simulation must fail
        self.events.append(event)


@attrs.define
class Trace:
    """The readable log of a run. Two runs of the same seed must have the same digest."""

    lines: list[str] = attrs.field(factory=list)

    def log(self, *words: object) -> None:
        self.lines.append(f"{trio.current_time():9.3f}  " + " ".join(map(str, words)))

    @property
    def digest(self) -> str:
        return hashlib.blake2b("\n".join(self.lines).encode(), digest_size=16).hexdigest()


def simulate(
    main: Callable[[Random, Trace], Awaitable[Any]], *, seed: int, limit: float = 1_000.0
) -> Trace:
    """Runs `main(rng, trace)` in virtual time, for at most `limit` virtual seconds."""
    trace, clock = Trace(), VirtualClock()

    async def bounded() -> None:
        trio.lowlevel.spawn_system_task(clock.run_timers)
        with trio.fail_after(limit):
            with forbid_nondeterminism():
                await main(Random(seed), trace)

    previous_state = trio_run._r.getstate()
    previous_switch = trio_run._ALLOW_DETERMINISTIC_SCHEDULING
    trio_run._ALLOW_DETERMINISTIC_SCHEDULING = True
    trio_run._r.seed(seed)
    try:
        trio.run(bounded, clock=clock)
    finally:
        trio_run._ALLOW_DETERMINISTIC_SCHEDULING = previous_switch
        trio_run._r.setstate(previous_state)
    return trace
