"""Judges the disks that hold the external indexes of drives (ADR 93). Pure.

A drive that loses its index loses its votes, its inline objects and its small shards, so it counts as lost.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.layout.document import Layout
from cluster.topology.changes.positions import next_epoch
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.outcome import as_repaired
from cluster.topology.tolerance import tolerates


def depends_on_one(layout: Layout, disks: Mapping[DriveId, int]) -> bool:
    """Returns whether the loss of one of these disks would lose data, or stop writes that survive a drive's loss."""
    if not any(ref.drive in disks for ref in layout.all_drives()):
        return False
    survives = tolerates(as_repaired(layout), disks=disks)
    stops_writes = survives.write_disks < 1 and survives.write_drives >= 1
    return survives.read_disks < 1 or stops_writes


def becomes_dependent(before: Layout, after: Layout) -> bool:
    """Returns whether a change makes the store depend on one disk with indexes."""
    is_dependent = depends_on_one(after, after.index_disks)
    return is_dependent and not depends_on_one(before, before.index_disks)


def set_index_disks(layout: Layout, labels: Mapping[DriveId, int]) -> Layout:
    """Sets `DriveEntry.index_disk` of these drives. Raises WrongStepError if that changes nothing."""
    drives = tuple(
        replace(entry, index_disk=labels.get(entry.drive, entry.index_disk))
        for entry in layout.drives
    )
    if drives == layout.drives:
        raise WrongStepError("the layout has these disks already")
    return next_epoch(layout, drives=drives)
