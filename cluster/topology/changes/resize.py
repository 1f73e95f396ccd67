"""Layout changes that append positions to a partition or drop its last ones, by joint consensus (ADR 74).

With O for the positions before and N for those after, a resize takes three epochs, and one more for each drive that
reports its copy:

    epoch  an ACCEPT needs  a read uses  step              allowed when
    e+1    O and N          O            widened, narrowed the partition is settled
    e+2    O and N          N            reading_new       every receiver has the rows of Qr of O, at e+1 or later
    e+3    N                N            finish_resizes    Qw of O hold e+2, and have reported their floors

The argument is that of cluster.topology.changes.system_set. The *receivers* are the drives that must copy rows. A value
that was chosen before is on a majority of O. Together with all appended drives these are a majority of N, so in a
widening only those copy. After a narrowing, few of that majority may be left, so all of N copy.

A resize concerns only the records. No body has a shard at a position that is being appended or dropped (I33).
"""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.layout.document import Layout
from cluster.layout.partitions import DriveRef, Partition, Position, Resize
from cluster.layout.quorum import Quorum
from cluster.topology.changes.floors import find_floor
from cluster.topology.changes.positions import PositionRef, next_epoch, position_at
from cluster.topology.changes.refusals import NotAdoptedError, NotSyncedError, WrongStepError


def widened(partition: Partition, drives: Sequence[DriveRef], epoch: int) -> Partition:
    """Returns a settled partition as it is in `epoch`, in which these drives begin to join it."""
    added = [Position(ref.drive, ref.node, since=epoch, vote_since=epoch) for ref in drives]
    count = len(partition.positions)
    resize = Resize(count, count + len(added), epoch)
    return replace(partition, positions=(*partition.positions, *added), resize=resize)


def narrowed(partition: Partition, count: int, epoch: int) -> Partition:
    """Returns a settled partition as it is in `epoch`, in which all but its first `count` positions begin to leave."""
    return replace(partition, resize=Resize(len(partition.positions), count, epoch))


def list_receivers(partition: Partition) -> list[int]:
    """Returns the numbers of the positions whose drives have yet to copy rows for the partition's resize."""
    resize = partition.resize
    if resize is None or resize.switched_since:
        return []
    numbers = range(resize.old if resize.old < resize.new else 0, resize.new)
    return [number for number in numbers if not partition.positions[number].has_copied]


def find_sources(partition: Partition, number: int) -> tuple[list[DriveRef], int]:
    """Returns the drives from which a receiver copies, and of how many it needs all rows. It may count itself."""
    assert partition.resize is not None
    old = partition.positions[: partition.resize.old]
    sources = [other.ref for index, other in enumerate(old) if index != number]
    needed = Quorum(len(old)).read
    if number < len(old):
        needed -= 1  # it has its own rows
    return sources, needed


def copied(
    layout: Layout, target: PositionRef, since: int, synced: Collection[DriveId]
) -> Position:
    """Returns the position of a receiver that has copied the drives in `synced`, from the epoch `since` on."""
    position = position_at(layout, target)
    partition = layout.partition(target.partition)
    is_current = partition.resize is not None and partition.resize.since == since
    if not is_current or target.position not in list_receivers(partition):
        raise WrongStepError(f"{target} is not in the resize that began in epoch {since}")
    sources, needed = find_sources(partition, target.position)
    if sum(ref.drive in synced for ref in sources) < needed:
        raise NotSyncedError(f"the drive at {target} has not copied all rows: wait for its sync")
    return replace(position, has_copied=True)


def reading_new(partition: Partition, epoch: int) -> Partition:
    """Returns a partition as it is in `epoch`, from which reads use N. Raises NotSyncedError if that is too early."""
    assert partition.resize is not None
    if list_receivers(partition):
        raise NotSyncedError("a drive has not copied all rows: wait for its sync")
    return replace(partition, resize=replace(partition.resize, switched_since=epoch))


def as_before(partition: Partition) -> Partition:
    """Returns a partition with the positions O. That is safe at any time, because every ACCEPT has needed O.

    Once reads have used N, however, the promises of N must pass to O, as they do in a forced recovery.
    """
    assert partition.resize is not None
    return ended(partition, partition.resize.old)


def ended(partition: Partition, count: int) -> Partition:
    """Returns a partition without its resize, and with its first `count` positions."""
    kept = (replace(position, has_copied=False) for position in partition.positions[:count])
    return replace(partition, positions=tuple(kept), resize=None)


def finish_resizes(
    layout: Layout, epoch: int, floors: Mapping[DriveId, int], gone: Collection[DriveId] = ()
) -> Layout:
    """Returns the next layout, in which the switched resizes have ended as far as the evidence allows.

    `floors` are those that drives have reported in `epoch`, and `gone` is as in Evidence. Raises WrongStepError if no
    resize can end.
    """
    changed = []
    floor_ms = layout.floor_ms
    for partition in layout.partitions:
        resize = partition.resize
        refs = [position.ref for position in partition.positions]
        if resize is not None and 0 < resize.switched_since <= epoch:
            with suppress(NotAdoptedError):
                old = refs[: resize.old]
                new = refs[: resize.new]
                floor_ms = max(floor_ms, find_floor(old, new, floors, gone))
                changed.append(ended(partition, resize.new))
    if not changed:
        raise WrongStepError("no resize can end now")
    return next_epoch(layout, partitions=layout.partitions_with(*changed), floor_ms=floor_ms)
