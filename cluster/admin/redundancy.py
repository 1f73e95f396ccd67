"""Warns of a store that has no parity, or less redundancy than its code suggests. Pure."""

from collections import Counter
from collections.abc import Sequence

import msgspec

from cluster.drives.drive import DriveStatus
from cluster.drives.shared_space import find_shared_disks
from cluster.layout.document import Layout
from cluster.layout.names import node_names
from cluster.topology.tolerance import tolerates

_NO_PARITY = (
    "this store has no parity, so the loss of any drive loses data. To protect it, add drives and run "
    "`storectl layout code`"
)
_NO_PARITY_YET = "until the change of the code has ended, some objects have no parity, and the loss of a drive loses data"


class LowRedundancy(msgspec.Struct, frozen=True):
    """Event: a node has started in a store that has no parity, or whose drives share disks."""

    warning: str


def has_parity(layout: Layout) -> bool:
    """Returns whether all codes that stored objects may have include parity shards."""
    return all(code.m > 0 for one in layout.representatives for code in layout.stored_codes(one))


def warn_of_redundancy(layout: Layout, drives: Sequence[DriveStatus]) -> str:
    """Returns the warning for the status and for the start of a node, or an empty string.

    A drive that does not answer is assumed to have a disk of its own.
    """
    if not has_parity(layout):
        change = layout.code_change
        return _NO_PARITY_YET if change is not None and change.target.m else _NO_PARITY
    hosts = {ref.drive: ref.node for ref in layout.all_drives()}
    shared = find_shared_disks(one for one in drives if one.drive in hosts)
    if not shared:
        return ""
    directories, disks = tolerates(layout).drives, tolerates(layout, disks=shared).drives
    if disks == directories:
        return ""
    sharers = Counter(shared.values())
    ((fullest, count),) = sharers.most_common(1)
    if count == len(hosts):
        cause = f"all {count} drives are directories on one disk"
    else:
        example = next(one for one in drives if shared.get(one.drive) == fullest)
        name = node_names(layout.nodes)[hosts[example.drive]]
        place = "one disk" if len(sharers) == 1 else f"only {len(sharers)} disks"
        cause = f"{len(shared)} drives are directories on {place} (such as {example.path} on node {name})"
    if disks > 0:
        effect = f"at most {disks} {'disk' if disks == 1 else 'disks'}, and not of {directories}"
    else:
        lost = "that disk" if len(sharers) == 1 else "a disk that they share"
        effect = (
            f"{directories} {'directory' if directories == 1 else 'directories'}, but not of {lost}"
        )
    return f"{cause}, so the store survives the loss of {effect}. Give each drive a disk of its own"
