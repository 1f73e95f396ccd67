"""Drops the rows of parts whose upload has been completed or aborted."""

from collections.abc import Mapping, Sequence

from cluster.base.clock import Ballot
from cluster.base.ids import RowKey
from cluster.drives.drive import VOTING, Drive
from cluster.healing.anti_entropy.pages import ScannedPage, list_rows
from cluster.healing.row_repair import Copier, for_each
from cluster.healing.settings import healing_ref
from cluster.metadata.fan_out import group_by_drives
from cluster.metadata.register_client import RegisterRef
from cluster.register.anti_entropy import (
    DropUnneeded,
    RowAt,
    RowKind,
)
from cluster.register.eras import ANY_EPOCH
from cluster.register.keys import owner_row, part_upload
from cluster.register.messages import Done, Learn, Query, Value
from cluster.register.partitions import key_space_of
from cluster.register.records import BOTTOM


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
    page = await list_rows(copier, drive, RowKind.STRAY_PART, start)
    if page is None:
        return ScannedPage(next=start)
    by_owner: dict[RowKey, list[RowAt]] = {}
    for stray in page.rows:
        by_owner.setdefault(owner_row(stray.row), []).append(stray)
    unneeded: list[RowAt] = []
    closed_at: dict[RowKey, Ballot] = {}  # by owner

    async def check_owner(owner: RowKey) -> None:
        ref = healing_ref(owner)
        reading = await copier.registers.read(ref)
        still_open = {upload.upload_id for upload in reading.state.uploads}
        closed = [part for part in by_owner[owner] if part_upload(part.row) not in still_open]
        if closed and await _knows_chosen(copier, drive, ref, reading.ballot):
            unneeded.extend(closed)
            closed_at[owner] = reading.ballot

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

    async def drop(held: tuple[Drive, Sequence[RowAt]]) -> None:
        drive, drive_parts = held
        owners = list(dict.fromkeys(owner_row(part.row) for part in drive_parts))
        values = await copier.ask_each([(drive, _query(copier, owner)) for owner in owners])
        owners_known_closed = {
            owner
            for owner, value in zip(owners, values, strict=True)
            if isinstance(value, Value)
            and (value.register.chosen or value.register == BOTTOM)
            and value.register.ballot >= closed_at[owner]
        }
        if rows := [part for part in drive_parts if owner_row(part.row) in owners_known_closed]:
            await copier.ask(drive, DropUnneeded(rows=rows, epoch=copier.epoch))

    others = [
        (drive, shared_parts)
        for drives, shared_parts in group_by_drives(copier.registers, parts, only_voters=True)
        for drive in drives
        if drive.drive_id != own.drive_id and drive.state in VOTING
    ]
    await for_each(others, copier.settings.at_once, drop)


def _query(copier: Copier, row: RowKey) -> Query:
    return Query(row=row, epoch=copier.epoch, bucket_epoch=ANY_EPOCH, key_space=copier.key_space)


async def _knows_chosen(copier: Copier, drive: Drive, ref: RegisterRef, chosen: Ballot) -> bool:
    """Returns whether the drive knows that its state is chosen. If not, sends it LEARN for the next round."""
    value = await copier.ask(drive, _query(copier, ref.row))
    if not isinstance(value, Value):
        return False
    if value.register.chosen or value.register == BOTTOM:
        return True
    await copier.ask(drive, Learn(row=ref.row, ballot=chosen, key_space=key_space_of(ref.row)))
    return False
