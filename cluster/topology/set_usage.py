"""Marks new sets as used before anything is stored in them. See cluster.topology.changes.unused_sets."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeAlias

import trio

from cluster.base.errors import ClusterError, UnavailableError
from cluster.layout.document import Layout
from cluster.metadata.table import Table
from cluster.topology.agreement import LayoutAgreement
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.changes.unused_sets import mark_used

# Marks the given sets as used, and returns those that have not been removed. Raises UnavailableError on failure.
UseSets: TypeAlias = Callable[[Sequence[int]], Awaitable[tuple[int, ...]]]


class SetUsage:
    """A node's implementation of UseSets."""

    def __init__(self, agreement: LayoutAgreement, table: Table) -> None:
        self._agreement, self._table = agreement, table
        self._changing: trio.Event | None = None  # set when the change in progress ends

    async def use(self, set_ids: Sequence[int]) -> tuple[int, ...]:
        """Implements UseSets. Only the first use of a set changes the layout, and later ones do not block."""
        if has_unused_sets(self._agreement.current, set_ids) and self._changing is not None:
            await self._changing.wait()  # that change probably marks the same sets
        if has_unused_sets(self._agreement.current, set_ids):
            await self._mark(set_ids)
        return _used(self._agreement.current, set_ids)

    async def _mark(self, set_ids: Sequence[int]) -> None:
        self._changing = ended = trio.Event()
        try:
            with suppress(WrongStepError):  # another node has marked them, or has removed them
                await self._agreement.propose(self._table, partial(mark_used, set_ids=set_ids))
        except ClusterError as error:
            raise UnavailableError(f"new sets cannot be taken into use now: {error}") from error
        finally:
            ended.set()


def has_unused_sets(layout: Layout, set_ids: Sequence[int]) -> bool:
    """Returns whether any of these sets exists and is not yet marked as used."""
    return any(one is not None and not one.is_used for one in map(layout.find_set, set_ids))


async def find_used_sets(layout: Callable[[], Layout], set_ids: Sequence[int]) -> tuple[int, ...]:
    """Implements UseSets for a store whose layout never changes."""
    return _used(layout(), set_ids)


def _used(layout: Layout, set_ids: Sequence[int]) -> tuple[int, ...]:
    return tuple(one.set_id for one in map(layout.find_set, set_ids) if one and one.is_used)
