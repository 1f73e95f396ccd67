"""Finds the outdated bodies that a node's drives know of, and recodes this node's share of them.

All drives of a partition hold the same rows, so a hash of the key picks the position whose node does the work. Nothing
but the records themselves says what is left, and so the work goes on after any restart.

A drive may also hold an old state of a row that is not its share, or the responsible drive may have missed the row.
Whenever a scan recodes nothing, a sample of the other drives' rows is therefore brought up to date on both drives.

Scans that recode nothing become rare, yet a change of the code ends only after a last scan of every drive. So the
recoder watches some of the rows in between, and scans again as soon as none of them is outdated.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial

import attrs
import msgspec
import trio
import xxhash

from cluster.base.activity import ActivityWatch
from cluster.base.errors import StorageFullError
from cluster.base.ids import DriveId, RowKey
from cluster.base.requesters import BACKGROUND, on_behalf_of
from cluster.drives.contention import ClientWaits
from cluster.drives.drive import DriveError
from cluster.drives.throttle import BackgroundSwitch, Priority, weigh_piece
from cluster.drives.window import Window
from cluster.engine.hosted_drive import HostedDrive
from cluster.engine.rows.outdated_rows import OutdatedRow, OutdatedRows
from cluster.healing.anti_entropy.closed_parts import drop_closed_parts
from cluster.healing.recoding.bodies import BodyRecoder, UnreadableBodyError, lacks_drives
from cluster.healing.repair.shards import RoundPacing
from cluster.healing.row_repair import Copier, for_each
from cluster.healing.settings import HealingSettings, healing_ref
from cluster.layout.document import Layout
from cluster.layout.partitions import KeySpace
from cluster.objects.context import StoreContext
from cluster.register.holdings import DriveRole
from cluster.register.keys import AFTER_SYSTEM, is_part, owner_row, part_upload
from cluster.register.mutations import find_upload
from cluster.register.records import Part

_DRIVE_SECONDS = 30.0  # a drive that takes longer for a page is tried again in the next round
_SAMPLE_ROWS = 64
_SORTED_ROWS = 4096  # so many rows are collected, and then recoded in the order of their writes
_REPORTED_KEPT = 1000


class RecodingFailed(msgspec.Struct, frozen=True):
    """The event that a body cannot be recoded, because it is unreadable or a new shard does not fit.

    It will be retried.
    """

    owner: RowKey
    reason: str


@attrs.define
class RecodingCount:
    """What this process has recoded. The bytes do not include parity."""

    bodies: int = 0
    bytes: int = 0


@attrs.define
class _Scan:
    """What one pass over a drive's rows has found."""

    drive: HostedDrive
    rows: OutdatedRows  # the drive's view of its rows with outdated bodies
    found: int = 0  # the number of such rows
    own_bytes: int = 0  # of this drive's share, without what the pass has recoded
    stuck: set[RowKey] = attrs.field(factory=set)  # rows whose bodies could not be recoded
    others: list[OutdatedRow] = attrs.field(factory=list)  # a sample of the other drives' shares
    last_share: Sequence[OutdatedRow] = ()  # this drive's rows on the last page that had any


def find_responsible(layout: Layout, outdated: OutdatedRow) -> int:
    """Returns the position whose node recodes the bodies of a row."""
    code = layout.code
    return xxhash.xxh3_64_intdigest(owner_row(outdated.row), seed=1) % code.n


class Recoder:
    """Recodes the share of one node's drives while `run` is running."""

    def __init__(
        self,
        context: StoreContext,
        own: Callable[[], Mapping[DriveId, HostedDrive]],
        settings: HealingSettings,
        switch: BackgroundSwitch,
    ) -> None:
        # The recoder reads and writes as clients do. It must not yield to its own waits.
        self._context = msgspec.structs.replace(context, wait_meter=ClientWaits())
        self._context.wait_meter.in_cluster = context.wait_meter.in_cluster
        self._own = own
        self._settings = settings
        self._switch = switch
        self._reported: set[RowKey] = set()  # the rows for which RecodingFailed was emitted
        # Some of the outdated rows that the last round has left, each with the drive's view of such rows.
        self._awaited: list[tuple[OutdatedRows, RowKey]] = []
        # Whether that round has met rows whose partitions lack a drive, and whether it has met any others.
        self._has_blocked_rows = False
        self._has_other_rows = False
        self.count = RecodingCount()

    async def run(self, wait_for_layout: Callable[[], Awaitable[None]]) -> None:
        """Runs until cancelled. A round starts early if the layout changes, or if the awaited rows are all done."""
        pacing = RoundPacing(self._settings.repair_seconds)
        watch = ActivityWatch(self._switch.activity)
        while True:
            begun = trio.current_time()
            before = self.count.bodies
            layout = self._context.layout()
            await self.recode_all()
            is_idle = self.count.bodies == before
            delay = pacing.delay_after(trio.current_time() - begun, is_idle=is_idle)
            if self._is_all_recoded() or self._waits_for_drives():
                await watch.rest()
            with trio.move_on_after(delay):
                while self._context.layout() is layout and not await self._are_awaited_rows_done():
                    with trio.move_on_after(pacing.period_seconds):
                        await wait_for_layout()

    def _is_all_recoded(self) -> bool:
        """Returns whether none of this node's drives in service has an outdated body."""
        views = (drive.outdated_rows for drive in self._own().values())
        return all(rows is None or rows.is_recoded for rows in views)

    def _waits_for_drives(self) -> bool:
        """Returns whether the last round has only found bodies that cannot be recoded until a drive has returned."""
        return self._has_blocked_rows and not self._has_other_rows

    async def _are_awaited_rows_done(self) -> bool:
        """Forgets the awaited rows that are no longer outdated, and returns whether that has removed the last one.

        It returns False if no rows were awaited, because then nothing has happened that calls for another scan.
        """
        with suppress(DriveError), trio.move_on_after(_DRIVE_SECONDS):
            while self._awaited:
                rows, row = self._awaited[-1]
                if await rows.includes(row):
                    break
                self._awaited.pop()
                if not self._awaited:
                    return True
        return False

    async def recode_all(self) -> None:
        """Scans each drive that may have outdated bodies, and recodes its share of them.

        The progress can be shown only when all drives have counted their bodies, so a first pass only counts.
        """
        self._awaited.clear()
        self._has_blocked_rows = False
        self._has_other_rows = False
        await self._scan_drives(is_counting=True)
        await self._scan_drives(is_counting=False)

    async def _scan_drives(self, *, is_counting: bool) -> None:
        """Counts on the drives that have no count for the present code, or else recodes on those that have one."""
        for drive in list(self._own().values()):
            with suppress(DriveError, trio.TooSlowError):  # the next round tries again
                rows = drive.outdated_rows
                if rows is None:
                    continue
                needs_count = rows.left_bytes is None
                if needs_count == is_counting:
                    await self._scan(_Scan(drive, rows), is_counting=is_counting)

    def _may_work(self) -> bool:
        """Returns False while the code of new bodies is about to change, or while old shards would not be collected."""
        layout = self._context.layout()
        is_widening = layout.code_change is not None and layout.code_change.step == "widening"
        return not is_widening and not layout.is_gc_paused

    async def _scan(self, scan: _Scan, *, is_counting: bool) -> None:
        """Goes through the outdated rows of one drive, and recodes its share of them unless `is_counting` is set.

        The drive learns from the *census* of a complete scan how much is left, which it reports to the rebalancer. A
        scan is abandoned if the code changes again. Raises DriveError or trio.TooSlowError.
        """
        context = self._context
        rows = scan.rows
        recoded_before = self.count.bodies
        if not self._may_work():
            return
        with trio.fail_after(_DRIVE_SECONDS):
            census = await rows.begin_census()
        if census is None:  # the drive is known to have no outdated rows
            return
        code_since = context.layout().code_since
        throttle = self._switch.throttle(scan.drive.drive_id)
        start: RowKey | None = AFTER_SYSTEM
        collected: list[OutdatedRow] = []
        while start is not None:
            await self._switch.wait_running()
            if not self._may_work() or context.layout().code_since != code_since:
                return
            begun = trio.current_time()
            with trio.fail_after(_DRIVE_SECONDS):
                page, start = await rows.read_page(start)
            await throttle.pause(Priority.REBALANCE, begun)
            share = self._take_share(scan, page)
            scan.last_share = share or scan.last_share
            if not is_counting:
                collected += share
            if start is None or len(collected) >= _SORTED_ROWS:
                await self._recode_rows(scan, collected)
                collected = []
        rows.end_census(census, own_bytes=max(0, scan.own_bytes), has_found=scan.found > 0)
        if is_counting:
            return
        rows.stuck = len(scan.stuck)
        if self.count.bodies == recoded_before:
            await self._follow_up_idle_scan(scan)

    async def _follow_up_idle_scan(self, scan: _Scan) -> None:
        """Deals with the outdated rows that remain after a scan that has recoded nothing.

        Some of them are watched, so that the next scan starts as soon as they are done. The sample of the other drives'
        shares is reconciled, in case one of the drives has an old state of these rows.
        """
        if self._context.layout().code_change is not None:
            remaining = (*scan.others, *scan.last_share)
            self._awaited += [(scan.rows, outdated.row) for outdated in remaining]
        if not self._waits_for_drives():
            await for_each(scan.others, self._settings.at_once, partial(self._reconcile, scan))

    def _take_share(self, scan: _Scan, page: Sequence[OutdatedRow]) -> list[OutdatedRow]:
        """Returns the rows of a page for which this drive is responsible, and adds the page to the scan's numbers.

        The other rows go into the random sample `scan.others` (reservoir sampling; Vitter's algorithm R).
        """
        context = self._context
        layout = context.layout()
        is_blocked = cache(partial(lacks_drives, context))
        share = []
        for outdated in page:
            scan.found += 1
            if layout.code_change is None and is_blocked(context.partition_for(outdated.row)):
                self._has_blocked_rows = True
            else:
                self._has_other_rows = True
            holding = outdated.holding
            is_voter = holding.role is DriveRole.VOTER
            if is_voter and holding.position == find_responsible(layout, outdated):
                share.append(outdated)
                scan.own_bytes += outdated.size
            elif len(scan.others) < _SAMPLE_ROWS:
                scan.others.append(outdated)
            else:
                slot = context.runtime.rng.randrange(scan.found)
                if slot < _SAMPLE_ROWS:
                    scan.others[slot] = outdated
        return share

    async def _recode_rows(self, scan: _Scan, share: Sequence[OutdatedRow]) -> None:
        """Recodes rows concurrently. The order is that of their writes, in which their shards lie on the disks."""
        settings = self._settings
        layout = self._context.layout()
        memory = Window(lambda: settings.repairs_at_once * layout.chunk)

        async def recode(outdated: OutdatedRow) -> None:
            size = min(outdated.size, layout.chunk)
            async with memory.hold(size), self._switch.recodings.hold(weigh_piece(size)):
                if self._context.layout().code_since == layout.code_since:
                    with on_behalf_of(BACKGROUND):
                        await self._recode_row(scan, outdated)

        oldest_first = sorted(share, key=lambda outdated: outdated.ballot)
        await for_each(oldest_first, settings.at_once, recode)

    async def _recode_row(self, scan: _Scan, outdated: OutdatedRow) -> None:
        """Recodes the bodies of a row's chosen state. Raises ClusterError.

        The row is left to a later scan while a drive of its partition cannot take shards, because a copy must have all.
        """
        context = self._context
        row = outdated.row
        await self._switch.wait_running()
        if not self._may_work() or lacks_drives(context, context.partition_for(row)):
            return
        if await self._drop_if_closed(scan, outdated):
            return

        def on_recoded(part: Part) -> None:
            self.count.bodies += 1
            self.count.bytes += part.size
            scan.own_bytes -= part.size
            scan.rows.note_recoded(part.size)

        ref = healing_ref(row)
        throttle = self._switch.throttle(scan.drive.drive_id)
        recoder = BodyRecoder(context, ref, throttle, self._settings.limits.max_put_ms, on_recoded)
        is_chosen_outdated = False
        for version in (await context.registers.read(ref)).state.held:
            try:
                is_chosen_outdated |= await recoder.recode(version)
            except (UnreadableBodyError, StorageFullError) as error:
                is_chosen_outdated = True
                self._report(scan, row, str(error))
        if not is_chosen_outdated:
            # Only this drive's copy of the row is outdated, so the drive gets the chosen state.
            await self._copier().decide_row(scan.drive, row, outdated.ballot)

    def _report(self, scan: _Scan, row: RowKey, reason: str) -> None:
        """Counts a row as stuck in this scan, and emits RecodingFailed if this is its first failure."""
        if len(scan.stuck) < _REPORTED_KEPT:
            scan.stuck.add(row)
        if row not in self._reported and len(self._reported) < _REPORTED_KEPT:
            self._reported.add(row)
            self._context.runtime.emit(RecodingFailed(owner_row(row), reason))

    async def _reconcile(self, scan: _Scan, outdated: OutdatedRow) -> None:
        """Gives the chosen state of a row to this drive and to the responsible one. Raises ClusterError."""
        if await self._drop_if_closed(scan, outdated):
            return
        context = self._context
        copier = self._copier()
        row = outdated.row
        await copier.decide_row(scan.drive, row, outdated.ballot)
        members = context.registers.members_of(copier.locate(row))
        responsible = members.drives[find_responsible(context.layout(), outdated)]
        await copier.install_chosen(responsible, row)

    async def _drop_if_closed(self, scan: _Scan, outdated: OutdatedRow) -> bool:
        """Drops a row instead of recoding it if it is a part of an upload that was completed or aborted.

        Returns whether it is such a row. Raises ClusterError.
        """
        row = outdated.row
        if not is_part(row):
            return False
        reading = await self._context.registers.read(healing_ref(owner_row(row)))
        if find_upload(reading.state, part_upload(row)) is not None:
            return False
        await drop_closed_parts(self._copier(), scan.drive, row)
        return True

    def _copier(self) -> Copier:
        return Copier(self._context.registers, KeySpace.OBJECTS, self._settings)
