"""Adds up what a request has waited for, so that an operator can learn why it was slow.

The tasks that a request starts inherit its totals. They run concurrently, so the sum can exceed its duration.
"""

from contextvars import ContextVar
from typing import Literal

from cluster.base.ids import DriveId

type WaitCause = Literal["client", "admission"] | DriveId
type RequestWaits = dict[WaitCause, float]  # seconds

_CURRENT = ContextVar[RequestWaits | None]("waits", default=None)


def begin_waits() -> RequestWaits:
    """Returns new totals, to which the running task adds from now on."""
    waits: RequestWaits = {}
    _CURRENT.set(waits)
    return waits


def note_wait(cause: WaitCause, seconds: float) -> None:
    """Adds a wait to the totals of the running task's request, if it has one."""
    if (waits := _CURRENT.get()) is not None:
        waits[cause] = waits.get(cause, 0.0) + seconds
