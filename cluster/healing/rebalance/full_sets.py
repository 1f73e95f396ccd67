"""Moves bodies out of full sets, so that these keep room for records.

New bodies go to another set where the home set of their key is full (objects.set_choice). Older ones follow them, until
the set takes bodies again. Objects that lie in their records stay.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress

import trio

from cluster.base.errors import ClusterError
from cluster.base.ids import NodeId, RowKey
from cluster.drives.drive import ANSWERING, FULL, Drive, DriveError, DriveUsage
from cluster.drives.throttle import BackgroundSwitch, Priority, Throttle
from cluster.healing.rebalance.data_moves import Mover
from cluster.healing.row_repair import Copier, for_each
from cluster.healing.settings import HealingSettings, healing_ref, span_of
from cluster.layout.document import ErasureSet, Layout
from cluster.layout.placement import equally_safe_sets
from cluster.layout.quorum import durable_shards
from cluster.objects.store import ObjectStore
from cluster.register.anti_entropy import ListRows, RowAt, RowKind, RowPage
from cluster.register.keys import is_part
from cluster.register.records import Part

# A set gets bodies of others while it has that share of its space free, above its reserve. What a set gains here is
# much less: so no body moves to and fro.
_ROOMY = 1 / 16
# A round moves that share of a set. Its room is free only after the grace.
_ROUND = 1 / 64
_STATUS_SECONDS = 5.0


def is_full(drives: Sequence[Drive]) -> bool:
    """Whether a set is full: it is as soon as one drive is, because each drive has to hold all its records. Pure."""
    return any(drive.state in FULL for drive in drives)


def is_roomy(usages: Sequence[DriveUsage], needed: int) -> bool:
    """Whether a set has room for bodies of others, by what its drives say that take bodies. Pure."""
    return len(usages) >= needed and all(one.room >= one.total * _ROOMY for one in usages)


class FullSets:
    """Relieves the sets whose first drive that answers is on this node. `run` must be running."""

    def __init__(
        self,
        me: NodeId,
        store: ObjectStore,
        layout: Callable[[], Layout],
        settings: HealingSettings,
        switch: BackgroundSwitch,
    ) -> None:
        self._me, self._context = me, store.context
        self._layout, self._settings, self._switch = layout, settings, switch
        self._places: dict[int, RowKey] = {}  # where to go on in each set
        self.moved_bytes = 0

    async def run(self) -> None:
        """Runs until cancelled."""
        while True:
            await trio.sleep(self._settings.relief_seconds)
            await self._switch.wait_running()
            with suppress(ClusterError):  # no quorum now: the next round tries again
                await self.relieve_all()

    async def relieve_all(self) -> None:
        """Moves some bodies out of each full set, if another set has room. Raises ClusterError."""
        layout = self._layout()
        used = [one for one in layout.sets if one.is_used]
        for erasure_set in used if len(layout.sets) > 1 else ():
            drives = self._context.drives_of(erasure_set.set_id)
            first = next((i for i, drive in enumerate(drives) if drive.state in ANSWERING), None)
            if (
                first is not None
                and erasure_set.positions[first].node == self._me
                and is_full(drives)
                and await self._has_roomy_set(erasure_set.set_id)
            ):
                await self._relieve(erasure_set, drives[first])

    async def _has_roomy_set(self, full: int) -> bool:
        layout = self._layout()
        for set_id in sorted(equally_safe_sets(layout, full) - {full}):
            drives, code = self._context.drives_of(set_id), layout.code_of(set_id)
            needed = durable_shards(code.k, code.n)
            if not is_full(drives) and is_roomy(await _measure(drives), needed):
                return True
        return False

    async def _relieve(self, erasure_set: ErasureSet, own: Drive) -> None:
        """Goes on with the walk over the rows of a set, until a round's bytes have moved."""
        set_id = erasure_set.set_id
        copier = Copier(self._context.table, set_id, self._settings)
        k = self._layout().code_of(set_id).k
        capacity = min((one.total for one in await _measure([own])), default=0) * k
        end, (first, stop) = self.moved_bytes + capacity * _ROUND, span_of(set_id)

        async def move(row: RowAt) -> bool:
            if self._goes_on(set_id, end) and not is_part(row.row):
                await self._move_bodies(row.row, set_id, end, self._switch.throttle(own.drive_id))
            return True

        while self._goes_on(set_id, end):
            request = ListRows(
                kind=RowKind.CHOSEN, start=self._places.get(set_id, first), stop=stop,
                limit=self._settings.rows, epoch=copier.epoch,
            )  # fmt: skip
            page = await copier.ask(own, request)
            if not isinstance(page, RowPage):
                return
            await for_each(page.rows, self._settings.repairs_at_once, move)
            if page.next is None:
                self._places.pop(set_id, None)
                return
            self._places[set_id] = page.next

    def _goes_on(self, set_id: int, end: float) -> bool:
        """Whether the set is still full, and `moved_bytes` has not reached the end of the round."""
        return self.moved_bytes < end and is_full(self._context.drives_of(set_id))

    async def _move_bodies(self, row: RowKey, set_id: int, end: float, throttle: Throttle) -> None:
        """Moves the bodies of one record to other sets, until `moved_bytes` reaches `end`. Raises ClusterError."""
        begun, ref = trio.current_time(), healing_ref(row, set_id)

        async def rest(moved: float) -> None:
            nonlocal begun
            await throttle.pause(Priority.REBALANCE, begun, moved=moved)
            begun = trio.current_time()

        async def go_on(part: Part) -> bool:
            self.moved_bytes += part.size
            await rest(part.size / part.k)  # each drive has read or written so much
            return self._goes_on(set_id, end)

        state = (await self._context.table.read(ref)).state
        await rest(0)
        mover = Mover(self._context, ref, self._settings.limits.max_put_ms)
        for version in state.versions:
            if self._goes_on(set_id, end):
                await mover.move(version, go_on)


async def _measure(drives: Sequence[Drive]) -> list[DriveUsage]:
    """The space of those drives that answer soon."""
    found: list[DriveUsage] = []

    async def ask(drive: Drive) -> None:
        with suppress(DriveError), trio.move_on_after(_STATUS_SECONDS):
            status = await drive.status()
            if status.usage is not None:
                found.append(status.usage)

    async with trio.open_nursery() as nursery:
        for drive in drives:
            if drive.state in ANSWERING:
                nursery.start_soon(ask, drive)
    return found
