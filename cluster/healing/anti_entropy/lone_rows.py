"""Restores or deletes an old, chosen row that only one drive has, which takes a disk that has lost a write (ADR 109).

Either that drive has lost the deletion of the key, or another one has lost its creation. A drive that lacks the row
is evidence of a deletion only if it can have purged the tombstone (I9): its floor is above the row, and no hint says
that it has yet to receive the row.
"""

from typing import Literal

import msgspec

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import UnavailableError
from cluster.base.ids import DriveId, RowKey
from cluster.drives.drive import Drive
from cluster.healing.anti_entropy.missing_rows import list_hints
from cluster.healing.row_repair import Copier
from cluster.healing.settings import healing_ref
from cluster.register.anti_entropy import RowAt, Sync, SyncPage
from cluster.register.keys import bucket_of, is_object, object_key
from cluster.register.lone_states import LEAST_TO_OUTVOTE
from cluster.register.messages import Query, Value
from cluster.register.partitions import key_space_of


class LostWriteFound(msgspec.Struct, frozen=True):
    """Event: only `drive` had a record. `key` is that of the object, or for other records the row in hexadecimal."""

    drive: DriveId
    bucket_id: str
    key: str
    outcome: Literal["restored", "deleted"]


async def settle_lone_row(copier: Copier, own: Drive, lone: RowAt) -> None:
    """Decides what becomes of a row that only the drive `own` seems to have. Raises ClusterError.

    If enough other drives can have purged its tombstone, the key was deleted, and a new tombstone is written. If too
    few can have, and all of them lack the row, it is copied to them. In any other case, nothing is done yet.
    """
    row = lone.row
    registers = copier.registers
    ref = healing_ref(lone.row)
    members = registers.members_for(ref)
    held = await copier.ask(
        own,
        Query(
            row=row,
            epoch=members.epoch,
            bucket_epoch=ref.bucket_epoch,
            key_space=key_space_of(ref.row),
        ),
    )
    if not isinstance(held, Value) or held.register.state.is_tombstone:
        return
    is_absent = (await registers.read(ref)).ballot == BALLOT_ZERO  # it raises for a deleted bucket
    voters = (members.drives[position] for position in members.readers)
    others = [drive for drive in voters if drive.drive_id != own.drive_id]
    request = Sync(
        start=row,
        stop=RowKey(row + b"\0"),
        limit=1,
        max_bytes=1,
        epoch=members.epoch,
        key_space=key_space_of(ref.row),
    )
    pages = await copier.ask_each([(drive, request) for drive in others])
    # This has one entry for each drive that has answered that it lacks the row.
    can_have_purged = [
        page.gc_floor > lone.ballot and not await _has_hint(copier, own, drive, lone)
        for drive, page in zip(others, pages, strict=True)
        if isinstance(page, SyncPage) and not page.rows
    ]
    key = object_key(row).decode(errors="replace") if is_object(row) else row.hex()
    event_fields = own.drive_id, bucket_of(row).hex(), key
    if sum(can_have_purged) >= LEAST_TO_OUTVOTE:
        if is_absent:
            await registers.confirm(ref, rewrite=True)
            registers.emit(LostWriteFound(*event_fields, "deleted"))
    elif len(can_have_purged) == len(others):  # all others have answered, and lack the row
        copied = [await copier.copy_from(own, drive, row) for drive in others]
        if any(copied):
            registers.emit(LostWriteFound(*event_fields, "restored"))


async def _has_hint(copier: Copier, own: Drive, other: Drive, lone: RowAt) -> bool:
    """Returns whether `own` has recorded that `other` has missed a row. Raises UnavailableError."""
    after: RowKey | None = RowKey(lone.row[:-1])  # a key shortly before the row
    while after is not None and after < lone.row:
        (page,) = await list_hints(copier, other.drive_id, [(own, after)])
        if page is None:
            raise UnavailableError(f"drive {own.drive_id.hex()[:8]} does not answer")
        if lone in page.rows:
            return True
        after = page.next
    return False
