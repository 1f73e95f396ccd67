"""Lists the objects that cannot be read now, for `cluster status` and `heal status`."""

from contextlib import suppress

import msgspec
import trio

from cluster.base.errors import ClusterError
from cluster.healing.repair.lost_data import LostData, find_lost_data
from cluster.healing.row_repair import Copier
from cluster.healing.settings import HealingSettings
from cluster.node.core import Core
from cluster.register.keys import BUCKET_ID_BYTES, bucket_of

MOST_LISTED = 100


class UnreadableObject(msgspec.Struct, frozen=True, kw_only=True):
    """A key of which a version or part has fewer shards within reach than it takes to decode it."""

    bucket: str  # its id in hex, where the name cannot be read
    key: str
    shards: int
    needed: int


async def find_unreadable(core: Core, seconds: float) -> tuple[list[UnreadableObject], bool]:
    """Searches the repair queues of all drives for at most `seconds`, and returns at most MOST_LISTED objects.

    The flag is False if there may be more: the search has reached one of these limits, or has lacked a quorum.
    """
    lost: list[LostData] = []
    names: dict[bytes, str] = {}
    is_complete = False
    with trio.move_on_after(seconds), suppress(ClusterError):
        layout = core.layout
        for erasure_set in layout.sets:
            copier = Copier(core.table, erasure_set.set_id, HealingSettings())
            drives = core.layout_drives.drives_of(erasure_set.set_id)
            k = layout.code_of(erasure_set.set_id).k
            await find_lost_data(copier, drives, k, MOST_LISTED, lost)
        is_complete = len(lost) < MOST_LISTED
    if lost:
        with trio.move_on_after(seconds), suppress(ClusterError):
            names = {bucket.bucket_id: bucket.name for bucket in await core.store.list_buckets()}
    found = [
        UnreadableObject(
            bucket=names.get(bucket_of(body.owner), bucket_of(body.owner).hex()),
            key=body.owner[BUCKET_ID_BYTES + 1 :].decode(errors="replace"),
            shards=body.shards,
            needed=body.needed,
        )
        for body in {body.owner: body for body in lost}.values()
    ]
    return found, is_complete
