"""Finds the layout changes that cannot end with the drives that respond, however long they copy rows.

The last step of a change needs answers from a quorum of the drives that voted when it began. If too many of those are
lost, the change can stall although every partition has its write quorum. Only a forced recovery ends it then, because
only that makes sure that the lost nodes never vote again.
"""

from collections.abc import Callable, Collection
from functools import partial

from cluster.base.ids import DriveId, PartitionId
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM
from cluster.topology.changes.positions import Evidence, PositionRef, activated
from cluster.topology.changes.refusals import LayoutRefusedError
from cluster.topology.changes.system_set import finish_system_change


def find_stalled_partitions(
    layout: Layout, answering: Collection[DriveId], gone: Collection[DriveId]
) -> list[PartitionId]:
    """Returns the partitions in which a new drive cannot get its vote, and SYSTEM if its change cannot end.

    `gone` is as in Evidence.
    """
    # A step is stalled if it is refused even with the best evidence that these drives could ever give.
    best = Evidence(
        epochs=dict.fromkeys(answering, layout.epoch),
        synced=dict.fromkeys(answering, answering),
        gone=gone,
        floors=dict.fromkeys(answering, 0),
    )
    steps: list[tuple[PartitionId, Callable[[], object]]] = [
        (partition.id, partial(activated, layout, PositionRef(partition.id, number), best))
        for partition in layout.partitions
        for number, position in enumerate(partition.positions)
        if not (position.voting or position.recovery) and position.drive in answering
    ]
    if layout.system_previous:
        steps.append((SYSTEM, partial(finish_system_change, layout, best)))
    return sorted({partition for partition, step in steps if _is_refused(step)})


def is_in_the_way(
    layout: Layout, drive: DriveId, answering: Collection[DriveId], gone: Collection[DriveId]
) -> bool:
    """Returns whether some change is stalled, and could end if `drive` were gone in addition to the others."""
    others = set(gone) - {drive}
    stalled = find_stalled_partitions(layout, answering, others)
    return bool(stalled) and stalled != find_stalled_partitions(layout, answering, others | {drive})


def _is_refused(step: Callable[[], object]) -> bool:
    try:
        step()
    except LayoutRefusedError:
        return True
    return False
