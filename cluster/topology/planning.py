"""Translates between the layout and the planner. A plan enters the layout as splits, learners and resizes."""

from collections.abc import Callable, Mapping, Sequence

from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.layout.document import Layout
from cluster.layout.members import DriveEntry
from cluster.layout.partitions import Code, DriveRef, Partition, Position
from cluster.topology.changes.drive_list import usable_drives
from cluster.topology.changes.positions import next_epoch
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.changes.resize import widened
from cluster.topology.planner.assignment import assign
from cluster.topology.planner.model import Disk, KeySpace

# Each set is planned for what it holds, plus an equal part of this fraction of the capacity.
_EXPECTED_GROWTH = 0.1


def disks_of(layout: Layout, entries: Sequence[DriveEntry] | None = None) -> list[Disk]:
    """Returns drives as the planner sees them, by default the usable ones."""
    zones = {one.node: one.zone for one in layout.nodes}
    return [
        Disk(
            one.drive,
            layout.machines[one.node].encode(),
            zones.get(one.node, ""),
            max(1, one.capacity),
            one.index_disk,
        )
        for one in (usable_drives(layout) if entries is None else entries)
    ]


def key_spaces(layout: Layout, set_bytes: Mapping[int, int]) -> list[KeySpace]:
    """Returns the sets, in order, as they will be when the handovers that have begun are over.

    `set_bytes` holds the sizes of the objects of each set, as far as they are known. While the code changes, positions
    that have yet to be appended count as those of drives that have left.
    """
    usable = {one.drive for one in usable_drives(layout)}
    growth = _EXPECTED_GROWTH * sum(one.capacity for one in layout.drives) / len(layout.by_set) + 1

    def holder(position: Position) -> bytes:
        return position.receiver if position.receiver in usable else position.drive

    def row(partition: Partition, n: int) -> tuple[bytes, ...]:
        return (*map(holder, partition.positions), *[b""] * n)[:n]

    return [
        KeySpace(
            code.k,
            code.m,
            set_bytes.get(set_id, 0) + growth,
            tuple(row(one, code.n) for one in _in_planner_order(partitions)),
        )
        for set_id, partitions in layout.by_set.items()
        for code in [_planned_code(layout, partitions)]
    ]


def plan_spaces(layout: Layout, set_bytes: Mapping[int, int]) -> tuple[KeySpace, ...]:
    """Runs the planner on `key_spaces` and the usable drives. A large store takes seconds. Raises ShortageError."""
    usable = set(usable_drives(layout))
    leaving = disks_of(layout, [entry for entry in layout.drives if entry not in usable])
    return assign(disks_of(layout), key_spaces(layout, set_bytes), leaving)


def weakest_spaces(layout: Layout, set_bytes: Mapping[int, int]) -> list[KeySpace]:
    """Like `key_spaces`, but while the code changes, each set has the stored code with the least parity."""
    codes = (layout.stored_codes(partitions[0]) for partitions in layout.by_set.values())
    return [
        _with_code(space, min(stored, key=lambda code: (code.m, -code.k)))
        for space, stored in zip(key_spaces(layout, set_bytes), codes, strict=True)
    ]


def with_target_code(layout: Layout, spaces: Sequence[KeySpace]) -> tuple[KeySpace, ...]:
    """Returns where in `spaces` the bodies are once they have the code to which the store is changing, if any."""
    return tuple(map(_with_code, spaces, map(layout.target_code, layout.by_set)))


def _with_code(space: KeySpace, code: Code) -> KeySpace:
    """Returns where the bodies with a code are, which is at the first positions of each partition."""
    return KeySpace(code.k, code.m, space.weight, tuple(row[: code.n] for row in space.partitions))


def _planned_code(layout: Layout, partitions: Sequence[Partition]) -> Code:
    """Returns the target code, or a wider one for as long as partitions have positions beyond it."""
    change = layout.code_change
    target = layout.target_code(partitions[0].id)
    n = max(len(one.positions) for one in partitions)
    if change is None or n <= target.n:
        return target
    return next((code for code in change.former if code.n == n), Code(n - target.m, target.m))


def with_plan(layout: Layout, spaces: Sequence[KeySpace]) -> Layout:
    """Returns the next layout, in which the sets are split as in `spaces`, and each move's drive is a learner.

    Learners of an earlier plan are dropped, unless their handover has begun. Raises WrongStepError if nothing changes.
    """
    refs = {one.drive: one.ref for one in layout.drives}
    partitions = tuple(
        _planned(old, index, space, refs)
        for old, space in zip(layout.by_set.values(), spaces, strict=True)
        for index in range(len(space.partitions))
    )
    if partitions == layout.partitions:
        raise WrongStepError("the layout has this plan already")
    return next_epoch(layout, partitions=partitions)


def with_more_positions(
    layout: Layout, spaces: Sequence[KeySpace], is_ready: Callable[[Partition], bool]
) -> Layout:
    """Returns the next layout, in which partitions begin to get the positions that the target code adds.

    The layout must have the splits of `spaces`. `is_ready` decides about each partition, as it would be then. Raises
    WrongStepError if none is ready.
    """
    refs = {one.drive: one.ref for one in layout.drives}
    changed = []
    for partitions, space in zip(layout.by_set.values(), spaces, strict=True):
        for partition, row in zip(_in_planner_order(partitions), space.partitions, strict=True):
            added = row[len(partition.positions) : layout.target_code(partition.id).n]
            if added and partition.is_settled:
                drives = [refs[DriveId(drive)] for drive in added]
                changed.append(widened(partition, drives, layout.epoch + 1))
    if not (changed := [one for one in changed if is_ready(one)]):
        raise WrongStepError("no partition can be widened now")
    return next_epoch(layout, partitions=layout.partitions_with(*changed))


def as_planned(layout: Layout, spaces: Sequence[KeySpace]) -> tuple[Partition, ...]:
    """Returns the partitions as they are once a plan is carried out. A new store can begin with them."""
    positions: dict[bytes, Position] = {
        drive: Position(drive, ref.node) for drive, ref in layout.named_drives.items()
    }
    partitions = []
    for set_id, space in zip(layout.by_set, spaces, strict=True):
        bits = len(space.partitions).bit_length() - 1
        code = None if (space.k, space.m) == (layout.k, layout.m) else Code(space.k, space.m)
        for index in range(len(space.partitions)):
            row = tuple(positions[drive] for drive in space.partitions[_reverse(index, bits)])
            partitions.append(Partition(set_id, row, code, index=index, bits=bits))
    return tuple(partitions)


def _planned(
    old: Sequence[Partition], index: int, space: KeySpace, refs: Mapping[DriveId, DriveRef]
) -> Partition:
    bits = len(space.partitions).bit_length() - 1
    parent = old[index % len(old)]
    row = space.partitions[_reverse(index, bits)]
    positions = tuple(
        one
        if one.handover == "copying"
        else replace(one, learner=None if drive == one.drive else refs[DriveId(drive)])
        for one, drive in zip(parent.positions, row, strict=False)
    )
    return replace(parent, positions=positions, index=index, bits=bits)


def _in_planner_order(partitions: Sequence[Partition]) -> list[Partition]:
    """The planner splits the row i into 2i and 2i + 1, so its row numbers are the indexes with their bits reversed."""
    return [partitions[_reverse(row, partitions[0].bits)] for row in range(len(partitions))]


def _reverse(number: int, bits: int) -> int:
    return int(f"{number:0{bits}b}"[::-1], 2) if bits else 0
