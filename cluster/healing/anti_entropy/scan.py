"""The anti-entropy scan, which compares the rows of a drive, page by page, with the other drives that hold them.

One pass serves all partitions of a set. It handles three kinds of rows:

- Chosen rows. A drive that lacks one adds it to its list of missing rows (see missing_rows.py).
- Old tombstones, which are purged from all drives once all of them hold them (I9).
- Parts of closed uploads, which are dropped.

The scan speeds up when it finds work (see schedule.py). A row can be missed without a hint only if a process died or
was unreachable, so the scan also speeds up after each outage and while a drive of the set is out of service. It
goes on where it was after a restart.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import msgspec
import trio

from cluster.base.clock import Ballot
from cluster.base.errors import ClusterError
from cluster.base.ids import DriveId, PartitionId, RowKey
from cluster.drives.drive import ANSWERING, VOTING, Drive, DriveError
from cluster.engine.hosted_drive import HostedDrive
from cluster.healing.anti_entropy.schedule import ScanSchedule
from cluster.healing.row_repair import Copier, for_each
from cluster.healing.settings import healing_ref, is_settled, span_of
from cluster.layout.document import SYSTEM, Layout
from cluster.metadata.fan_out import group_by_drives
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


class HeldRow(NamedTuple):
    """The ballot at which a drive holds a row. It is None if the row is corrupt, or the drive has not responded."""

    drive: Drive
    row: RowAt
    held: Ballot | None


class AntiEntropyScan:
    """The scan of one set's rows on one drive."""

    def __init__(self, drive: DriveId, pause: float, count_outages: Callable[[], int]) -> None:
        """Creates the scan. `pause` is the number of seconds between two passes."""
        now, phase = trio.current_time(), drive[0] / 256
        self._schedules = {
            kind: ScanSchedule(n * pause, pause, now, phase) for kind, n in _PERIODS.items()
        }
        self._count_outages, self._outages = count_outages, 0

    async def step(
        self,
        copier: Copier,
        drive: HostedDrive,
        layout: Layout,
        purge_after_ms: int,
        leads: Collection[PartitionId],
    ) -> float:
        """Scans one page of each kind of row that is due. Returns the seconds until the next page is due.

        The drive purges the tombstones of the partitions in `leads`. In the others it waits twice as long, and so only
        finishes purges that did not reach every drive. Raises DriveError.
        """

        async def work(kind: RowKind, start: RowKey | None) -> ScannedPage:
            if kind is RowKind.CHOSEN:
                return await compare_rows(copier, drive, start)
            if layout.is_gc_paused:
                return ScannedPage()
            if kind is RowKind.TOMBSTONE:
                return await purge(
                    copier, layout, drive, start, after_ms=purge_after_ms, leads=leads
                )
            return await drop_closed_parts(copier, drive, start)

        cursors = drive.scan_cursors
        if cursors is None:
            raise DriveError("the drive is out of service")
        before, self._outages = self._outages, self._count_outages()
        members = copier.peers_of(drive.drive_id)
        if self._outages != before or any(one.state not in VOTING for one in members):
            for schedule in self._schedules.values():
                schedule.hurry()
        for kind, schedule in self._schedules.items():
            begun, name = trio.current_time(), f"{copier.set_id}/{kind.name.lower()}"
            if begun < schedule.due:
                continue
            start = await cursors.load(name)
            done = ScannedPage(next=start)
            if copier.set_id != SYSTEM or kind is not RowKind.STRAY_PART:  # SYSTEM has no uploads
                with suppress(ClusterError):  # no quorum now
                    done = await work(kind, start)
            cursors.note(name, done.next)
            now = trio.current_time()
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
    answers = await _ask_ballots(
        copier, page.rows, lambda drive: drive.drive_id != own.drive_id and drive.state in VOTING
    )
    return ScannedPage(len(find_missing(answers)), page.next)


async def purge(
    copier: Copier,
    layout: Layout,
    own: Drive,
    start: RowKey | None = None,
    *,
    after_ms: int,
    leads: Collection[PartitionId] | None = None,
) -> ScannedPage:
    """Purges one drive's next page of old tombstones from all n drives of their partitions, which must respond (I9).

    If a drive lacks a tombstone, the tombstone is copied to it and purged in a later round. Such a drive may still hold
    the deleted state, or an earlier purge may have reached only some drives. See AntiEntropyScan.step for `leads`.
    """
    now_ms, members_of = copier.table.clock.tick().hlc, copier.table.members_of
    # A drive may be away for months.
    before_ms = {
        one: now_ms - after_ms * (1 if leads is None or one in leads else 2)
        for one in copier.partitions_of(own.drive_id)
        if layout.epoch == copier.epoch and is_settled(layout, one)
        if all(drive.state in ANSWERING for drive in members_of(one).drives)
    }
    page = before_ms and await _list_rows(
        copier, own, RowKind.TOMBSTONE, start, before_ms=max(before_ms.values())
    )
    if not page or layout.epoch != copier.epoch:
        return ScannedPage(next=start)
    rows = [one for one in page.rows if one.ballot.hlc < before_ms.get(copier.locate(one.row), 0)]
    answers = await _ask_ballots(copier, rows)
    missing = find_missing(answers)

    async def copy(target: tuple[Drive, RowKey]) -> bool:
        return await copier.copy_from(own, *target)

    await for_each(missing, copier.settings.at_once, copy)
    ready = held_by_all(rows, answers) if layout.epoch == copier.epoch else []
    requests = [
        (drive, request)
        for drives, some in group_by_drives(copier.table, copier.set_id, ready)
        for request in [Purge(rows=some, epoch=layout.epoch, set_id=copier.set_id)]
        for drive in drives
    ]
    if not all(isinstance(reply, Done) for reply in await copier.ask_each(requests)):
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

    async def drop(held: tuple[Drive, Sequence[RowAt]]) -> bool:
        drive, its_parts = held
        owners = list(dict.fromkeys(owner_row(part.row) for part in its_parts))
        values = await copier.ask_each([(drive, _query(copier, owner)) for owner in owners])
        known = {
            owner
            for owner, value in zip(owners, values, strict=True)
            if isinstance(value, Value)
            and (value.register.chosen or value.register == BOTTOM)
            and value.register.ballot >= closed_at[owner]
        }
        if rows := [part for part in its_parts if owner_row(part.row) in known]:
            await copier.ask(drive, DropUnneeded(rows=rows, epoch=copier.epoch))
        return True

    others = [
        (drive, some)
        for drives, some in group_by_drives(copier.table, copier.set_id, parts, only_voters=True)
        for drive in drives
        if drive.drive_id != own.drive_id and drive.state in VOTING
    ]
    await for_each(others, copier.settings.at_once, drop)


def _query(copier: Copier, row: RowKey) -> Query:
    return Query(row=row, epoch=copier.epoch, bucket_epoch=ANY_EPOCH, set_id=copier.set_id)


async def _knows_chosen(copier: Copier, drive: Drive, ref: RegisterRef, chosen: Ballot) -> bool:
    """Returns whether the drive knows that its state is chosen. If not, sends it LEARN for the next round."""
    value = await copier.ask(drive, _query(copier, ref.row))
    if not isinstance(value, Value):
        return False
    if value.register.chosen or value.register == BOTTOM:
        return True
    await copier.ask(drive, Learn(row=ref.row, ballot=chosen, set_id=ref.set_id))
    return False


def held_by_all(named: Sequence[RowAt], answers: Sequence[HeldRow]) -> list[RowAt]:
    """Returns the rows that every asked drive holds at the same or a higher ballot. A corrupt copy does not count."""
    lacking = {one.row for one in answers if one.held is None or one.held < one.row.ballot}
    return [row for row in named if row not in lacking]


def find_missing(answers: Sequence[HeldRow]) -> list[tuple[Drive, RowKey]]:
    """Returns each row, with its drive, that a drive lacks or holds at a lower ballot."""
    return [
        (one.drive, one.row.row)
        for one in answers
        if one.held is not None and one.held < one.row.ballot
    ]


async def _list_rows(
    copier: Copier, own: Drive, kind: RowKind, start: RowKey | None, *, before_ms: int = 0
) -> RowPage | None:
    """Returns the next page of rows of one kind, or None if the drive does not respond."""
    first, stop = span_of(copier.set_id)
    request = ListRows(
        kind=kind, start=first if start is None else start, stop=stop, before_ms=before_ms,
        limit=copier.settings.rows, epoch=copier.epoch, set_id=copier.set_id,
    )  # fmt: skip
    page = await copier.ask(own, request)
    return page if isinstance(page, RowPage) else None


async def _ask_ballots(
    copier: Copier, rows: Sequence[RowAt], is_asked: Callable[[Drive], bool] = lambda _: True
) -> list[HeldRow]:
    """Asks each voting drive once for its ballots of these rows. As a side effect, it records those that it lacks."""
    questions = [
        (drive, request)
        for drives, some in group_by_drives(copier.table, copier.set_id, rows, only_voters=True)
        for request in [GetBallots(rows=some, epoch=copier.epoch, set_id=copier.set_id)]
        for drive in drives
        if is_asked(drive)
    ]
    answers: list[HeldRow] = []
    for (drive, request), reply in zip(questions, await copier.ask_each(questions), strict=True):
        ballots: Sequence[Ballot | None] = [None] * len(request.rows)
        if isinstance(reply, HeldBallots) and len(reply.ballots) == len(ballots):
            ballots = reply.ballots
        answers += map(partial(HeldRow, drive), request.rows, ballots)
    return answers
