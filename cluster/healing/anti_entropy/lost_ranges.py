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
from cluster.base.ids import DriveId, PartitionId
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
        place.partition: registers.members_of(place.partition)
        for place in holdings.of_key_space(key_space)
    }
    until = lost.stop
    found = list[SyncRow]()
    floor = BALLOT_ZERO
    if partitions:
        request = Sync(
            start=lost.start,
            stop=until,
            limit=settings.rows,
            max_bytes=settings.page_bytes,
            epoch=epoch,
            key_space=key_space,
            is_survey=gives_up and key_space is KeySpace.OBJECTS,
        )
        sources = {key: _other_voters(one, holdings.drive) for key, one in partitions.items()}
        pages = await _read_pages(copier, sources, lost, request)
        for partition, drives in sources.items():
            needed = partitions[partition].electorate.read.needed
            if gives_up:
                needed = len(drives.keys() - without) or len(drives)
            ends = [pages[one].next or until for one in drives if one in pages]
            if len(ends) < needed:
                raise QuorumError(needed, len(ends))
            until = min([until, *sorted(ends, reverse=True)[:needed]])
        found = [copy for page in pages.values() for copy in page.rows if copy.row < until]
        floor = max([floor, *(page.gc_floor for page in pages.values())])
    keys = list(dict.fromkeys(copy.row for copy in found))
    with_changes = {copy.row for copy in found if copy.flags & CHANGES}
    await drive.name(lost, until, keys, floor, with_changes=with_changes, gives_up=gives_up)
    if gives_up:
        for copy in found:
            await _take_copy(copier, holdings.drive, copy)


async def _take_copy(copier: Copier, target: DriveId, row: SyncRow) -> None:
    """Installs another drive's state, unless the target has a newer one. Anti-entropy makes up for a failure."""
    drives = copier.registers.members_of(copier.locate(row.row)).drives
    drive = next((one for one in drives if one.drive_id == target), None)
    listed = drive and await copier.missing_rows(drive, 0)
    if drive and listed and (message := make_install(row, listed.version, copier.epoch)):
        await copier.install(drive, message)


def _other_voters(members: Members, drive: DriveId) -> dict[DriveId, Drive]:
    voters = (members.drives[at] for at in members.readers)
    return {one.drive_id: one for one in voters if one.drive_id != drive}


async def _read_pages(
    copier: Copier,
    sources: Mapping[PartitionId, Mapping[DriveId, Drive]],
    lost: LostRange,
    request: Sync,
) -> dict[DriveId, SyncPage]:
    """Raises the floor of each source, and returns the pages that those which answer hold afterwards."""
    drives = {key: drive for some in sources.values() for key, drive in some.items()}
    floor = RaiseFloor(floor=floor_at(lost.ceiling_ms), epoch=request.epoch)
    replies = await copier.ask_each([(drive, floor) for drive in drives.values()])
    fenced = [key for key, reply in zip(drives, replies, strict=True) if isinstance(reply, Done)]

    def ask(source: DriveId) -> tuple[Drive, Sync]:
        shared = tuple(partition for partition, some in sources.items() if source in some)
        return drives[source], replace(request, partitions=shared)

    pages = zip(fenced, await copier.ask_each([ask(one) for one in fenced]), strict=True)
    return {key: page for key, page in pages if isinstance(page, SyncPage)}
