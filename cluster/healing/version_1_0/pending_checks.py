"""Finds the reference checks for which a planned stop must wait in a store with several erasure sets."""

from collections.abc import Iterable, Sequence

import trio

from cluster.base.ids import NodeId, RowKey
from cluster.drives.drive import ANSWERING, DriveError
from cluster.engine.hosted_drive import HostedDrive
from cluster.objects.context import StoreContext
from cluster.register.partitions import partition_of
from cluster.register.remote_bodies import ReferenceCheck
from cluster.topology.layout_drives import LayoutDrives


async def has_pending_checks(
    context: StoreContext, drives: LayoutDrives, own: Iterable[HostedDrive], nodes: Sequence[NodeId]
) -> bool:
    """Returns whether a check on the drives `own` may reveal a missing shard on a drive that stays if `nodes` stop."""
    layout = context.layout()
    if len(layout.by_set) == 1:
        return False
    leaving = {*nodes, *context.stop_notices.leaving(trio.current_time())}

    def reports_missing_shard(check: ReferenceCheck) -> bool:
        found = layout.find_partition(partition_of(layout.masks, check.set_id, RowKey(check.owner)))
        positions = found.positions if found is not None else ()
        named = [p for number, p in enumerate(positions) if check.positions >> number & 1]
        is_removal = check.seen or check.dead or len(named) == len(positions)
        return not is_removal and any(
            p.node not in leaving and drives.drive(p.ref).state in ANSWERING for p in named
        )

    for drive in own:
        checks = drive.reference_checks
        if checks is not None and drive.state in ANSWERING:
            try:
                if await checks.has_outgoing(reports_missing_shard) or (
                    context.node_id not in leaving and await checks.has_undecided()
                ):
                    return True
            except DriveError:
                return True
    return False
