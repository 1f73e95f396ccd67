"""The anti-entropy scan, which compares the rows of a drive, page by page, with the other drives of its set.

It handles three kinds of rows:

- Chosen rows. A drive that lacks one adds it to its list of missing rows (see missing_rows.py).
- Old tombstones, which are purged from all drives once all of them hold them (I9).
- Parts of closed uploads, which are dropped.

The scan speeds up when it finds work (see schedule.py). A row can be missed without a hint only if a process died or
was unreachable, so the scan also speeds up after each outage and while a drive of the set is out of service.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

import msgspec
import trio

from cluster.base.clock import Ballot
from cluster.base.errors import ClusterError
from cluster.base.ids import DriveId, RowKey
from cluster.drives.drive import ANSWERING, VOTING, Drive
from cluster.healing.anti_entropy.schedule import ScanSchedule
from cluster.healing.row_repair import Copier, for_each
from cluster.healing.settings import healing_ref, is_settled, span_of
from cluster.layout.document import SYSTEM, Layout
from cluster.metadata.table import RegisterRef
from cluster.register.anti_entropy import (
    DropUnneeded,
    GetBallots,
    HeldBallots,
    ListRows,
    Purge,
    RowAt,
    RowKind,
    RowPage,
)
from cluster.register.eras import ANY_EPOCH
from cluster.register.keys import owner_row, part_upload
from cluster.register.messages import Done, Learn, Query, Value
from cluster.register.records import BOTTOM

# The duration of a pass that expects no work, in units of `cleanup_seconds`: by default a day, or ten minutes.
_PERIODS = {RowKind.CHOSEN: 1440, RowKind.TOMBSTONE: 10, RowKind.STRAY_PART: 10}


class ScannedPage(msgspec.Struct, frozen=True):
    """The result of scanning one page."""

    rows: int = 0  # rows that needed work
    next: RowKey | None = None  # start of the next page, or None to start a new pass


class AntiEntropyScan:
    """The scan of one set's rows on one drive."""

    def __init__(self, drive: DriveId, pause: float, count_outages: Callable[[], int]) -> None:
        """Creates the scan. `pause` is the number of seconds between two passes."""
        now, phase = trio.current_time(), drive[0] / 256
        self._schedules = {
            kind: ScanSchedule(n * pause, pause, now, phase) for kind, n in _PERIODS.items()
        }
        self._count_outages, self._outages = count_outages, 0
        self._cursors: dict[RowKind, RowKey | None] = {}

    async def step(
        self, copier: Copier, drive: Drive, layout: Layout, purge_after_ms: int
    ) -> float:
        """Scans one page of each kind of row that is due. Returns the seconds until the next page is due."""

        async def work(kind: RowKind, start: RowKey | None) -> ScannedPage:
            if kind is RowKind.CHOSEN:
                return await compare_rows(copier, drive, start)
            if layout.is_gc_paused:
                return ScannedPage()
            if kind is RowKind.TOMBSTONE:
                return await purge(copier, layout, drive, start, after_ms=purge_after_ms)
            return await drop_closed_parts(copier, drive, start)

        before, self._outages = self._outages, self._count_outages()
        members = copier.table.members_of(copier.set_id).drives
        if self._outages != before or any(one.state not in VOTING for one in members):
            for schedule in self._schedules.values():
                schedule.hurry()
        for kind, schedule in self._schedules.items():
            begun, start = trio.current_time(), self._cursors.get(kind)
            if begun < schedule.due:
                continue
            done = ScannedPage(next=start)
            if copier.set_id != SYSTEM or kind is not RowKind.STRAY_PART:  # SYSTEM has no uploads
                with suppress(ClusterError):  # no quorum now
                    done = await work(kind, start)
            now, self._cursors[kind] = trio.current_time(), done.next
            if start is not None and done.next == start:
                schedule.note_failure(now)
            else:
                schedule.note_page(
                    now - begun, now, had_work=done.rows > 0, is_last=done.next is None
                )
        return max(
            0.0, min(schedule.due for schedule in self._schedules.values()) - trio.current_time()
        )


async def compare_rows(copier: Copier, own: Drive, start: RowKey | None = None) -> ScannedPage:
    """Sends the ballots of one drive's next rows to the other drives, which record the rows that they lack.

    This finds missed rows that have no hint, for example because a coordinator died between LEARN and the hints.
    """
    page = await _list_rows(copier, own, RowKind.CHOSEN, start)
    if page is None:
        return ScannedPage(next=start)
    members = copier.table.members_of(copier.set_id)
    others = [d for d in members.drives if d.drive_id != own.drive_id and d.state in VOTING]
    answers = await _ask_ballots(copier, others, page.rows, members.epoch)
    lacking = find_missing(page.rows, [held for held in answers if held is not None])
    return ScannedPage(len(lacking), page.next)


async def purge(
    copier: Copier, layout: Layout, own: Drive, start: RowKey | None = None, *, after_ms: int
) -> ScannedPage:
    """Purges one drive's next page of old tombstones from all n drives of the set, which must all respond (I9).

    If a drive lacks a tombstone, the tombstone is copied to it and purged in a later round. Such a drive may still hold
    the deleted state, or an earlier purge may have reached only some drives.
    """
    members = copier.table.members_of(copier.set_id)
    if layout.epoch != members.epoch or not is_settled(layout, copier.set_id):
        return ScannedPage(next=start)
    if any(drive.state not in ANSWERING for drive in members.drives):
        return ScannedPage(next=start)  # a drive may be away for months
    before_ms = copier.table.clock.tick().hlc - after_ms
    page = await _list_rows(copier, own, RowKind.TOMBSTONE, start, before_ms=before_ms)
    if page is None:
        return ScannedPage(next=start)
    answers = await _ask_ballots(copier, members.drives, page.rows, members.epoch)
    held = [one for one in answers if one is not None]
    if len(held) < len(answers):
        return ScannedPage(next=page.next)
    missing = find_missing(page.rows, held)

    async def copy(target: tuple[int, RowKey]) -> bool:
        drive, row = target
        return await copier.copy_from(own, members.drives[drive], row)

    await for_each(missing, copier.settings.at_once, copy)
    ready = held_by_all(page.rows, held)
    if ready:
        request = Purge(rows=ready, epoch=members.epoch)
        replies = await copier.ask_each([(drive, request) for drive in members.drives])
        if not all(isinstance(reply, Done) for reply in replies):
            ready = []
    return ScannedPage(len(ready) + len(missing), page.next)


async def drop_closed_parts(
    copier: Copier, drive: Drive, start: RowKey | None = None
) -> ScannedPage:
    """Drops a drive's next page of part rows whose uploads are closed. Their data is then collected as unreferenced.

    A part is accepted only after its upload was read as open, and a closed upload never reopens. If the key's chosen
    state lacks the upload, no request will therefore read the part's row again, however recent it is. The drive itself
    still needs the row until it knows that this state is chosen, because it finds the upload's data through the part
    rows.

    The other drives that know this state drop the rows at the same time. Otherwise anti-entropy would copy the rows
    back, and they could circulate among the drives forever.
    """
    page = await _list_rows(copier, drive, RowKind.STRAY_PART, start)
    if page is None:
        return ScannedPage(next=start)
    by_owner: dict[RowKey, list[RowAt]] = {}
    for stray in page.rows:
        by_owner.setdefault(owner_row(stray.row), []).append(stray)
    unneeded: list[RowAt] = []
    closed_at: dict[RowKey, Ballot] = {}  # by owner

    async def check_owner(owner: RowKey) -> bool:
        ref = healing_ref(owner, copier.set_id)
        reading = await copier.table.read(ref)
        still_open = {upload.upload_id for upload in reading.state.uploads}
        closed = [s for s in by_owner[owner] if part_upload(s.row) not in still_open]
        if closed and await _knows_chosen(copier, drive, ref, reading.ballot):
            unneeded.extend(closed)
            closed_at[owner] = reading.ballot
        return True

    await for_each(list(by_owner), copier.settings.at_once, check_owner)
    if unneeded:
        await _drop_on_others(copier, drive, unneeded, closed_at)
        reply = await copier.ask(drive, DropUnneeded(rows=unneeded, epoch=copier.epoch))
        if not isinstance(reply, Done):
            unneeded.clear()
    return ScannedPage(len(unneeded), page.next)


async def _drop_on_others(
    copier: Copier, own: Drive, parts: Sequence[RowAt], closed_at: Mapping[RowKey, Ballot]
) -> None:
    """Drops part rows from each other drive that holds a chosen state of their key at `closed_at` or later."""

    async def drop(drive: Drive) -> bool:
        queries = [
            (drive, Query(row=owner, epoch=copier.epoch, bucket_epoch=ANY_EPOCH))
            for owner in closed_at
        ]
        known = {
            owner
            for owner, value in zip(closed_at, await copier.ask_each(queries), strict=True)
            if isinstance(value, Value)
            and (value.register.chosen or value.register == BOTTOM)
            and value.register.ballot >= closed_at[owner]
        }
        if rows := [part for part in parts if owner_row(part.row) in known]:
            await copier.ask(drive, DropUnneeded(rows=rows, epoch=copier.epoch))
        return True

    members = copier.table.members_of(copier.set_id).drives
    others = [one for one in members if one.drive_id != own.drive_id and one.state in VOTING]
    await for_each(others, copier.settings.at_once, drop)


async def _knows_chosen(copier: Copier, drive: Drive, ref: RegisterRef, chosen: Ballot) -> bool:
    """Returns whether the drive knows that its state is chosen. If not, sends it LEARN for the next round."""
    query = Query(row=ref.row, epoch=copier.epoch, bucket_epoch=ref.bucket_epoch)
    value = await copier.ask(drive, query)
    if not isinstance(value, Value):
        return False
    if value.register.chosen or value.register == BOTTOM:
        return True
    await copier.ask(drive, Learn(row=ref.row, ballot=chosen))
    return False


def held_by_all(named: Sequence[RowAt], answers: Sequence[HeldBallots]) -> list[RowAt]:
    """Returns the rows that every drive holds at the same or a higher ballot. A corrupt copy does not count."""
    return [
        row
        for index, row in enumerate(named)
        if all(
            (ballot := held.ballots[index]) is not None and ballot >= row.ballot for held in answers
        )
    ]


def find_missing(
    named: Sequence[RowAt], answers: Sequence[HeldBallots]
) -> list[tuple[int, RowKey]]:
    """Returns (drive index, row) for each row that a drive lacks or holds at a lower ballot."""
    return [
        (drive, row.row)
        for drive, held in enumerate(answers)
        for row, ballot in zip(named, held.ballots, strict=True)
        if ballot is not None and ballot < row.ballot
    ]


async def _list_rows(
    copier: Copier, own: Drive, kind: RowKind, start: RowKey | None, *, before_ms: int = 0
) -> RowPage | None:
    """Returns the next page of rows of one kind, or None if the drive does not respond."""
    first, stop = span_of(copier.set_id)
    request = ListRows(
        kind=kind, start=first if start is None else start, stop=stop, before_ms=before_ms,
        limit=copier.settings.rows, epoch=copier.epoch,
    )  # fmt: skip
    page = await copier.ask(own, request)
    return page if isinstance(page, RowPage) else None


async def _ask_ballots(
    copier: Copier, drives: Sequence[Drive], rows: Sequence[RowAt], epoch: int
) -> list[HeldBallots | None]:
    """Returns each drive's ballots of these rows, or None for a drive that does not respond.

    As a side effect, each drive records the rows that it lacks.
    """
    if not rows:
        return [HeldBallots([], 0)] * len(drives)
    request = GetBallots(rows=rows, epoch=epoch)
    return [
        held if isinstance(held, HeldBallots) and len(held.ballots) == len(rows) else None
        for held in await copier.ask_each([(drive, request) for drive in drives])
    ]
