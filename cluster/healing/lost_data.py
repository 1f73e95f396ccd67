"""Finds the data that cannot be read or repaired now, because too few of its shards are left or can be reached."""

from collections.abc import Sequence

import msgspec

from cluster.drives.drive import Drive
from cluster.healing.copying import Copier, for_each
from cluster.healing.references import read_parts
from cluster.healing.repair import LackingBody, rank_bodies
from cluster.healing.settings import healing_ref
from cluster.ids import DataId, RowKey
from cluster.register.anti_entropy import DebtPage, FindLacking, Lacking, ListDebts, ShardDebt

_BEFORE_ALL = DataId(bytes(16))


class LostData(msgspec.Struct, frozen=True):
    """A body with fewer shards than it takes to read it."""

    owner: RowKey  # the register of its key
    shards: int  # that can be read now
    needed: int


async def find_lost_data(
    copier: Copier, drives: Sequence[Drive], k: int, limit: int, lost: list[LostData]
) -> None:
    """Adds to `lost` what the heal debt of a set's drives shows, up to `limit`. `k`: data shards of the usual code.

    It may be cancelled at any time. Raises ClusterError.
    """
    after: DataId | None = _BEFORE_ALL

    async def check(body: LackingBody) -> bool:
        ref = healing_ref(
            body.debt.owner, body.debt.home if body.debt.home is not None else copier.set_id
        )
        state = (await copier.table.read(ref)).state
        for part in await read_parts(copier.table, ref, state, {body.debt.data_id}):
            is_lost = part.data_id == body.debt.data_id and body.good < part.k
            if is_lost and len(lost) < limit:
                lost.append(LostData(body.debt.owner, body.good, part.k))
        return True

    while after is not None and len(lost) < limit:
        debts, after = await _read_page(copier, drives, after)
        request = FindLacking(data=list(debts), epoch=copier.epoch)
        replies = await copier.ask_each([(drive, request) for drive in drives]) if debts else []
        answers = {
            position: reply.data if isinstance(reply, Lacking) else None
            for position, reply in enumerate(replies)
        }
        few = [body for body in rank_bodies(debts, answers, ()) if body.good < k]
        await for_each(few, copier.settings.at_once, check)


async def _read_page(
    copier: Copier, drives: Sequence[Drive], after: DataId
) -> tuple[dict[DataId, ShardDebt], DataId | None]:
    """The next bodies that any of the drives owes, and where to go on."""
    request = ListDebts(after=after, limit=copier.settings.rows, epoch=copier.epoch)
    answers = await copier.ask_each([(drive, request) for drive in drives])
    pages = [answer for answer in answers if isinstance(answer, DebtPage)]
    end = min((page.next for page in pages if page.next is not None), default=None)
    found = {debt.data_id: debt for page in pages for debt in page.debts}
    return {d: debt for d, debt in found.items() if end is None or d <= end}, end
