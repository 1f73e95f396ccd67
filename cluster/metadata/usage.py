"""Reads the usage of buckets from the totals that the drives keep (ADR 37).

Every drive of a set has a row for each of the set's keys, so one drive for each set is enough. The others of a read
quorum are asked too, because their hints show whether that drive has missed writes.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial

from cluster.base.errors import QuorumError
from cluster.base.ids import BucketId
from cluster.base.supervision import run_together
from cluster.metadata.table import Table
from cluster.register.counts import NO_COUNTS, Counts, DriveCounts, ReadCounts, add_counts

_BUCKETS_AT_ONCE = 2000


async def read_usage(table: Table, buckets: Mapping[BucketId, Sequence[int]]) -> list[Counts]:
    """Returns the usage of buckets, each given with its placement sets, in the same order.

    The sets are asked concurrently, in one round for each 2,000 buckets, however many objects they have. Writes in
    flight may or may not be included. Raises QuorumError.
    """
    by_set: defaultdict[int, list[BucketId]] = defaultdict(list)
    for bucket, placement_sets in buckets.items():
        for set_id in dict.fromkeys(placement_sets):
            by_set[set_id].append(bucket)
    usage = dict.fromkeys(buckets, NO_COUNTS)

    async def add_set(set_id: int, ids: Sequence[BucketId]) -> None:
        for at in range(0, len(ids), _BUCKETS_AT_ONCE):
            some = ids[at : at + _BUCKETS_AT_ONCE]
            for bucket, counts in zip(some, await _read_set(table, set_id, some), strict=True):
                before = usage[bucket]
                usage[bucket] = counts if before is NO_COUNTS else add_counts((before, counts))

    await run_together(*(partial(add_set, set_id, ids) for set_id, ids in by_set.items()))
    return list(usage.values())


async def _read_set(table: Table, set_id: int, buckets: Sequence[BucketId]) -> Sequence[Counts]:
    query = await table.query(set_id, lambda epoch: ReadCounts(buckets=buckets, epoch=epoch))
    replies = {at: one for at, one in query.counts.items() if len(one.counts) == len(buckets)}
    if len(replies) < query.needed:
        raise QuorumError(query.needed, len(replies), f"of set {set_id} reported the usage")
    return replies[_most_current(replies)].counts


def _most_current(replies: Mapping[int, DriveCounts]) -> int:
    """Returns the position that has missed the fewest rows, according to the hints of all the drives."""
    hints = [hint for reply in replies.values() for hint in reply.hints]
    return min(replies, key=lambda position: sum(hint >> position & 1 for hint in hints))
