"""Finds data that can be neither read nor repaired at present, because too few of its shards are reachable."""

import msgspec

from cluster.base.ids import NO_DATA_ID, DataId, RowKey
from cluster.healing.references import owner_ref, read_parts
from cluster.healing.repair.shards import LackingBody, read_repair_queues
from cluster.healing.row_repair import Copier, for_each
from cluster.metadata.members import DrivesOf
from cluster.metadata.table import RegisterRef, Table
from cluster.objects.sharing.referrers import list_referrers
from cluster.register.records import SharedBody
from cluster.register.shared import is_shared


class LostData(msgspec.Struct, frozen=True):
    """A body with fewer readable shards than are needed to decode it."""

    owner: RowKey  # the register of its key
    shards: int  # that can be read now
    needed: int


async def find_lost_data(
    copier: Copier, drives_of: DrivesOf, limit: int, lost: list[LostData]
) -> None:
    """Appends the unreadable bodies in a set's repair queues to `lost`, until it has `limit` entries.

    If the call is cancelled, `lost` holds the results so far. Raises ClusterError.
    """
    after: DataId | None = NO_DATA_ID

    async def check(body: LackingBody) -> None:
        ref = owner_ref(body.repair, copier.set_id)
        state = (await copier.table.read(ref)).state
        for part in await read_parts(copier.table, ref, state, {body.repair.data_id}):
            is_lost = part.data_id == body.repair.data_id and body.count_intact(part) < part.k
            if is_lost and len(lost) < limit:
                owners = await _find_keys(copier.table, ref, limit - len(lost))
                lost.extend(LostData(owner, body.count_intact(part), part.k) for owner in owners)
                del lost[limit:]

    while after is not None and len(lost) < limit:
        drives = copier.table.directory.of_set(copier.set_id).drives
        bodies, after, _ = await read_repair_queues(copier, drives_of, drives, after)
        few = [body for body in bodies if body.may_be_unreadable(copier.table.layout())]
        await for_each(few, copier.settings.at_once, check)


async def _find_keys(table: Table, ref: RegisterRef, limit: int) -> list[RowKey]:
    """Returns the rows of the keys that need the data of a register. Those of a shared body are its referrers."""
    if not is_shared(ref.row):
        return [ref.row]
    return [
        one.owner for one in await list_referrers(table, SharedBody(ref.row, ref.set_id), limit)
    ]
