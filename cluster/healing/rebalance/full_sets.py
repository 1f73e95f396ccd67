"""Moves bodies out of full erasure sets, so that these keep enough space for records.

New bodies already go to another set if their home set is full (see cluster.objects.write.set_choice). This module moves
existing bodies as well, until the set accepts bodies again. Inline objects are not moved.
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

# A set receives moved bodies only while this fraction of its space is free, above its reserve. A full set frees much
# less than that, so bodies never move back and forth.
_MIN_FREE_FRACTION = 1 / 16
# The fraction of a set's capacity that one round moves. The space is freed only after the grace period.
_ROUND_FRACTION = 1 / 64
_STATUS_SECONDS = 5.0


def is_full(drives: Sequence[Drive]) -> bool:
    """Returns whether any drive of a set is full. One is enough, because every drive must hold all records."""
    return any(drive.state in FULL for drive in drives)


def has_space_for_moves(usages: Sequence[DriveUsage], needed: int) -> bool:
    """Returns whether at least `needed` drives have reported their usage, and all have space for moved bodies."""
    return len(usages) >= needed and all(
        one.available >= one.total * _MIN_FREE_FRACTION for one in usages
    )


class FullSets:
    """Moves data out of the full sets whose first responding drive is on this node, while `run` is running."""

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
        self._cursors: dict[int, RowKey] = {}  # where the scan of each set continues
        self.moved_bytes = 0

    async def run(self) -> None:
        """Runs until cancelled."""
        while True:
            await trio.sleep(self._settings.relief_seconds)
            await self._switch.wait_running()
            with suppress(ClusterError):  # no quorum now: the next round tries again
                await self.relieve_all()

    async def relieve_all(self) -> None:
        """Moves one round of bodies out of each full set, if another set has space. Raises ClusterError."""
        layout = self._layout()
        used = [one for one in layout.sets if one.is_used]
        for erasure_set in used if len(layout.sets) > 1 else ():
            drives = self._context.drives_of(erasure_set.set_id)
            first = next((i for i, drive in enumerate(drives) if drive.state in ANSWERING), None)
            if (
                first is not None
                and erasure_set.positions[first].node == self._me
                and is_full(drives)
                and await self._has_set_with_space(erasure_set.set_id)
            ):
                await self._relieve(erasure_set, drives[first])

    async def _has_set_with_space(self, full: int) -> bool:
        layout = self._layout()
        for set_id in sorted(equally_safe_sets(layout, full) - {full}):
            drives, code = self._context.drives_of(set_id), layout.code_of(set_id)
            needed = durable_shards(code.k, code.n)
            if not is_full(drives) and has_space_for_moves(await _measure(drives), needed):
                return True
        return False

    async def _relieve(self, erasure_set: ErasureSet, own: Drive) -> None:
        """Continues the scan of a set's rows until one round's worth of bytes has been moved."""
        set_id = erasure_set.set_id
        copier = Copier(self._context.table, set_id, self._settings)
        k = self._layout().code_of(set_id).k
        capacity = min((one.total for one in await _measure([own])), default=0) * k
        end, (first, stop) = self.moved_bytes + capacity * _ROUND_FRACTION, span_of(set_id)

        async def move(row: RowAt) -> bool:
            if self._should_continue(set_id, end) and not is_part(row.row):
                await self._move_bodies(row.row, set_id, end, self._switch.throttle(own.drive_id))
            return True

        while self._should_continue(set_id, end):
            request = ListRows(
                kind=RowKind.CHOSEN, start=self._cursors.get(set_id, first), stop=stop,
                limit=self._settings.rows, epoch=copier.epoch,
            )  # fmt: skip
            page = await copier.ask(own, request)
            if not isinstance(page, RowPage):
                return
            await for_each(page.rows, self._settings.repairs_at_once, move)
            if page.next is None:
                self._cursors.pop(set_id, None)
                return
            self._cursors[set_id] = page.next

    def _should_continue(self, set_id: int, end: float) -> bool:
        """Returns whether the set is still full and `moved_bytes` is below the round's limit `end`."""
        return self.moved_bytes < end and is_full(self._context.drives_of(set_id))

    async def _move_bodies(self, row: RowKey, set_id: int, end: float, throttle: Throttle) -> None:
        """Moves the bodies of one record to other sets, until `moved_bytes` reaches `end`. Raises ClusterError."""
        begun, ref = trio.current_time(), healing_ref(row, set_id)

        async def pause(moved: float) -> None:
            nonlocal begun
            await throttle.pause(Priority.REBALANCE, begun, moved=moved)
            begun = trio.current_time()

        async def should_continue(part: Part) -> bool:
            self.moved_bytes += part.size
            await pause(part.size / part.k)  # the bytes per drive
            return self._should_continue(set_id, end)

        state = (await self._context.table.read(ref)).state
        await pause(0)
        mover = Mover(self._context, ref, self._settings.limits.max_put_ms)
        for version in state.versions:
            if self._should_continue(set_id, end):
                await mover.move(version, should_continue)


async def _measure(drives: Sequence[Drive]) -> list[DriveUsage]:
    """Returns the usage of the drives that respond within the timeout."""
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
