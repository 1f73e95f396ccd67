"""Warns of a store that has no parity, or less redundancy than its code suggests. Pure."""

from collections import Counter
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from cluster.drives.drive import DriveStatus
from cluster.drives.shared_space import find_index_disks, find_shared_disks
from cluster.layout.document import Layout
from cluster.layout.names import Machines, node_names
from cluster.topology.index_disks import depends_on_one
from cluster.topology.planner.domains import Domains
from cluster.topology.planning import disks_of
from cluster.topology.tolerance import find_holders, tolerates

_NO_PARITY = (
    "this store has no parity, so the loss of any drive loses data. To protect it, add drives and run "
    "`storectl layout code`"
)
_NO_PARITY_YET = (
    "until the change of the code has ended, some objects have no parity, and the loss of a drive loses "
    "data"
)


class LowRedundancy(msgspec.Struct, frozen=True):
    """Event: a node has started in a store that has no parity, or whose drives share disks."""

    warning: str


def has_parity(layout: Layout) -> bool:
    """Returns whether all codes that stored objects may have include parity shards."""
    return all(
        code.m > 0
        for partition in layout.representatives
        for code in layout.stored_codes(partition)
    )


def warn_of_redundancy(layout: Layout, drives: Sequence[DriveStatus]) -> str:
    """Returns a warning if the store has no parity, or tolerates less because its drives share disks, or else "".

    A drive that does not answer is assumed to have a disk of its own.
    """
    if not has_parity(layout):
        change = layout.code_change
        return _NO_PARITY_YET if change is not None and change.target.m else _NO_PARITY
    hosts = {ref.drive: ref.node for ref in layout.all_drives()}
    shared_disk_of = find_shared_disks(
        replace(status, index=None) for status in drives if status.drive in hosts
    )
    if not shared_disk_of:
        return ""
    tolerance = tolerates(layout, disks=shared_disk_of)
    # These are the numbers of directories and of disks whose loss the store survives.
    directories = tolerance.drives
    disks = tolerance.disks
    if disks == directories:
        return ""
    drives_per_disk = Counter(shared_disk_of.values())
    ((fullest, count),) = drives_per_disk.most_common(1)
    if count == len(hosts):
        cause = f"all {count} drives are directories on one disk"
    else:
        example = next(status for status in drives if shared_disk_of.get(status.drive) == fullest)
        name = node_names(layout.nodes)[hosts[example.drive]]
        place = "one disk" if len(drives_per_disk) == 1 else f"only {len(drives_per_disk)} disks"
        cause = f"{len(shared_disk_of)} drives are directories on {place} (such as {example.path} on node {name})"
    if disks > 0:
        effect = f"at most {disks} {'disk' if disks == 1 else 'disks'}, and not of {directories}"
    else:
        lost = "that disk" if len(drives_per_disk) == 1 else "a disk that they share"
        effect = (
            f"{directories} {'directory' if directories == 1 else 'directories'}, but not of {lost}"
        )
    return f"{cause}, so at best the store survives the loss of {effect}. Give each drive a disk of its own"


def warn_of_index_disks(layout: Layout, drives: Sequence[DriveStatus]) -> str:
    """Returns a warning if the store depends on one disk with external indexes, or an empty string."""
    disks = find_index_disks(drives)
    if not depends_on_one(layout, disks):
        return ""
    ((fullest, count),) = Counter(disks.values()).most_common(1)
    directory = next(
        status.index.directory
        for status in drives
        if status.index and disks[status.drive] == fullest
    )
    return (
        f"the store does not survive the loss of one disk with indexes: that of {directory} is needed by "
        f"{count} of its drives. Unless that is a mirror, use `storectl drive move-index`"
    )


def warn_of_placement(layout: Layout) -> str:
    """Returns a warning about a machine or a zone that holds more than m shards of some objects, or "".

    It warns only while moves are planned, the code is not changing, and the drives allow a placement that avoids this.
    """
    if not layout.has_moves or layout.code_change is not None:
        return ""
    disks = disks_of(layout)
    if not disks:
        return ""
    rule = Domains(disks).rule(layout.k, layout.m)
    kinds_of_domain = [(layout.machines, rule.per_machine), (layout.zones, rule.per_zone)]
    for domain_of_node, allowed_shards in kinds_of_domain:
        if domain_of_node is None or allowed_shards > layout.m:
            continue
        count, name = _find_fullest_domain(layout, domain_of_node)
        if count > layout.m:
            return (
                f"{name} holds {count} of the {layout.n} shards of some objects, which are unreadable without "
                "it. The planned moves correct that, so keep it running until they have ended"
            )
    return ""


def _find_fullest_domain(layout: Layout, domain_of_node: Machines) -> tuple[int, str]:
    """Returns the most shards of one partition that any machine or zone has, and the name of that domain."""
    fullest = (0, "")
    for partition in layout.representatives:
        shards = Counter[str]()
        for position in partition.positions:
            shards.update({domain_of_node[ref.node] for ref in find_holders(position)})
        for name, count in shards.items():
            fullest = max(fullest, (count, name))
    return fullest
