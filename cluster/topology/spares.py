"""Chooses spare drives for positions whose drives are leaving."""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from cluster.base.ids import DriveId, NodeId
from cluster.layout.document import DriveRef, Layout, Position
from cluster.topology.changes.positions import PositionRef, exceeds_machine_limit, find_position


class Successors(msgspec.Struct, frozen=True):
    """The free drives that were chosen for some positions."""

    chosen: Mapping[PositionRef, DriveRef]
    lacking: Sequence[PositionRef]  # positions for which no free drive is suitable


def choose_successors(
    layout: Layout, leaving: Collection[DriveId], free: Mapping[NodeId, Sequence[DriveId]]
) -> Successors:
    """Chooses a free drive for each position of the leaving drives.

    It prefers a drive on the same node, then on the same machine, then on the machine with the fewest drives of the
    set, and then on the node with the fewest.
    """
    chosen: dict[PositionRef, DriveRef] = {}
    lacking = []
    left = [DriveRef(drive, node) for node, drives in free.items() for drive in drives]
    found = [target for drive in leaving if (target := find_position(layout, drive)) is not None]
    positions = sorted(found, key=lambda target: (target.set_id, target.position))
    for target in positions:
        nodes = {node for node in free if not exceeds_machine_limit(layout, target, node)}
        fitting = [ref for ref in left if ref.node in nodes]
        if not fitting:
            lacking.append(target)
            continue
        best = min(fitting, key=_Distance(layout, target))
        left.remove(best)
        chosen[target] = best
        layout = _with_drive(layout, target, best)  # later choices take this one into account
    return Successors(chosen, lacking)


def retiring_positions(layout: Layout, nodes: Collection[NodeId] = ()) -> list[Position]:
    """Returns the positions that still need a successor, on these nodes and on all that are being retired."""
    retiring = {*nodes, *(entry.node for entry in layout.nodes if entry.state == "draining")}
    return [
        position
        for erasure_set in layout.sets
        for position in erasure_set.positions
        if position.node in retiring and position.learner is None
    ]


class _Distance:
    """The sort key that ranks free drives for a position, best first."""

    def __init__(self, layout: Layout, target: PositionRef) -> None:
        positions = layout.erasure_set(target.set_id).positions
        self._machines, self._old = layout.machines, positions[target.position]
        self._on_node = Counter((position.learner or position).node for position in positions)
        self._on_machine = Counter(self._machines[node] for node in self._on_node.elements())

    def __call__(self, ref: DriveRef) -> tuple[bool, bool, int, int]:
        machine = self._machines[ref.node]
        is_elsewhere = machine != self._machines[self._old.node]
        is_other_node = ref.node != self._old.node
        return is_other_node, is_elsewhere, self._on_machine[machine], self._on_node[ref.node]


def _with_drive(layout: Layout, target: PositionRef, ref: DriveRef) -> Layout:
    """Returns the layout as if the drive already held the position."""
    erasure_set = layout.erasure_set(target.set_id)
    positions = list(erasure_set.positions)
    positions[target.position] = replace(positions[target.position], drive=ref.drive, node=ref.node)
    return replace(layout, sets=layout.sets_with(replace(erasure_set, positions=tuple(positions))))
