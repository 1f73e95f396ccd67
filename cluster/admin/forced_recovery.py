"""Carries out a forced recovery on a surviving node: finds the survivors, and adopts the forced layout.

Only one step changes anything: this node's adoption of the forced layout. From there the layout spreads like any other,
and the first node that reads the layout register writes it there. An interrupted recovery has therefore either not
begun, or restores the quorum by itself.
"""

from functools import partial

from cluster.base.errors import ConfigError, UnavailableError
from cluster.base.ids import DriveId
from cluster.drives.drive import ANSWERING, DriveStatus
from cluster.drives.statuses import ask_statuses
from cluster.healing.gc.outdated_buckets import catch_up_with_fences, retry_while_unavailable
from cluster.layout.encoding import encode_layout
from cluster.layout.members import EXCLUDED
from cluster.node.core import Core
from cluster.topology.changes.forced_recovery import ForcedRecovery, Survivors, plan_recovery


async def prepare_recovery(core: Core) -> tuple[ForcedRecovery, dict[DriveId, DriveStatus]]:
    """Asks all drives for their status, and returns the plan of the recovery with those statuses. Changes nothing.

    Raises ConfigError on a node that was excluded or may be outdated, and what `plan_recovery` raises.
    """
    if core.excluded.is_set():
        raise ConfigError(EXCLUDED)
    if core.later_history:
        raise ConfigError(core.later_history)
    layout = core.layout
    drives = [core.layout_drives.drive(ref) for ref in layout.all_drives()]
    statuses = {status.drive: status for status in await ask_statuses(drives)}
    nodes = frozenset(
        node for node in layout.members if node == core.me or core.peers.node(node).is_up
    )
    reachable = [ref.drive for ref in layout.all_drives() if ref.node in nodes]
    rolled_back = frozenset(drive for drive in reachable if statuses[drive].is_quarantined)
    answering = {drive for drive in reachable if statuses[drive].state in ANSWERING}
    survivors = Survivors(
        nodes=nodes,
        drives=rolled_back | answering,
        rolled_back=rolled_back,
        dropped=frozenset(core.layout_drives.find_dropped()),
        damaged=frozenset(drive for drive in answering if statuses[drive].lost_ranges),
        lacking=frozenset(drive for drive in answering if statuses[drive].missing_shards != 0),
    )
    # The hybrid clock has merged those of all survivors, which are past all ballots on their drives.
    now_ms = core.clock.tick().hlc
    return plan_recovery(layout, survivors, now_ms, core.runtime.wall_ms()), statuses


async def force_recovery(core: Core, planned: ForcedRecovery) -> None:
    """Adopts the forced layout, and then calls `finish_recovery`."""
    # The epoch is a hybrid time. A later recovery must exceed it, even one with other drives and an earlier date.
    await core.clock_watch.store_now()
    await core.agreement.adopt(encode_layout(planned.layout))
    await finish_recovery(core)


async def finish_recovery(core: Core) -> None:
    """Waits until the survivors have stored the forced layout, and repairs the records of buckets that were undone.

    It may be repeated at any time. Raises UnavailableError.
    """
    try:
        await retry_while_unavailable(partial(core.agreement.refresh, core.registers))
        await catch_up_with_fences(core.registers)
    except UnavailableError as error:
        raise UnavailableError(
            f"the forced layout is in force on this node, but not on all survivors yet ({error}). "
            "Run `storectl cluster recover` again"
        ) from error
