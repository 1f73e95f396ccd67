"""Builds the layouts that a store is expected to have, so that plans are judged as the status will judge them. Pure."""

from msgspec.structs import replace

from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM, Position
from cluster.topology.changes.system_set import choose_system_drives
from cluster.topology.planner.assignment import assign
from cluster.topology.planner.model import Assignment
from cluster.topology.planning import as_planned, disks_of, plan_assignment, with_target_code
from cluster.topology.system_size import find_system_size, is_system_set_leaving


def plan_final_assignment(layout: Layout) -> Assignment:
    """Like `plan_assignment`, but for the time when a change of the code has ended, too. Raises ShortageError."""
    wide = plan_assignment(layout)
    narrow = with_target_code(layout, wide)
    return wide if narrow == wide else assign(disks_of(layout), narrow)


def expect_layout(layout: Layout, plan: Assignment) -> Layout:
    """Returns the layout once the partitions are as in `plan`, and the system set is on its future drives."""
    expected = replace(
        as_planned(layout, plan),
        code_change=None,
        system_set=SYSTEM,
        system=layout.system_next or layout.system_drives,
        system_next=(),
        system_previous=(),
    )
    size = find_system_size(expected, must_move=is_system_set_leaving(expected))
    if size is None:
        return expected
    return replace(expected, system=choose_system_drives(expected, size), system_forced=False)


def as_repaired(layout: Layout) -> Layout:
    """Returns the layout once the drives that hold positions now have all their rows and shards."""
    partitions = []
    for partition in layout.partitions:
        positions = (Position(position.drive, position.node) for position in partition.positions)
        partitions.append(replace(partition, positions=tuple(positions)))
    return replace(layout, partitions=tuple(partitions))
