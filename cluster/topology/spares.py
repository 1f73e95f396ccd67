"""Chooses spare drives for positions whose drives are leaving."""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from cluster.base.ids import DriveId, NodeId
from cluster.layout.document import DriveRef, Layout
from cluster.topology.changes.positions import PositionRef, find_position, is_out_of_space


class Successors(msgspec.Struct, frozen=True):
    """The free drives that were chosen for some positions."""

    chosen: Mapping[PositionRef, DriveRef]
    lacking: Sequence[PositionRef]  # positions for which no free drive is suitable


def choose_successors(
    layout: Layout, leaving: Collection[DriveId], free: Mapping[NodeId, Sequence[DriveId]]
) -> Successors:
    """Chooses a free drive for each position of the leaving drives.

    It prefers a drive on the same node, then on the same machine, then on the machine with the fewest drives of the
    set.
    """
    chosen: dict[PositionRef, DriveRef] = {}
    lacking = []
    left = [DriveRef(drive, node) for node, drives in free.items() for drive in drives]
    found = [target for drive in leaving if (target := find_position(layout, drive)) is not None]
    positions = sorted(found, key=lambda target: (target.set_id, target.position))
    for target in positions:
        fitting = [ref for ref in left if not is_out_of_space(layout, target, ref.node)]
        if not fitting:
            lacking.append(target)
            continue
        best = min(fitting, key=_Distance(layout, target))
        left.remove(best)
        chosen[target] = best
        layout = _with_drive(layout, target, best)  # later choices take this one into account
    return Successors(chosen, lacking)


class _Distance:
    """The sort key that ranks free drives for a position, best first."""

    def __init__(self, layout: Layout, target: PositionRef) -> None:
        positions = layout.erasure_set(target.set_id).positions
        self._machines, self._old = layout.machines, positions[target.position]
        self._on_machine = Counter(self._machines[position.node] for position in positions)

    def __call__(self, ref: DriveRef) -> tuple[bool, bool, int]:
        machine = self._machines[ref.node]
        is_elsewhere = machine != self._machines[self._old.node]
        return ref.node != self._old.node, is_elsewhere, self._on_machine[machine]


def _with_drive(layout: Layout, target: PositionRef, ref: DriveRef) -> Layout:
    """Returns the layout as if the drive already held the position."""
    erasure_set = layout.erasure_set(target.set_id)
    positions = list(erasure_set.positions)
    positions[target.position] = replace(positions[target.position], drive=ref.drive, node=ref.node)
    return replace(layout, sets=layout.sets_with(replace(erasure_set, positions=tuple(positions))))
