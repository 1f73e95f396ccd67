"""Decides when a node moves the changes from their records to their queues.

A partition's leader is the node of its first voting drive. That drive reports each state with changes when it learns
that the state is chosen, so the leader neither polls nor reads. A change can escape this, for example if a LEARN is
lost or the leader dies. Each node therefore also takes up the changes that have stayed in the outbox of one of its own
drives for too long. A chosen change is on a majority of the drives, so some node always does.
"""

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress

import trio

from cluster.base.cache import MIB, SizedCache
from cluster.base.clock import Ballot
from cluster.base.errors import ClusterError
from cluster.base.ids import PartitionId, RowKey
from cluster.base.supervision import run_for_each
from cluster.drives.drive import DriveError
from cluster.engine.rows.queues.outbox import Outbox
from cluster.feed.model import FeedSettings
from cluster.feed.outboxes import OUTBOX_PAGE_ROWS, ChosenChanges, queue_changes, read_changes
from cluster.metadata.register_client import RegisterClient
from cluster.register.keys import AFTER_SYSTEM
from cluster.register.messages import ScanRow
from cluster.register.records import Register, decode_state

_READY_ROWS = 16_384  # further rows wait in the outboxes
_QUEUED_BYTES = 2 * MIB
_ENTRY_BYTES = 250  # memory for a row in that cache, without its key
_READS_AT_ONCE = 32
_DRIVE_SECONDS = 10.0


class ChangeCollector:
    """Collects the changes on one node, while `run` is running."""

    def __init__(self, registers: RegisterClient, settings: FeedSettings) -> None:
        self._registers = registers
        self._settings = settings
        self._ready: dict[RowKey, ChosenChanges] = {}  # reported by the drives, and not queued yet
        # The outboxes to search. For each of their partitions, the least age in seconds of a change to collect.
        self._overdue: dict[Outbox, dict[PartitionId, float]] = {}
        # For recent rows, the ballot up to which their changes are queued. A write may bring back changes that it read
        # before they were dropped, and this avoids most such duplicates.
        self._queued: SizedCache[RowKey, Ballot] = SizedCache(_QUEUED_BYTES)
        self._woken = trio.Event()
        self._pause = trio.CancelScope()

    def add_chosen(self, row: RowKey, chosen: Register) -> None:
        """Notes that a chosen state of a row has changes, which the next batch then queues."""
        changes = chosen.state.changes
        if len(self._ready) < _READY_ROWS or row in self._ready:
            self._ready[row] = ChosenChanges(chosen.ballot, changes)
        if len(changes) >= self._settings.urgent_changes:
            # Every write of the key has to carry these changes, so the next batch starts at once.
            self._pause.cancel()
        self._woken.set()

    def search(self, outbox: Outbox, ages: Mapping[PartitionId, float]) -> None:
        """Has an outbox searched soon for changes that are still waiting there.

        `ages` gives, for each partition to search, how many seconds old a change must be. 0 stands for every change.
        """
        requested = self._overdue.setdefault(outbox, {})
        for partition, age in ages.items():
            requested[partition] = min(age, requested.get(partition, math.inf))
        self._woken.set()

    async def run(self) -> None:
        """Runs until cancelled. Whatever fails stays in the outboxes, and is found by a later search."""
        while True:
            await self._woken.wait()
            self._woken = trio.Event()
            self._pause = trio.move_on_at(trio.current_time() + self._settings.batch_seconds)
            with suppress(ClusterError):
                await self._queue_ready()
            overdue = self._overdue
            self._overdue = {}
            for outbox, ages in overdue.items():
                with suppress(ClusterError, DriveError, trio.TooSlowError):
                    await self._search(outbox, ages)
            with self._pause:
                await trio.sleep_forever()

    async def _queue_ready(self) -> None:
        ready = self._ready
        self._ready = {}
        await self._queue(ready)

    async def _search(self, outbox: Outbox, ages: Mapping[PartitionId, float]) -> None:
        """Reads through an outbox, and queues the changes of the rows that have one as old as `ages` demands."""
        now_ms = self._registers.clock.tick().hlc
        # The latest time of an overdue change, by partition. The changes of other partitions are never overdue.
        until_ms = {
            partition: now_ms - 1000 * age if age else math.inf for partition, age in ages.items()
        }
        cursor: RowKey | None = AFTER_SYSTEM
        while cursor is not None:
            with trio.fail_after(_DRIVE_SECONDS):
                page, cursor = await outbox.read(cursor, OUTBOX_PAGE_ROWS)
            overdue = [
                copy
                for copy in page
                if _has_change_until(copy, until_ms.get(outbox.partition_of(copy.row), -1))
            ]
            if overdue:
                await self._queue_overdue(overdue)
                await self._queue_ready()  # a long search must not let a hot key grow

    async def _queue_overdue(self, copies: Sequence[ScanRow]) -> None:
        """Queues the changes of the rows of which a search has found these copies.

        A drive's copy may not be chosen, so the row must be read from a quorum. That is skipped if its changes are
        queued already, or are about to be, so that a node that lags does not add to its own load.
        """
        known = dict[RowKey, ChosenChanges]()
        unknown = list[RowKey]()
        for copy in copies:
            queued_through = self._queued.get(copy.row)
            if queued_through is not None and queued_through.pack() >= (copy.ballot or b""):
                # The drive may have missed the request to drop them. An entry without changes repeats it.
                known[copy.row] = ChosenChanges(queued_through, ())
            elif copy.row not in self._ready:
                unknown.append(copy.row)

        async def read(row: RowKey) -> None:
            with suppress(ClusterError):  # it stays in the outbox, and must not block the others
                known.update(await read_changes(self._registers, [row]))

        await run_for_each(unknown, read, _READS_AT_ONCE)
        await self._queue(known)

    async def _queue(self, rows: Mapping[RowKey, ChosenChanges]) -> None:
        """Moves the changes of these rows to their queues, and remembers how far each row is done."""
        unqueued = {row: self._without_queued(row, chosen) for row, chosen in rows.items()}
        await queue_changes(self._registers, unqueued)
        for row, chosen in unqueued.items():
            if chosen.changes:
                self._queued.put(row, chosen.ballot, _ENTRY_BYTES + len(row))

    def _without_queued(self, row: RowKey, chosen: ChosenChanges) -> ChosenChanges:
        """Returns the changes of a row without those that this node has queued already."""
        queued_through = self._queued.get(row)
        if queued_through is None:
            return chosen
        newer = [change for change in chosen.changes if change.sequencer > queued_through]
        return ChosenChanges(chosen.ballot, newer)


def _has_change_until(copy: ScanRow, until_ms: float) -> bool:
    """Returns whether a row holds a change from this hybrid time or earlier. A corrupt row is left to its repair."""
    if copy.ballot is None:
        return False
    return any(change.sequencer.hlc <= until_ms for change in decode_state(copy.encoded).changes)
