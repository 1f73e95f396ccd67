"""Reads the usage of buckets from the totals that the drives keep (ADR 37).

Every voting drive of a partition has a row for each of its keys, so one drive for each partition is enough, and no
object is counted twice while it moves. The others of a read quorum are asked too, because their hints show whether
that drive has missed writes. A second round is needed only if the chosen drives have partitions in common.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import repeat

from cluster.base.errors import UnavailableError
from cluster.base.ids import BucketId, DriveId, PartitionId
from cluster.base.supervision import run_together
from cluster.metadata.cover import CoverQuery
from cluster.metadata.register_client import RegisterClient
from cluster.register.counts import NO_COUNTS, Counts, DriveCounts, ReadCounts, add_counts
from cluster.register.partitions import family_of

_BUCKETS_AT_ONCE = 2000
_TRIES = 3  # a drive may fail, or the layout change, between the two rounds


async def read_usage(
    registers: RegisterClient, buckets: Mapping[BucketId, Sequence[int]]
) -> list[Counts]:
    """Returns the usage of buckets, each given with its placement sets, in the same order.

    The sets are asked concurrently, in one or two rounds for each 2,000 buckets, however many objects they have. Writes
    in flight may or may not be included. Raises UnavailableError.
    """
    by_set: defaultdict[int, list[BucketId]] = defaultdict(list)
    for bucket, placement_sets in buckets.items():
        for set_id in dict.fromkeys(placement_sets):
            by_set[set_id].append(bucket)
    usage = dict.fromkeys(buckets, NO_COUNTS)

    async def add_set(set_id: int, ids: Sequence[BucketId]) -> None:
        for at in range(0, len(ids), _BUCKETS_AT_ONCE):
            some = ids[at : at + _BUCKETS_AT_ONCE]
            for bucket, counts in zip(some, await _read_set(registers, set_id, some), strict=True):
                before = usage[bucket]
                usage[bucket] = counts if before is NO_COUNTS else add_counts((before, counts))

    await run_together(*(partial(add_set, set_id, ids) for set_id, ids in by_set.items()))
    return list(usage.values())


async def _read_set(
    registers: RegisterClient, set_id: int, buckets: Sequence[BucketId]
) -> Sequence[Counts]:
    for _ in range(_TRIES):
        query = await registers.query_set(
            set_id, lambda epoch, _: ReadCounts(buckets=buckets, epoch=epoch, set_id=set_id)
        )
        cover = query.cover
        totals = list[Sequence[Counts]]()
        questions = []
        for index, partitions in _choose_drives(query).items():
            if len(partitions) == len(cover.voted[index]):
                totals.append(query.counts[index].counts)
            else:
                request = ReadCounts(
                    buckets=buckets, epoch=cover.epoch, set_id=set_id, partitions=tuple(partitions)
                )
                questions.append((cover.drives[index], request))
        replies = await registers.ask_each(questions)
        totals += [reply.counts if isinstance(reply, DriveCounts) else () for reply in replies]
        if totals and all(len(counts) == len(buckets) for counts in totals):
            return (
                totals[0] if len(totals) == 1 else list(map(add_counts, zip(*totals, strict=True)))
            )
    raise UnavailableError("too few drives can report the usage now")


def _choose_drives(query: CoverQuery) -> dict[int, list[PartitionId]]:
    """Chooses for each partition a drive that has missed the fewest rows. The result is empty if one has none."""
    cover = query.cover
    missed = _count_missed(query)
    mask = cover.masks.get(cover.set_id, 0)
    chosen = dict[PartitionId, int]()
    for index in sorted(
        query.counts, key=lambda at: (missed[cover.drives[at].drive_id], -len(cover.voted[at]))
    ):
        voted = set(cover.voted[index])
        for partition in cover.voted[index]:
            if partition not in chosen:
                family = family_of(partition, query.counts[index].tagged_mask, mask)
                if voted.issuperset(
                    family
                ):  # it also takes the members that others had, to count it as a whole
                    chosen |= dict.fromkeys(family, index)
    by_drive: dict[int, list[PartitionId]] = {}
    for partition, index in chosen.items() if len(chosen) == len(cover.partitions) else ():
        by_drive.setdefault(index, []).append(partition)
    return by_drive


def _count_missed(query: CoverQuery) -> Counter[DriveId]:
    """Counts the rows that each drive has missed, according to the hints of all that have replied."""
    cover = query.cover
    missed = Counter[DriveId]()
    for reply in query.counts.values():
        for hint, partition in zip(reply.hints, reply.hinted or repeat(cover.set_id), strict=False):
            members = cover.partitions.get(PartitionId(partition))
            drives = enumerate(members.drives if members is not None else ())
            missed.update(drive.drive_id for position, drive in drives if hint >> position & 1)
    return missed
