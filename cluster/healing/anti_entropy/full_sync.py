"""Copies all rows of some partitions to a new drive, so that the drive can vote in them.

The partitions that the drive got in one epoch are copied together, in one pass over each source.

A rebuilding drive starts empty, and its predecessor may have helped to choose a value. For every row, the new drive
therefore takes the state with the highest ballot, chosen or not, from a read quorum of the other drives. Every accept
quorum of an earlier epoch included Qw - 1 of these drives, which intersect any Qr of them, so no chosen value is missed
(I2).

The sources must have adopted the epoch in which the drive got its position, because from then on they refuse ACCEPTs of
earlier epochs (the activation rule in cluster.topology.changes). A row that is corrupt at a source is repaired there
first. It is never treated as absent (I12). If all its copies are corrupt, the new drive stores it as corrupt too.

The predecessor's promises are lost, so the new drive also copies all fences, and raises its floor to the sources'
floors and ceilings. Otherwise a proposal that was prepared with a lost promise and accepted by a minority could outrank
a value that the new drive helps to choose at a lower ballot. Any Qw drives include one that promised that proposal's
ballot, so a floor at the ceilings of Qw drives makes the new drive refuse the lower ballot.
"""

from collections.abc import Sequence
from functools import partial
from itertools import islice

import attrs
import trio

from cluster.base.clock import BALLOT_ZERO, Ballot, floor_at
from cluster.base.errors import QuorumError
from cluster.base.ids import DriveId, RowKey
from cluster.drives.drive import Drive
from cluster.healing.row_repair import Copier, for_each, make_install
from cluster.healing.settings import span_of
from cluster.register.anti_entropy import BucketFence, Install, RaiseFloor, Sync, SyncPage, SyncRow
from cluster.register.messages import CHOSEN, Done, Fence
from cluster.register.records import EMPTY

_TRIES = 3  # attempts to copy a row that keeps changing
# A page holds up the clients' operations on its stream, so its size follows the rate of the link.
_PAGE_SECONDS = 1.0
_LEAST_PAGE_BYTES = 64 * 1024
_RECENT_KEPT = 8192  # rows; more than one page from each source


@attrs.define
class SyncProgress:
    """The progress of a full sync. The first four fields survive a restart in a SyncCheckpoint."""

    since: int  # the epoch in which the drive got its position
    cursors: dict[DriveId, RowKey] = attrs.field(factory=dict)  # by source: start of the next page
    synced: set[DriveId] = attrs.field(factory=set)  # sources that have been copied completely
    # By source: the last epoch in which it began to vote in one of the partitions.
    voted: dict[DriveId, int] = attrs.field(factory=dict)
    # By source: the partitions that are copied from it. The default is all that it has.
    partitions: dict[DriveId, tuple[int, ...]] = attrs.field(factory=dict)
    mask: int | None = None  # that of the layout in which `partitions` were named
    floor: Ballot = BALLOT_ZERO  # the highest floor given to the drive
    pages: int = 0  # copied by this process
    page_bytes: int = _LEAST_PAGE_BYTES
    # The most recently copied rows, each with its ballot and its CHOSEN flag.
    recent: dict[RowKey, tuple[bytes, int]] = attrs.field(factory=dict)

    def request_from(self, source: DriveId, partitions: Sequence[int], vote_since: int) -> None:
        """Sets the partitions that are copied from a source. `vote_since` is the last epoch in which it joined one.

        If it has begun to vote in another partition since the copying began, the earlier pages lack the rows of that
        one. The source is then copied again from the start.
        """
        if vote_since > self.voted.setdefault(source, vote_since):
            self.voted[source] = vote_since
            self.cursors.pop(source, None)
            self.synced.discard(source)
        self.partitions[source] = tuple(partitions)

    def was_copied(self, row: SyncRow) -> bool:
        """Returns whether this state, or a newer one, was recently copied from another source."""
        copied = self.recent.get(row.row)
        return (
            copied is not None and row.ballot is not None and copied >= _state_of(row, row.ballot)
        )

    def note(self, rows: Sequence[SyncRow]) -> None:
        """Records that these rows have been copied."""
        self.recent |= {
            row.row: _state_of(row, row.ballot) for row in rows if row.ballot is not None
        }
        excess = max(0, len(self.recent) - _RECENT_KEPT)
        for row in list(islice(self.recent, excess)):  # the oldest
            del self.recent[row]


def _state_of(row: SyncRow, ballot: bytes) -> tuple[bytes, int]:
    """Returns a key by which a row's states sort from old to new: the ballot, and then the flag CHOSEN."""
    return ballot, row.flags & CHOSEN


async def sync(
    copier: Copier, drive: Drive, sources: Sequence[Drive], progress: SyncProgress, *, pages: int
) -> None:
    """Copies at most `pages` pages to the drive, and adds the sources that are finished to `progress.synced`.

    The sources are the other voting drives of the partitions and the position's previous drive. They advance together,
    so that a row that is the same on all of them is copied only once. In a handover, the old drive is the only source.
    """
    start, _ = span_of(copier.key_space)
    unfinished = [source for source in sources if source.drive_id not in progress.synced]
    while unfinished and pages > 0:
        pages -= 1
        furthest_behind = min(
            unfinished, key=lambda source: progress.cursors.get(source.drive_id, start)
        )
        is_copied = await _copy_page(copier, drive, furthest_behind, progress)
        if not is_copied or furthest_behind.drive_id in progress.synced:
            unfinished.remove(furthest_behind)


async def _copy_page(copier: Copier, drive: Drive, source: Drive, progress: SyncProgress) -> bool:
    """Copies the next page of a source. Returns whether the whole page was copied."""
    start, stop = span_of(copier.key_space)
    cursor = progress.cursors.get(source.drive_id, start)
    is_first = cursor == start
    reading = await _read_page(copier, drive, source, cursor, stop, progress, fences=is_first)
    if reading is None:
        return False
    page, version, epoch = reading
    if not await _copy_fences(copier, drive, page, progress, epoch, is_first=is_first):
        return False

    async def copy_row(row: SyncRow) -> bool:
        return await _copy_row(copier, drive, source, row, version, epoch, progress)

    rows = [row for row in page.rows if not progress.was_copied(row)]
    failures = await for_each(rows, copier.settings.at_once, copy_row)
    if failures:
        await _repair_target(copier, drive)
        return False
    progress.note(rows)
    progress.pages += 1
    if page.next is None:
        progress.synced.add(source.drive_id)
    else:
        progress.cursors[source.drive_id] = page.next
    return True


async def _repair_target(copier: Copier, drive: Drive) -> None:
    """Repairs the new drive's own corrupt rows. They refuse every Install, and anti-entropy serves only voters."""
    listed = await copier.missing_rows(drive, copier.settings.rows)
    if listed is None:
        return
    corrupt = [missing.row for missing in listed.rows if missing.ballot is None]
    await for_each(corrupt, copier.settings.at_once, partial(copier.repair, drive))


async def _read_page(
    copier: Copier,
    drive: Drive,
    source: Drive,
    start: RowKey,
    stop: RowKey | None,
    progress: SyncProgress,
    *,
    fences: bool = False,
    limit: int = 0,
) -> tuple[SyncPage, int, int] | None:
    """Reads a page from a source. Returns None if either drive does not respond, or the layout does not fit.

    The result is the page, the target drive's version from before the read, and the layout epoch of both requests.
    Without a `limit` on its rows, the page has the usual size, which is halved after a slow page and doubled after a
    fast and full one.
    """
    epoch = copier.epoch
    settings = copier.settings
    if epoch < progress.since:
        # A source in an older epoch could still accept states that this page would not show.
        return None
    if progress.mask not in (None, copier.registers.layout().mask):
        return None  # after a split, the same ids stand for fewer rows
    missing = await copier.missing_rows(drive, 0)
    if missing is None:
        return None
    size = min(progress.page_bytes, settings.page_bytes)
    begun = trio.current_time()
    request = Sync(
        start=start,
        stop=stop,
        limit=limit or settings.rows,
        max_bytes=size,
        epoch=epoch,
        fences=fences,
        key_space=copier.key_space,
        partitions=progress.partitions.get(source.drive_id, ()),
    )
    page = await copier.ask(source, request)
    if trio.current_time() - begun > _PAGE_SECONDS:
        progress.page_bytes = max(size // 2, _LEAST_PAGE_BYTES)
    elif isinstance(page, SyncPage) and page.next is not None and not limit:
        progress.page_bytes = 2 * size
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
    """Gives the drive the ballot floor and the bucket fences that a page carries. Returns whether it has all now.

    With the first page of a source, the floor also rises to that source's ceiling, which bounds all its promises.
    """
    floor = max(page.gc_floor, floor_at(page.ceiling_ms)) if is_first else page.gc_floor
    if floor > progress.floor:
        reply = await copier.ask(drive, RaiseFloor(floor=floor, epoch=epoch))
        if not isinstance(reply, Done):
            return False
        progress.floor = floor

    async def copy(fence: BucketFence) -> bool:
        request = Fence(bucket=fence.bucket, bucket_epoch=fence.bucket_epoch, dead=fence.dead)
        return isinstance(await copier.ask(drive, request), Done)

    # Concurrent fences share a commit. Each bucket whose settings were ever changed has one.
    failures = await for_each(page.fences, copier.settings.at_once, copy)
    return not failures


async def _copy_row(
    copier: Copier,
    drive: Drive,
    source: Drive,
    row: SyncRow,
    version: int,
    epoch: int,
    progress: SyncProgress,
) -> bool:
    """Copies one row of a source's page to the drive, and returns whether the drive has it now or does not need it.

    `version` and `epoch` are as from `_read_page`. If the drive refuses the row, or the source's copy had to be
    repaired first, the row is read from the source again for another attempt.
    """
    for _ in range(_TRIES):
        if row.ballot is None:
            try:  # the source's copy is corrupt
                await copier.repair(source, row.row)
            except QuorumError:
                return await _store_as_corrupt(copier, drive, row.row, version, epoch)
        else:
            message = make_install(row, version, epoch)
            if message is None:
                break  # the source's state cannot be decoded
            if await copier.install(drive, message):
                return True
            # A voting drive installs only chosen states.
            if not message.chosen and await copier.install_chosen(drive, row.row):
                return True
        after = RowKey(row.row + b"\0")
        reading = await _read_page(copier, drive, source, row.row, after, progress, limit=1)
        if reading is None:
            return False
        page, version, epoch = reading
        if not page.rows:
            return True  # the row has been purged, so all drives had it
        (row,) = page.rows
    return False


async def _store_as_corrupt(
    copier: Copier, drive: Drive, row: RowKey, version: int, epoch: int
) -> bool:
    """Makes the drive store a row as corrupt if every copy of it is, and returns whether it has done so."""
    if not await copier.is_record_lost(row):
        return False
    corrupt = Install(
        row=row,
        ballot=BALLOT_ZERO,
        epoch=epoch,
        version=version,
        state=EMPTY,
        chosen=False,
        key_space=copier.key_space,
        is_corrupt=True,
    )
    return isinstance(await copier.ask(drive, corrupt), Done)
