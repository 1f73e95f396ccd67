"""Chooses free drives for positions that need another one. Pure."""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from cluster.base.ids import DriveId, NodeId
from cluster.layout.document import DriveRef, Layout
from cluster.topology.changes.positions import PositionRef, find_place, is_crowded


class Successors(msgspec.Struct, frozen=True):
    """The free drives for some positions."""

    chosen: Mapping[PositionRef, DriveRef]
    lacking: Sequence[PositionRef]  # no free drive fits these


def choose_successors(
    layout: Layout, leaving: Collection[DriveId], free: Mapping[NodeId, Sequence[DriveId]]
) -> Successors:
    """Chooses a free drive for each position of the leaving drives.

    The best one is on the same node, then on the same machine, then where the set has the fewest drives.
    """
    chosen: dict[PositionRef, DriveRef] = {}
    lacking = []
    left = [DriveRef(drive, node) for node, drives in free.items() for drive in drives]
    found = [place for drive in leaving if (place := find_place(layout, drive)) is not None]
    places = sorted(found, key=lambda place: (place.set_id, place.position))
    for place in places:
        fitting = [ref for ref in left if not is_crowded(layout, place, ref.node)]
        if not fitting:
            lacking.append(place)
            continue
        best = min(fitting, key=_Distance(layout, place))
        left.remove(best)
        chosen[place] = best
        layout = _place(layout, place, best)  # the next choice counts this one
    return Successors(chosen, lacking)


class _Distance:
    """The order in which free drives are taken for a position."""

    def __init__(self, layout: Layout, place: PositionRef) -> None:
        positions = layout.erasure_set(place.set_id).positions
        self._machines, self._old = layout.machines, positions[place.position]
        self._on_machine = Counter(self._machines[position.node] for position in positions)

    def __call__(self, ref: DriveRef) -> tuple[bool, bool, int]:
        machine = self._machines[ref.node]
        is_elsewhere = machine != self._machines[self._old.node]
        return ref.node != self._old.node, is_elsewhere, self._on_machine[machine]


def _place(layout: Layout, place: PositionRef, ref: DriveRef) -> Layout:
    """The layout as if the drive had the position already."""
    erasure_set = layout.erasure_set(place.set_id)
    positions = list(erasure_set.positions)
    positions[place.position] = replace(positions[place.position], drive=ref.drive, node=ref.node)
    return replace(layout, sets=layout.sets_with(replace(erasure_set, positions=tuple(positions))))
