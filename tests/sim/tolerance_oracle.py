"""Finds out by brute force how many drives, machines and zones a simulated store can lose.

The oracle looks at the shards and rows on the drives, and tries every combination of losses. It takes from the layout
only whom a request would ask, and shares no code with cluster.topology.tolerance.
"""

from collections import Counter
from functools import partial
from itertools import combinations

from cluster.layout.partitions import SYSTEM
from cluster.layout.quorum import adaptive_data_shards
from cluster.layout.votes import voters_of
from cluster.register.messages import CHOSEN
from cluster.register.partitions import partition_of
from cluster.register.records import decode_state


def measure_tolerance(layout, disks, down, rows):
    """Returns the tolerance under the names that the status has for it, such as "read_nodes".

    Args:
        layout: The newest layout.
        disks: The DiskImage of each drive.
        down: The drives that are out of service.
        rows: The rows of the objects that must stay readable.
    """
    reads, writes = set(), set()
    for partition in (SYSTEM, *layout.by_id):
        voters = voters_of(layout, partition)
        reads.add(_quorum(voters, voters.electorate.read))
        writes.update(_quorum(voters, group) for group in voters.electorate.accept)
    for partition in layout.partitions:
        accepts_put = partial(adaptive_data_shards, layout.k, layout.m)
        needed = next(filter(accepts_put, range(1, layout.n + 1)))
        writes.add((tuple((p.drive,) for p in partition.positions[: layout.n]), needed))
    for row in rows:
        reads.update(_needs_of_an_object(layout, disks, row))
    return {
        f"{request}_{unit}": min(_count_losses(*need, domains, down) for need in needs)
        for request, needs in (("read", reads), ("write", writes))
        for unit, domains in _find_domains(layout).items()
    }


def _quorum(voters, group):
    return tuple((ref.drive,) for ref in voters.members_of(group)), group.needed


def _needs_of_an_object(layout, disks, row):
    """Yields the drives that have its record, and those that have each shard, with the number that a read needs."""
    partition = layout.partition(partition_of(layout.mask, row))
    voters = voters_of(layout, partition.id)
    heads = {ref.drive: disks[ref.drive].index.rows.get(row) for ref in voters.refs}
    stored = [head for head in heads.values() if head is not None]
    accepts, majority = Counter(head.ballot for head in stored), voters.electorate.accept[0].needed
    newest = max(
        stored, key=lambda h: (bool(h.flags & CHOSEN) or accepts[h.ballot] >= majority, h.ballot)
    )
    readers = (ref.drive for ref in voters.members_of(voters.electorate.read))
    yield tuple((d,) for d in readers if heads[d] and heads[d].ballot >= newest.ballot), 1
    for part in decode_state(newest.state).live.parts:
        holders = (
            tuple(
                ref.drive
                for ref in (position, position.previous)
                if ref is not None and disks[ref.drive].holds(part.data_id, number)
            )
            for number, position in enumerate(partition.positions)
        )
        yield tuple(holders), part.k


def _find_domains(layout):
    entries = {entry.node: entry for entry in layout.nodes}
    hosts = {ref.drive: entries[ref.node] for ref in layout.all_drives()}
    domains = {
        "drives": {drive: drive for drive in hosts},
        "nodes": {drive: host.machine for drive, host in hosts.items()},
    }
    if len({entry.zone for entry in layout.nodes}) > 1:
        domains["zones"] = {drive: host.zone for drive, host in hosts.items()}
    return domains


def _count_losses(pieces, needed, domain_of, down):
    """Returns how many domains can be lost. Each piece is given as the drives that have a copy of it."""
    copies = [{domain_of[drive] for drive in drives if drive not in down} for drives in pieces]
    domains = set().union(*copies)
    return next(
        count - 1
        for count in range(len(domains) + 1)
        for lost in combinations(domains, count)
        if sum(not places.issubset(lost) for places in copies) < needed
    )
