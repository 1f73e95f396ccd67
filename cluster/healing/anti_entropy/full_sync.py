"""Copies all rows of a set to a drive: before it votes, or after it was away for long.

A rebuilding drive holds nothing, and the drive before it may have helped to choose a value. So the new drive takes, of
every row, the state with the highest ballot from a read quorum of the others, chosen or not. Every accept quorum of an
earlier epoch had Qw - 1 of these others, which meets any Qr of them. So a value that was chosen with the lost drive's
help is found.

The sources must serve the epoch in which the drive came, since then they refuse accepts of earlier epochs (the
activation rule, topology.changes). Rows whose copy at a source is corrupt are repaired there first: they are not
absent.

All fences, the highest floor, and the sources' ceilings as a floor come along, because the promises of the lost drive
are forgotten. A proposal that was prepared with such a promise, and accepted by few drives, would outrank a value that
the new drive helps to choose at a lower ballot. Any Qw drives include one that promised the same ballot, so with the
ceilings of Qw drives as its floor the new drive refuses it.
"""

from collections.abc import Sequence
from itertools import islice

import attrs

from cluster.base.clock import BALLOT_ZERO, Ballot, floor_at
from cluster.base.ids import DriveId, RowKey
from cluster.drives.drive import Drive
from cluster.healing.row_repair import Copier, for_each, make_install
from cluster.healing.settings import span_of
from cluster.register.anti_entropy import RaiseFloor, Sync, SyncPage, SyncRow
from cluster.register.messages import CHOSEN, Done, Fence

_TRIES = 3  # of copying a row that changes meanwhile
_RECENT_KEPT = 8192  # rows: more than the sources' pages at one place of the set hold


@attrs.define
class SyncProgress:
    """How far the copying has come. It can be continued with this; without it, it starts again."""

    since: int  # the epoch in which the drive got its position
    cursors: dict[DriveId, RowKey] = attrs.field(factory=dict)  # by source: start of the next page
    synced: set[DriveId] = attrs.field(factory=set)  # sources that are copied completely
    floor: Ballot = BALLOT_ZERO  # the highest floor that the drive got
    pages: int = 0  # copied by this process
    # The last rows that the drive got, with the ballot of each, and whether it was chosen.
    recent: dict[RowKey, tuple[bytes, int]] = attrs.field(factory=dict)

    def has_got(self, row: SyncRow) -> bool:
        """Whether the drive got this state, or a newer one, from another source a moment ago."""
        got = self.recent.get(row.row)
        return got is not None and row.ballot is not None and got >= _state_of(row, row.ballot)

    def note(self, rows: Sequence[SyncRow]) -> None:
        """The drive has got these rows."""
        self.recent |= {
            row.row: _state_of(row, row.ballot) for row in rows if row.ballot is not None
        }
        for row in list(islice(self.recent, max(0, len(self.recent) - _RECENT_KEPT))):
            del self.recent[row]


def _state_of(row: SyncRow, ballot: bytes) -> tuple[bytes, int]:
    return ballot, row.flags & CHOSEN


async def sync(
    copier: Copier, drive: Drive, sources: Sequence[Drive], progress: SyncProgress, *, pages: int
) -> None:
    """Copies at most `pages` pages. `progress.synced` names the complete sources.

    All sources advance together, so that a row which they hold alike is copied once.

    The sources are the other voting drives of the set, and the previous drive of the position. The drive may vote with
    the rows of Qr of them, and with the ceilings of Qw, or of all that are not gone for good.
    """
    start, _ = span_of(copier.set_id)
    left = [source for source in sources if source.drive_id not in progress.synced]
    while left and pages > 0:
        pages -= 1
        last = min(left, key=lambda source: progress.cursors.get(source.drive_id, start))
        is_copied = await _copy_page(copier, drive, last, progress)
        if not is_copied or last.drive_id in progress.synced:
            left.remove(last)


async def _copy_page(copier: Copier, drive: Drive, source: Drive, progress: SyncProgress) -> bool:
    """Copies the next page of a source. True: the drive has all of it."""
    start, stop = span_of(copier.set_id)
    cursor = progress.cursors.get(source.drive_id, start)
    is_first = cursor == start
    found = await _read_page(copier, drive, source, cursor, stop, progress, fences=is_first)
    if found is None:
        return False
    page, version, epoch = found
    if not await _copy_fences(copier, drive, page, progress, epoch, is_first=is_first):
        return False

    async def copy_row(row: SyncRow) -> bool:
        return await _copy_row(copier, drive, source, row, version, epoch, progress)

    rows = [row for row in page.rows if not progress.has_got(row)]
    if await for_each(rows, copier.settings.at_once, copy_row):
        return False
    progress.note(rows)
    progress.pages += 1
    if page.next is None:
        progress.synced.add(source.drive_id)
    else:
        progress.cursors[source.drive_id] = page.next
    return True


async def _read_page(
    copier: Copier, drive: Drive, source: Drive, start: RowKey, stop: RowKey | None, progress: SyncProgress,
    *, fences: bool = False, limit: int = 0,
) -> tuple[SyncPage, int, int] | None:  # fmt: skip
    """Reads a page. Returns it with the drive's version before the read, and the epoch of both; None: no answer."""
    epoch, settings = copier.epoch, copier.settings
    if epoch < progress.since:
        return (
            None  # a source in an older epoch may still accept states that this page does not show
        )
    missing = await copier.missing_rows(drive, 0)
    if missing is None:
        return None
    request = Sync(
        start=start, stop=stop, limit=limit or settings.rows, max_bytes=settings.page_bytes,
        epoch=epoch, fences=fences,
    )  # fmt: skip
    page = await copier.ask(source, request)
    return (page, missing.version, epoch) if isinstance(page, SyncPage) else None


async def _copy_fences(
    copier: Copier,
    drive: Drive,
    page: SyncPage,
    progress: SyncProgress,
    epoch: int,
    *,
    is_first: bool,
) -> bool:
    floor = max(page.gc_floor, floor_at(page.ceiling_ms)) if is_first else page.gc_floor
    if floor > progress.floor:
        reply = await copier.ask(drive, RaiseFloor(floor=floor, epoch=epoch))
        if not isinstance(reply, Done):
            return False
        progress.floor = floor
    for bucket, bucket_epoch, dead, _ in page.fences:
        fence = Fence(bucket=bucket, bucket_epoch=bucket_epoch, dead=dead)
        if not isinstance(await copier.ask(drive, fence), Done):
            return False
    return True


async def _copy_row(
    copier: Copier,
    drive: Drive,
    source: Drive,
    row: SyncRow,
    version: int,
    epoch: int,
    progress: SyncProgress,
) -> bool:
    for _ in range(_TRIES):
        if row.ballot is None:
            await copier.repair(source, row.row)
        else:
            message = make_install(row, version, epoch)
            if message is None:
                return False  # the source's state cannot be decoded
            if await copier.install(drive, message):
                return True
            # A drive that votes installs only chosen states.
            if not message.chosen and await copier.install_chosen(drive, row.row):
                return True
        after = RowKey(row.row + b"\0")
        found = await _read_page(copier, drive, source, row.row, after, progress, limit=1)
        if found is None:
            return False
        page, version, epoch = found
        if not page.rows:
            return True  # purged meanwhile, after all drives had it
        (row,) = page.rows
    return False
