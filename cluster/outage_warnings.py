"""Warns of nodes and drives that are out of service, each with the advice that fits its cause."""

from collections.abc import Sequence

from cluster.core import Core
from cluster.drives.drive import DriveState, DriveStatus
from cluster.layout.names import group_workers, node_names


def list_outage_warnings(core: Core, drives: Sequence[DriveStatus]) -> list[str]:
    """One line for each node that is down, then one for each drive of the other nodes that is not active."""
    layout, warnings = core.layout, []
    names = node_names(layout.nodes)
    for workers in group_workers([one for one in layout.nodes if one.node not in layout.excluded]):
        down = [core.peers.node(entry.node) for entry in workers if not core.is_up(entry.node)]
        if len(down) < len(workers):
            warnings += [
                f"{peer.reason}; its node restarts a worker that has died" for peer in down
            ]
        else:
            warnings.append(
                f"{down[0].reason}. Check that it runs and can be reached: its drives then return to service by "
                f"themselves. Only if it is gone for good, run `storectl node retire {names[workers[0].node]}`"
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
