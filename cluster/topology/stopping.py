"""Decides whether enough drives remain when some nodes stop.

This module only counts drives. cluster.healing.repair.exposure checks whether they also hold their shards.
"""

from collections.abc import Collection, Set as AbstractSet

from cluster.base.ids import DriveId, NodeId
from cluster.layout.document import SYSTEM, Layout
from cluster.layout.votes import voters_of
from cluster.topology.tolerance import set_tolerates


def drives_on(layout: Layout, nodes: Collection[NodeId]) -> set[DriveId]:
    """Returns the layout's drives on these nodes."""
    return {ref.drive for ref in layout.all_drives() if ref.node in nodes}


def sets_with(layout: Layout, drives: AbstractSet[DriveId]) -> list[int]:
    """Returns the sets in which one of these drives holds a position, or still serves data as its predecessor."""
    return [
        one.set_id
        for one in layout.sets
        if any(ref and ref.drive in drives for p in one.positions for ref in (p.ref, p.previous))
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
    for set_id in sets_with(layout, stopping):
        left = set_tolerates(layout, set_id, gone)
        if left.drives < 0:
            failing = {"reads": left.read_drives, "writes": left.write_drives}
            what = " and ".join(name for name, spare in failing.items() if spare < 0)
            return f"set {set_id} would have too few drives for {what}"
    system = voters_of(layout, SYSTEM)
    if system.bitmap(stopping) and system.electorate.cannot_accept(system.bitmap(gone)):
        return "the system set would lose its quorum"
    if full and _takes_shards(layout, down | full) and not _takes_shards(layout, gone | full):
        return "too few of the other drives have free space for writes"
    return ""


def _takes_shards(layout: Layout, unusable: Collection[DriveId]) -> bool:
    return any(set_tolerates(layout, one.set_id, unusable).write_drives >= 0 for one in layout.sets)
