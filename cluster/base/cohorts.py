"""Lets concurrent requests pass through their stages together (cohort scheduling; Larus and Parkes, 2002).

A request runs more code than the processor's caches hold, so on its own it finds all of it cold. If each request yields
between its stages, Trio runs one stage for all ready requests in a row, and only the first of them finds that stage
cold. That gains most on a busy machine. A request that is alone would gain nothing, and does not yield.
"""

import attrs
import trio


@attrs.define
class _Cohort:
    waiting: int = 0  # tasks that have yielded, and have yet to run again
    last: trio.lowlevel.Task | None = None  # the one that has last begun a stage


_COHORT = trio.lowlevel.RunVar[_Cohort]("cohort")


async def join_cohort() -> None:
    """Lets other requests finish their present stage, if there are any. It never raises Cancelled.

    Other tasks may run meanwhile, so never call it between a check of shared state and its use.
    """
    try:
        cohort = _COHORT.get()
    except LookupError:
        cohort = _Cohort()
        _COHORT.set(cohort)
    task = trio.lowlevel.current_task()
    is_alone = not cohort.waiting and cohort.last is task
    cohort.last = task
    if not is_alone:
        cohort.waiting += 1
        await trio.lowlevel.cancel_shielded_checkpoint()
        cohort.waiting -= 1
