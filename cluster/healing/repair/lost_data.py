"""Finds data that can be neither read nor repaired at present, because too few of its shards are reachable."""

from collections.abc import Sequence

import msgspec

from cluster.base.ids import DataId, RowKey
from cluster.drives.drive import ANSWERING, Drive
from cluster.healing.references import read_parts
from cluster.healing.repair.shards import LackingBody, rank_bodies
from cluster.healing.row_repair import Copier, for_each
from cluster.healing.settings import healing_ref
from cluster.metadata.table import RegisterRef, Table
from cluster.objects.sharing.referrers import list_referrers
from cluster.register.anti_entropy import FindLacking, Lacking, ListMissingShards, MissingShardPage
from cluster.register.records import SharedBody
from cluster.register.shared import is_shared

BEFORE_ALL = DataId(bytes(16))


class LostData(msgspec.Struct, frozen=True):
    """A body with fewer readable shards than are needed to decode it."""

    owner: RowKey  # the register of its key
    shards: int  # that can be read now
    needed: int


async def find_lost_data(
    copier: Copier, drives: Sequence[Drive], k: int, limit: int, lost: list[LostData]
) -> None:
    """Appends the unreadable bodies in a set's repair queues to `lost`, until it has `limit` entries.

    `k` is the number of data shards in the set's code. If the call is cancelled, `lost` holds the results so far.
    Raises ClusterError.
    """
    after: DataId | None = BEFORE_ALL

    async def check(body: LackingBody) -> bool:
        ref = healing_ref(
            body.repair.owner, body.repair.home if body.repair.home is not None else copier.set_id
        )
        state = (await copier.table.read(ref)).state
        for part in await read_parts(copier.table, ref, state, {body.repair.data_id}):
            is_lost = part.data_id == body.repair.data_id and body.good < part.k
            if is_lost and len(lost) < limit:
                owners = await _find_keys(copier.table, ref, limit - len(lost))
                lost.extend(LostData(owner, body.good, part.k) for owner in owners)
                del lost[limit:]
        return True

    while after is not None and len(lost) < limit:
        few, after, _ = await read_short_bodies(copier, drives, k, after)
        await for_each(few, copier.settings.at_once, check)


async def _find_keys(table: Table, ref: RegisterRef, limit: int) -> list[RowKey]:
    """Returns the rows of the keys that need the data of a register. Those of a shared body are its referrers."""
    if not is_shared(ref.row):
        return [ref.row]
    return [
        one.owner for one in await list_referrers(table, SharedBody(ref.row, ref.set_id), limit)
    ]


async def read_short_bodies(
    copier: Copier, drives: Sequence[Drive], k: int, after: DataId
) -> tuple[list[LackingBody], DataId | None, bool]:
    """Reads a page of the drives' repair queues.

    Returns:
        The bodies of which the drives hold fewer than k shards, the cursor for the next page (None after the last), and
            whether all drives in service responded.
    """
    request = ListMissingShards(after=after, limit=copier.settings.rows, epoch=copier.epoch)
    asked = [(drive, request) for drive in drives if drive.state in ANSWERING]
    pages = [page for page in await copier.ask_each(asked) if isinstance(page, MissingShardPage)]
    end = min((page.next for page in pages if page.next is not None), default=None)
    repairs = {
        d.data_id: d for page in pages for d in page.repairs if end is None or d.data_id <= end
    }
    question = FindLacking(data=list(repairs), epoch=copier.epoch)
    replies = await copier.ask_each([(drive, question) for drive in drives]) if repairs else []
    answers = {
        position: reply.data if isinstance(reply, Lacking) else None
        for position, reply in enumerate(replies)
    }
    few = [body for body in rank_bodies(repairs, answers, ()) if body.good < k]
    return few, end, len(pages) == len(asked)
