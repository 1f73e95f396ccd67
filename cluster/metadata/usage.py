"""Reads the usage of buckets from the totals that the drives keep.

Every voting drive of a partition has a row for each of its keys, so one drive for each partition is enough, and no
object is counted twice while it moves. The others of a read quorum are asked too, because their hints show whether
that drive has missed writes. A second round is needed only if the chosen drives have partitions in common.
"""

from collections import Counter
from collections.abc import Iterable, Sequence

from cluster.base.errors import UnavailableError
from cluster.base.ids import BucketId, DriveId, PartitionId
from cluster.layout.partitions import KeySpace
from cluster.layout.position_set import PositionSet
from cluster.metadata.cover import CoverQuery
from cluster.metadata.register_client import RegisterClient
from cluster.register.counts import Counts, DriveCounts, ReadCounts, add_counts
from cluster.register.partitions import family_of

_BUCKETS_AT_ONCE = 2000
_TRIES = 3  # a drive may fail, or the layout change, between the two rounds


async def read_usage(registers: RegisterClient, buckets: Iterable[BucketId]) -> list[Counts]:
    """Returns the usage of distinct buckets, in the same order.

    It takes one or two rounds for each 2,000 buckets, however many objects they have. Writes in flight may or may not
    be included. Raises UnavailableError.
    """
    ids = list(dict.fromkeys(buckets))
    usage: list[Counts] = []
    for start in range(0, len(ids), _BUCKETS_AT_ONCE):
        usage += await _read_batch(registers, ids[start : start + _BUCKETS_AT_ONCE])
    return usage


async def _read_batch(registers: RegisterClient, buckets: Sequence[BucketId]) -> Sequence[Counts]:
    """Returns the usage of these buckets, as the sum of the totals of one drive for each partition.

    The first round returns each drive's totals over all its partitions. A drive that is chosen for only some of them is
    asked again for just those. Raises UnavailableError.
    """
    for _ in range(_TRIES):
        query = await registers.query_key_space(
            KeySpace.OBJECTS,
            lambda epoch, _: ReadCounts(buckets=buckets, epoch=epoch, key_space=KeySpace.OBJECTS),
        )
        cover = query.cover
        totals = list[Sequence[Counts]]()
        questions = []
        for index, partitions in _choose_drives(query).items():
            if len(partitions) == len(cover.voted[index]):
                totals.append(query.counts[index].counts)  # its first reply covers just these
            else:
                request = ReadCounts(
                    buckets=buckets,
                    epoch=cover.epoch,
                    key_space=KeySpace.OBJECTS,
                    partitions=tuple(partitions),
                )
                questions.append((cover.drives[index], request))
        replies = await registers.ask_each(questions)
        totals += [reply.counts if isinstance(reply, DriveCounts) else () for reply in replies]
        # A drive that has failed, or cannot count these partitions separately, has contributed no counts.
        if totals and all(len(counts) == len(buckets) for counts in totals):
            if len(totals) == 1:
                return totals[0]
            return list(map(add_counts, zip(*totals, strict=True)))
    raise UnavailableError("too few drives can report the usage now")


def _choose_drives(query: CoverQuery) -> dict[int, list[PartitionId]]:
    """Chooses one drive for each partition, and returns the partitions by the index of their drive.

    It prefers the drives that have missed the fewest rows, and then those with the most partitions. The result is empty
    if some partition has no suitable drive.
    """
    cover = query.cover
    missed = _count_missed(query)
    chosen = dict[PartitionId, int]()

    def rank(index: int) -> tuple[int, int]:
        return missed[cover.drives[index].drive_id], -len(cover.voted[index])

    for index in sorted(query.counts, key=rank):
        voted = set(cover.voted[index])
        for partition in cover.voted[index]:
            if partition in chosen:
                continue
            # After a split, the drive's totals may not tell the partitions of a family apart yet. It then counts
            # the whole family, including the members for which another drive was chosen.
            family = family_of(partition, query.counts[index].tagged_mask, cover.mask)
            if voted.issuperset(family):
                chosen |= dict.fromkeys(family, index)
    if len(chosen) != len(cover.partitions):
        return {}
    by_drive: dict[int, list[PartitionId]] = {}
    for partition, index in chosen.items():
        by_drive.setdefault(index, []).append(partition)
    return by_drive


def _count_missed(query: CoverQuery) -> Counter[DriveId]:
    """Counts the rows that each drive has missed, according to the hints of all that have replied."""
    cover = query.cover
    missed = Counter[DriveId]()
    for reply in query.counts.values():
        for hint, partition in zip(reply.hints, reply.hinted, strict=False):
            members = cover.partitions.get(PartitionId(partition))
            if members is None:
                continue
            missed_by = PositionSet(hint)  # the positions that have missed one row
            for position, drive in enumerate(members.drives):
                if position in missed_by:
                    missed[drive.drive_id] += 1
    return missed
