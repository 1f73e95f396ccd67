"""Ties a retirement or a change of the code to the layout for which it was checked.

Two such commands may each be harmless, and together cost the store a failure domain. The check takes too long to run
inside the compare-and-set on the layout, so the change only verifies that its result still applies.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import wraps

from cluster.layout.document import Layout
from cluster.topology.changes.drive_list import usable_drives
from cluster.topology.changes.refusals import LayoutRefusedError


class OutdatedCheckError(LayoutRefusedError):
    """The store has lost a usable drive or chosen another code since a change was checked."""


def as_checked(checked: Layout, change: Callable[[Layout], Layout]) -> Callable[[Layout], Layout]:
    """Returns a change that raises OutdatedCheckError if what was found for the layout `checked` may not hold."""

    def guarded(now: Layout) -> Layout:
        counted_on = {entry.drive for entry in usable_drives(checked)}
        usable = {entry.drive for entry in usable_drives(now)}
        has_lost_drive = any(drive in now.entries for drive in counted_on - usable)
        if has_lost_drive or now.target_code != checked.target_code:
            raise OutdatedCheckError("another change of the store has begun meanwhile")
        return change(now)

    return guarded


def rechecking[**P, R](operation: Callable[P, Awaitable[R]]) -> Callable[P, Awaitable[R]]:
    """Repeats an operation after each OutdatedCheckError, which means that another operation has succeeded."""

    @wraps(operation)
    async def repeat(*args: P.args, **options: P.kwargs) -> R:
        while True:
            with suppress(OutdatedCheckError):
                return await operation(*args, **options)

    return repeat
