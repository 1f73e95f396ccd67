"""Translates between the layout and the planner. A plan enters the layout as splits, learners and resizes."""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.layout.document import Layout
from cluster.layout.members import DriveEntry
from cluster.layout.partitions import Code, Partition, Position
from cluster.topology.changes.drive_list import usable_drives
from cluster.topology.changes.positions import next_epoch
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.changes.resize import widened
from cluster.topology.planner.assignment import assign
from cluster.topology.planner.model import Assignment, Disk

_NO_DRIVE = b""  # the id of no disk, so the planner gives such a position to a real one


def disks_of(layout: Layout, entries: Sequence[DriveEntry] | None = None) -> list[Disk]:
    """Returns drives as the planner sees them, by default the usable ones."""
    if entries is None:
        entries = usable_drives(layout)
    zones = {member.node: member.zone for member in layout.nodes}
    return [
        Disk(
            id=entry.drive,
            machine=layout.machines[entry.node].encode(),
            zone=zones.get(entry.node, ""),
            capacity=max(1, entry.capacity),
            index_disk=entry.index_disk,
        )
        for entry in entries
    ]


def present_assignment(layout: Layout) -> Assignment:
    """Returns where the partitions will be when the handovers that have begun are over.

    While the code changes, positions that have yet to be appended count as those of drives that have left.
    """
    usable = {entry.drive for entry in usable_drives(layout)}
    code = _planned_code(layout)

    def holder(position: Position) -> bytes:
        return position.receiver if position.receiver in usable else position.drive

    def row(partition: Partition) -> tuple[bytes, ...]:
        drives = tuple(map(holder, partition.positions[: code.n]))
        return drives + (_NO_DRIVE,) * (code.n - len(drives))

    return Assignment(code.k, code.m, tuple(map(row, _in_planner_order(layout.partitions))))


def plan_assignment(layout: Layout) -> Assignment:
    """Returns where the planner would put the partitions on the usable drives. A large store takes seconds.

    Raises:
        ShortageError: The code has more shards than there are usable drives.
    """
    usable = set(usable_drives(layout))
    leaving = disks_of(layout, [entry for entry in layout.drives if entry not in usable])
    return assign(disks_of(layout), present_assignment(layout), leaving)


def weakest_assignment(layout: Layout) -> Assignment:
    """Like `present_assignment`, but while the code changes, it has the stored code with the least parity."""
    stored = layout.stored_codes(layout.partitions[0])
    weakest = min(stored, key=lambda code: (code.m, -code.k))
    return _with_code(present_assignment(layout), weakest)


def with_target_code(layout: Layout, assignment: Assignment) -> Assignment:
    """Returns where in an assignment the bodies are once they have the code to which the store is changing, if any."""
    return _with_code(assignment, layout.target_code)


def _with_code(assignment: Assignment, code: Code) -> Assignment:
    """Returns where the bodies with a code are, which is at the first positions of each partition."""
    return Assignment(code.k, code.m, tuple(row[: code.n] for row in assignment.partitions))


def _planned_code(layout: Layout) -> Code:
    """Returns the target code, or a wider one for as long as partitions have positions beyond it."""
    change = layout.code_change
    target = layout.target_code
    n = max(len(partition.positions) for partition in layout.partitions)
    if change is None or n <= target.n:
        return target
    return next((code for code in change.former if code.n == n), Code(n - target.m, target.m))


def with_plan(layout: Layout, plan: Assignment) -> Layout:
    """Returns the next layout, in which the partitions are split as in `plan`, and each move's drive is a learner.

    Learners of an earlier plan are dropped, unless their handover has begun. Raises WrongStepError if nothing changes.
    """
    bits = _count_bits(plan.partitions)
    partitions = []
    for index, row in enumerate(_in_index_order(plan)):
        # The parent's index is the low bits of this one.
        parent = layout.partitions[index % len(layout.partitions)]
        positions = tuple(
            _with_learner(layout, position, DriveId(drive))
            for position, drive in zip(parent.positions, row, strict=False)
        )
        partitions.append(replace(parent, positions=positions, index=index, bits=bits))
    if tuple(partitions) == layout.partitions:
        raise WrongStepError("the layout has this plan already")
    return next_epoch(layout, partitions=tuple(partitions))


def _with_learner(layout: Layout, position: Position, planned: DriveId) -> Position:
    """Returns a position whose learner is the `planned` drive, or none if it is there. A begun handover stays."""
    if position.handover == "copying":
        return position
    learner = None if planned == position.drive else layout.entries[planned].ref
    return replace(position, learner=learner)


def with_more_positions(
    layout: Layout, plan: Assignment, is_ready: Callable[[Partition], bool]
) -> Layout:
    """Returns the next layout, in which partitions begin to get the positions that the target code adds.

    The layout must have the splits of `plan`. `is_ready` decides about each partition, as it would be then. Raises
    WrongStepError if none is ready.
    """
    n = layout.target_code.n
    candidates = []
    for partition, row in zip(_in_planner_order(layout.partitions), plan.partitions, strict=True):
        added = row[len(partition.positions) : n]
        if added and partition.is_settled:
            drives = [layout.entries[DriveId(drive)].ref for drive in added]
            candidates.append(widened(partition, drives, layout.epoch + 1))
    ready = [partition for partition in candidates if is_ready(partition)]
    if not ready:
        raise WrongStepError("no partition can be widened now")
    return next_epoch(layout, partitions=layout.partitions_with(*ready))


def as_planned(layout: Layout, plan: Assignment) -> Layout:
    """Returns the layout with the code and the partitions that it has once a plan is carried out.

    The epoch stays, and no data is accounted for, so this suits only a new store or a forecast.
    """
    positions: dict[bytes, Position] = {
        drive: Position(drive, ref.node) for drive, ref in layout.named_drives.items()
    }
    bits = _count_bits(plan.partitions)
    partitions = tuple(
        Partition(0, tuple(positions[drive] for drive in row), index=index, bits=bits)
        for index, row in enumerate(_in_index_order(plan))
    )
    return replace(layout, k=plan.k, m=plan.m, partitions=partitions)


def _in_planner_order(partitions: Sequence[Partition]) -> list[Partition]:
    """Returns the layout's partitions in the order of the rows of an Assignment.

    The planner splits the row i into 2i and 2i + 1, so its row numbers are the indexes with their bits reversed.
    """
    bits = _count_bits(partitions)
    return [partitions[_reverse(row, bits)] for row in range(len(partitions))]


def _in_index_order(plan: Assignment) -> list[tuple[bytes, ...]]:
    """Returns the rows of a plan in the order of the layout. This is the inverse of `_in_planner_order`."""
    bits = _count_bits(plan.partitions)
    return [plan.partitions[_reverse(index, bits)] for index in range(len(plan.partitions))]


def _count_bits(partitions: Sequence[object]) -> int:
    """Returns b for 2**b partitions."""
    return len(partitions).bit_length() - 1


def _reverse(number: int, bits: int) -> int:
    """Returns a number with its lowest `bits` bits in reverse order."""
    return int(f"{number:0{bits}b}"[::-1], 2) if bits else 0
