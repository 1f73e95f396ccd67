"""Finds out from the other drives which rows a drive has lost with a page of its index (ADR 84, I36).

A state that was chosen with the drive's help is on Qw - 1 other drives, and so on one of any Qr others. Their keys in
the lost range therefore include every key for which the drive has to abstain until its row is repaired.

A state may also be about to be chosen, by a proposer that has counted the drive's vote while its other ACCEPTs are
still under way. So each source first raises its floor above all ballots that the drive can have lost. A state that Qr
drives neither have nor will accept cannot be chosen any more, and may be forgotten.

See Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage" (2018).
"""

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, floor_at
from cluster.base.errors import QuorumError, UnavailableError
from cluster.base.ids import DriveId, PartitionId, RowKey
from cluster.drives.drive import Drive
from cluster.engine.index.losses import LostRange
from cluster.engine.rows.lost_rows import LostRows
from cluster.healing.row_repair import Copier, make_install
from cluster.healing.settings import HealingSettings
from cluster.layout.partitions import KeySpace
from cluster.metadata.members import Members
from cluster.metadata.register_client import RegisterClient
from cluster.register.anti_entropy import RaiseFloor, Sync, SyncPage, SyncRow
from cluster.register.messages import CHANGES, Done
from cluster.register.partitions import key_space_of

type _Sources = Mapping[PartitionId, Mapping[DriveId, Drive]]  # the other voters of each partition


async def refill_page(
    registers: RegisterClient,
    settings: HealingSettings,
    drive: LostRows,
    lost: LostRange,
    *,
    gives_up: bool = False,
    without: Collection[DriveId] = (),
) -> None:
    """Ends a lost range, or as much of it as one page of each source covers.

    With `gives_up`, the other voters need not be a quorum, and their own lost ranges count as empty, but all of them
    must answer. The drive takes the newest chosen states that they have, and forgets all others for good. System
    registers must be intact on those voters, or a policy or a whole bucket could vanish unnoticed. The voters in
    `without` need not answer, as long as there is another one.

    Raises:
        UnavailableError: Too few drives can supply the start of the range.
        DriveError: The drive itself has failed.
    """
    holdings = drive.holdings
    epoch = registers.layout().epoch
    if holdings.layout is None or holdings.layout.epoch != epoch:
        raise UnavailableError("the layout is changing: try again")
    key_space = key_space_of(lost.start)
    copier = Copier(registers, key_space, settings)
    partitions = {
        holding.partition: registers.members_of(holding.partition)
        for holding in holdings.of_key_space(key_space)
    }
    until = lost.stop
    copies = list[SyncRow]()
    floor = BALLOT_ZERO
    if partitions:
        sources = _list_sources(partitions, holdings.drive)
        pages = await _read_pages(copier, sources, lost, epoch, gives_up=gives_up)
        for partition, drives in sources.items():
            needed = partitions[partition].electorate.read.needed
            if gives_up:
                needed = len(drives.keys() - without) or len(drives)
            until = _limit_to_covered(until, pages, drives, needed)
        copies = [copy for page in pages.values() for copy in page.rows if copy.row < until]
        floor = max([floor, *(page.gc_floor for page in pages.values())])
    keys = list(dict.fromkeys(copy.row for copy in copies))
    with_changes = {copy.row for copy in copies if copy.flags & CHANGES}
    await drive.name(lost, until, keys, floor, with_changes=with_changes, gives_up=gives_up)
    if gives_up:
        for copy in copies:
            await _take_copy(copier, holdings.drive, copy)


async def can_refill(
    registers: RegisterClient, drive: DriveId, start: RowKey, stop: RowKey
) -> bool:
    """Returns whether enough other drives can supply the start of a range that a drive has lost. Changes nothing."""
    copier = Copier(registers, key_space_of(start), HealingSettings(rows=1))
    partitions = {
        partition: registers.members_of(partition) for partition in copier.partitions_of(drive)
    }
    sources = _list_sources(partitions, drive)
    request = _make_sync(copier, start, stop, copier.epoch)
    pages = await _ask_for_pages(copier, sources, _merge(sources).values(), request)
    return all(
        len(drives.keys() & pages) >= partitions[partition].electorate.read.needed
        for partition, drives in sources.items()
    )


def _limit_to_covered(
    until: RowKey, pages: Mapping[DriveId, SyncPage], sources: Collection[DriveId], needed: int
) -> RowKey:
    """Returns the key, at most `until`, up to which the pages of `needed` sources reach. Raises QuorumError."""
    ends = [pages[source].next or until for source in sources if source in pages]
    if len(ends) < needed:
        raise QuorumError(needed, len(ends))
    furthest = sorted(ends, reverse=True)[:needed]
    return min([until, *furthest])


async def _take_copy(copier: Copier, target: DriveId, row: SyncRow) -> None:
    """Installs another drive's state, unless the target has a newer one. Anti-entropy makes up for a failure."""
    drives = copier.registers.members_of(copier.locate(row.row)).drives
    drive = next((member for member in drives if member.drive_id == target), None)
    if drive is None:
        return
    listed = await copier.missing_rows(drive, 0)
    if listed is None:
        return
    message = make_install(row, listed.version, copier.epoch)
    if message is not None:
        await copier.install(drive, message)


def _list_sources(partitions: Mapping[PartitionId, Members], drive: DriveId) -> _Sources:
    """Returns the voters of each partition, except for `drive`."""
    sources = {}
    for partition, members in partitions.items():
        voters = (members.drives[position] for position in members.readers)
        sources[partition] = {voter.drive_id: voter for voter in voters if voter.drive_id != drive}
    return sources


def _merge(sources: _Sources) -> dict[DriveId, Drive]:
    return {source: drive for voters in sources.values() for source, drive in voters.items()}


async def _read_pages(
    copier: Copier, sources: _Sources, lost: LostRange, epoch: int, *, gives_up: bool
) -> dict[DriveId, SyncPage]:
    """Raises the floor of each source above the lost ballots, and then reads its first page of the lost range.

    A drive that fails in either step is left out of the result.
    """
    drives = _merge(sources).values()
    floor = RaiseFloor(floor=floor_at(lost.ceiling_ms), epoch=epoch)
    replies = await copier.ask_each([(drive, floor) for drive in drives])
    fenced = [
        drive for drive, reply in zip(drives, replies, strict=True) if isinstance(reply, Done)
    ]
    request = _make_sync(copier, lost.start, lost.stop, epoch)
    is_survey = gives_up and copier.key_space is KeySpace.OBJECTS
    return await _ask_for_pages(copier, sources, fenced, replace(request, is_survey=is_survey))


def _make_sync(copier: Copier, start: RowKey, stop: RowKey, epoch: int) -> Sync:
    return Sync(
        start=start,
        stop=stop,
        limit=copier.settings.rows,
        max_bytes=copier.settings.page_bytes,
        epoch=epoch,
        key_space=copier.key_space,
    )


async def _ask_for_pages(
    copier: Copier, sources: _Sources, drives: Collection[Drive], request: Sync
) -> dict[DriveId, SyncPage]:
    """Sends `request` to each drive, for the partitions of which it is a source. Leaves out those that fail."""

    def narrow(source: DriveId) -> Sync:
        shared = tuple(partition for partition, voters in sources.items() if source in voters)
        return replace(request, partitions=shared)

    replies = await copier.ask_each([(drive, narrow(drive.drive_id)) for drive in drives])
    return {
        drive.drive_id: reply
        for drive, reply in zip(drives, replies, strict=True)
        if isinstance(reply, SyncPage)
    }
