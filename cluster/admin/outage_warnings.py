"""Warns of nodes and drives that are out of service, each with the advice that fits its cause."""

from collections.abc import Sequence

import trio

from cluster.drives.drive import DriveState, DriveStatus
from cluster.layout.names import node_names
from cluster.node.core import Core


def list_outage_warnings(core: Core, drives: Sequence[DriveStatus]) -> list[str]:
    """One line for each node that is down or in maintenance, and for each other drive that is not active."""
    layout, warnings = core.layout, []
    names, notices = node_names(layout.nodes), core.store.context.stop_notices
    for node in (entry.node for entry in layout.nodes if entry.node not in layout.excluded):
        name = names[node]
        if core.is_up(node):
            if notices.is_in_maintenance(node, trio.current_time()):
                warnings.append(
                    f"node {name} is in maintenance, so new objects do without its drives: restart it, or run "
                    "`storectl node maintenance off` there"
                )
        elif (peer := core.peers.node(node)).wall_clock is not None:
            warnings.append(peer.reason)  # it runs, and has said why there is no connection
        else:
            warnings.append(
                f"{peer.reason}. Check that it runs and can be reached: its drives then return to service by "
                f"themselves. Only if it is gone for good, run `storectl node retire {name}`"
            )
    hosts = {ref.drive: ref.node for ref in layout.all_drives()}
    may_be_dead = False
    for drive in drives:
        host = hosts.get(drive.drive, core.me)
        is_free = drive.drive not in hosts and drive.state is DriveState.REBUILDING
        if not drive.reason or is_free or not core.is_up(host):
            continue
        line = drive.reason if drive.path in drive.reason else f"{drive.path}: {drive.reason}"
        warnings.append(
            line if host == core.me or names[host] in line else f"{names[host]}: {line}"
        )
        may_be_dead |= drive.drive in hosts and drive.state in {
            DriveState.FAULTY,
            DriveState.MISSING,
        }
    if may_be_dead:
        warnings.append(
            "if a disk has failed for good, mount an empty one in its place and run `storectl drive replace`"
        )
    return warnings
