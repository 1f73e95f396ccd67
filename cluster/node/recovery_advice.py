"""The advice that operators get before and after a forced recovery, in errors, the log and the status. Pure."""

from collections.abc import Collection

import msgspec

from cluster.base.ids import DriveId
from cluster.base.path_sizes import INLINE_LIMIT
from cluster.layout.document import Layout, describe_partition
from cluster.layout.names import node_names
from cluster.layout.partitions import SYSTEM
from cluster.topology.changes.refusals import STALL_REMEDY
from cluster.topology.changes.stalls import find_stalled_partitions
from cluster.topology.tolerance import can_store_body, tolerates

LAST_RESORT = (
    "Bring the missing nodes or drives back (`storectl drive readmit --all` readmits drives whose disks work again). "
    "If they are lost for good, the last resort is a forced recovery: `storectl cluster recover`"
)


class TwoNodeCluster(msgspec.Struct, frozen=True):
    """Event: a node has started in a cluster that needs both of its two machines to accept writes."""

    warning: str


def list_recovery_warnings(layout: Layout, lost_quorum: str) -> list[str]:
    """Returns the warnings for the status. `lost_quorum` describes a partition without a quorum, if there is one."""
    first = f"{lost_quorum}. {LAST_RESORT}" if lost_quorum else warn_of_two_machines(layout)
    return [text for text in (first, *list_remaining_steps(layout)) if text]


def list_stall_warnings(
    layout: Layout, down: Collection[DriveId], gone: Collection[DriveId]
) -> list[str]:
    """Returns a warning for each partition whose change cannot end while the drives in `down` do not respond."""
    answering = {ref.drive for ref in layout.all_drives()}.difference(down)
    changes = dict.fromkeys(
        f"the {'change of' if partition == SYSTEM else 'rebuild in'} {describe_partition(layout, partition)}"
        for partition in find_stalled_partitions(layout, answering, gone)
    )
    return [
        f"{change} cannot end, because too few of the drives that it began with respond: {STALL_REMEDY}"
        for change in changes
    ]


def warn_of_two_machines(layout: Layout) -> str:
    """Returns a warning if the cluster needs both of its two machines for writes, and otherwise an empty string."""
    machines = layout.machines
    if len({machines[node] for node in layout.members}) != 2 or tolerates(layout).write_nodes > 0:
        return ""
    return (
        "the cluster has only two nodes, and writes need a majority of the drives: while one node is down, the other "
        "cannot take writes or replace it. If a node is lost for good, only a forced recovery (`storectl cluster "
        "recover`) helps. Use three or more nodes to avoid this"
    )


def list_remaining_steps(layout: Layout) -> list[str]:
    """Returns the steps that the operator still has to take after a forced recovery, in order."""
    names = node_names(layout.nodes)
    excluded = layout.excluded
    lost = {
        position.ref
        for partition in layout.partitions
        for position in partition.positions
        if position.recovery == "lost"
    }
    used = {ref.node for ref in layout.all_drives()}
    steps = []
    lost_drives = {ref.drive for ref in lost}
    if not all(
        can_store_body(partition, layout.code, lost_drives) for partition in layout.representatives
    ):
        steps.append(
            f"too few drives are left to store object data, so uploads of more than {INLINE_LIMIT >> 10} KiB get 503, "
            "and no node is ready, until the drives that were given up are replaced"
        )
    if count := sum(ref.node not in excluded for ref in lost):
        steps.append(
            f"{count} {'drive was' if count == 1 else 'drives were'} given up in a forced recovery: put in "
            "empty disks for those that have failed, and run `storectl drive replace` on their nodes"
        )
    given_up = [entry.node for entry in layout.nodes if entry.node in layout.given_up_nodes]
    for node in given_up:
        name = names[node]
        todo = f"run `storectl node remove {name}`"
        if node in used:
            todo = f"let a new node join, run `storectl node retire {name}`, and then {todo}"
        steps.append(f"node {name} was excluded by a forced recovery: {todo}")
    if layout.is_gc_paused:
        steps.append(
            "garbage collection is paused since a forced recovery, so deletions free no space, nothing expires, and "
            "new drives may stay incomplete: when you have checked the data, run `storectl cluster resume-gc`"
        )
    return steps
