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
from functools import partial

import attrs
import msgspec
import trio
import xxhash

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
from cluster.healing.recoding.bodies import BodyRecoder, UnreadableBodyError, has_all_drives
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
    rows: OutdatedRows
    found: int = 0  # outdated rows
    own_bytes: int = 0  # of this drive's share, without what the pass has recoded
    stuck: set[RowKey] = attrs.field(factory=set)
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
        self._context = msgspec.structs.replace(context, waits=ClientWaits())
        self._context.waits.in_cluster = context.waits.in_cluster
        self._own = own
        self._settings = settings
        self._switch = switch
        self._reported: set[RowKey] = set()
        self._awaited: list[
            tuple[OutdatedRows, RowKey]
        ] = []  # some of what the last round has left
        self.count = RecodingCount()

    async def run(self, wait_for_layout: Callable[[], Awaitable[None]]) -> None:
        """Runs until cancelled. A layout change starts a round early."""
        pacing = RoundPacing(self._settings.repair_seconds)
        while True:
            begun = trio.current_time()
            before = self.count.bodies
            layout = self._context.layout()
            await self.recode_all()
            is_idle = self.count.bodies == before
            with trio.move_on_after(
                pacing.delay_after(trio.current_time() - begun, is_idle=is_idle)
            ):
                while self._context.layout() is layout and not await self._are_awaited_rows_done():
                    with trio.move_on_after(pacing.period_seconds):
                        await wait_for_layout()

    async def _are_awaited_rows_done(self) -> bool:
        """Returns whether the last of the awaited rows has been recoded since the previous call."""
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
        """Goes once through the drives that may have outdated bodies. All count theirs first, for the progress."""
        self._awaited.clear()
        for is_counting in (True, False):
            for drive in list(self._own().values()):
                with suppress(DriveError, trio.TooSlowError):
                    rows = drive.outdated_rows
                    if rows is not None and (rows.left_bytes is None) == is_counting:
                        await self._scan(_Scan(drive, rows), is_counting=is_counting)

    def _may_work(self) -> bool:
        """Returns False while another code is about to be used, or while the old shards would not be removed."""
        layout = self._context.layout()
        is_widening = layout.code_change is not None and layout.code_change.step == "widening"
        return not is_widening and not layout.is_gc_paused

    async def _scan(self, scan: _Scan, *, is_counting: bool) -> None:
        context = self._context
        rows = scan.rows
        before = self.count.bodies
        with trio.fail_after(_DRIVE_SECONDS):
            census = await rows.begin_census() if self._may_work() else None
        if census is None:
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
        if not is_counting:
            rows.stuck = len(scan.stuck)
            if self.count.bodies == before:
                if context.layout().code_change is not None:
                    self._awaited += [
                        (rows, outdated.row) for outdated in (*scan.others, *scan.last_share)
                    ]
                await for_each(scan.others, self._settings.at_once, partial(self._reconcile, scan))

    def _take_share(self, scan: _Scan, page: Sequence[OutdatedRow]) -> list[OutdatedRow]:
        """Returns the rows that this drive is responsible for, and samples the others (Vitter's algorithm R)."""
        layout = self._context.layout()
        share = []
        for outdated in page:
            scan.found += 1
            holding = outdated.holding
            is_voter = holding.role is DriveRole.VOTER
            if is_voter and holding.position == find_responsible(layout, outdated):
                share.append(outdated)
                scan.own_bytes += outdated.size
            elif len(scan.others) < _SAMPLE_ROWS:
                scan.others.append(outdated)
            elif (slot := self._context.runtime.rng.randrange(scan.found)) < _SAMPLE_ROWS:
                scan.others[slot] = outdated
        return share

    async def _recode_rows(self, scan: _Scan, share: Sequence[OutdatedRow]) -> None:
        """Recodes rows concurrently, in the order in which they were written, and so lie on the disks."""
        settings = self._settings
        layout = self._context.layout()
        memory = Window(lambda: settings.repairs_at_once * layout.chunk)

        async def recode(one: OutdatedRow) -> None:
            size = min(one.size, layout.chunk)
            async with memory.hold(size), self._switch.recodings.hold(weigh_piece(size)):
                if self._context.layout().code_since == layout.code_since:
                    with on_behalf_of(BACKGROUND):
                        await self._recode_row(scan, one)

        await for_each(
            sorted(share, key=lambda outdated: outdated.ballot), settings.at_once, recode
        )

    async def _recode_row(self, scan: _Scan, outdated: OutdatedRow) -> None:
        """Recodes the bodies of a row's chosen state. Raises ClusterError."""
        context = self._context
        row = outdated.row
        await self._switch.wait_running()
        if not self._may_work() or not has_all_drives(context, row):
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
        is_current = False  # whether the chosen state is outdated too, and not only this drive's
        for version in (await context.registers.read(ref)).state.versions:
            try:
                is_current |= await recoder.recode(version)
            except (UnreadableBodyError, StorageFullError) as error:
                is_current = True
                self._report(scan, row, str(error))
        if not is_current:
            await self._copier().decide_row(scan.drive, row, outdated.ballot)

    def _report(self, scan: _Scan, row: RowKey, reason: str) -> None:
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
        await copier.install_chosen(
            members.drives[find_responsible(context.layout(), outdated)], row
        )

    async def _drop_if_closed(self, scan: _Scan, outdated: OutdatedRow) -> bool:
        """Returns whether a row is a part of a closed upload, which is dropped instead. Raises ClusterError."""
        row = outdated.row
        if not is_part(row):
            return False
        ref = healing_ref(owner_row(row))
        if (
            find_upload((await self._context.registers.read(ref)).state, part_upload(row))
            is not None
        ):
            return False
        await drop_closed_parts(self._copier(), scan.drive, row)
        return True

    def _copier(self) -> Copier:
        return Copier(self._context.registers, KeySpace.OBJECTS, self._settings)
