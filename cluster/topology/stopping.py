"""Decides whether enough drives remain when some nodes stop.

This module only counts drives. cluster.healing.repair.exposure checks whether they also hold their shards.
"""

from collections.abc import Collection, Set as AbstractSet

from cluster.base.ids import DriveId, NodeId, PartitionId
from cluster.layout.document import Layout, describe_partition
from cluster.layout.partitions import SYSTEM, Position
from cluster.layout.votes import voters_of
from cluster.topology.tolerance import partition_tolerates


def drives_on(layout: Layout, nodes: Collection[NodeId]) -> set[DriveId]:
    """Returns the layout's drives on these nodes."""
    return {ref.drive for ref in layout.all_drives() if ref.node in nodes}


def partitions_with(layout: Layout, drives: AbstractSet[DriveId]) -> list[PartitionId]:
    """Returns the partitions in which one of these drives holds a position, or a part of one that is moving.

    Of the partitions that have the same positions, only the first is returned.
    """

    def is_affected(position: Position) -> bool:
        refs = (position.ref, position.previous, position.partner)
        return any(ref is not None and ref.drive in drives for ref in refs)

    return [
        partition.id
        for partition in layout.representatives
        if any(map(is_affected, partition.positions))
    ]


def describe_shortfall(
    layout: Layout,
    stopping: AbstractSet[DriveId],
    down: AbstractSet[DriveId] = frozenset(),
    full: AbstractSet[DriveId] = frozenset(),
) -> str:
    """Describes what would stop working without the `stopping` drives, or returns "" if nothing would.

    The drives in `down` are out of service, or soon will be. Those in `full` vote, but have no space for shards.
    """
    stopping = stopping - down
    gone = stopping | down
    for partition in partitions_with(layout, stopping):
        left = partition_tolerates(layout, partition, gone)
        if left.drives < 0:
            failing = {"reads": left.read_drives, "writes": left.write_drives}
            what = " and ".join(name for name, spare in failing.items() if spare < 0)
            return f"{describe_partition(layout, partition)} would have too few drives for {what}"
    holds_system = voters_of(layout, SYSTEM).bitmap(stopping)
    if holds_system and partition_tolerates(layout, SYSTEM, gone).drives < 0:
        return f"{describe_partition(layout, SYSTEM)} would lose its quorum"
    if not full:
        return ""
    for partition in partitions_with(layout, stopping):
        now = partition_tolerates(layout, partition, down | full)
        then = partition_tolerates(layout, partition, gone | full)
        if then.write_drives < 0 <= now.write_drives:
            return "too few of the other drives have free space for writes"
    return ""
