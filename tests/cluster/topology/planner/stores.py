"""Disks and assignments for the planner's tests, and measures that do not use the planner."""

from collections import Counter

import attrs

from cluster.layout.document import Layout
from cluster.layout.members import NodeEntry
from cluster.layout.partitions import Partition, Position
from cluster.topology.planner.assignment import assign
from cluster.topology.planner.model import Assignment, Disk
from cluster.topology.tolerance import tolerates
from tests.support.topology.layouts import CLUSTER

TB = 10**12


def machines(*sizes, zones=()):
    """Returns the disks of machines that are given as lists of TB. Machine i is in zone i modulo the zones."""
    return [
        Disk(f"{i}.{j}".encode(), b"%d" % i, zones[i % len(zones)] if zones else "", int(tb * TB))
        for i, tbs in enumerate(sizes)
        for j, tb in enumerate(tbs)
    ]


def on_sets(*erasure_sets, k=4, m=2):
    """Returns the assignment that has one partition on each of these lists of disks."""
    return Assignment(k, m, tuple(tuple(disk.id for disk in disks) for disks in erasure_sets))


def unplaced(k=4, m=2):
    return Assignment(k, m, (tuple(b"gone %d" % i for i in range(k + m)),))


def planned(disks, k=4, m=2):
    return assign(disks, unplaced(k, m))


def pair_rows(before, after):
    """Returns each partition's drives before and after a change, which may have split it."""
    factor = len(after.partitions) // len(before.partitions)
    return [(before.partitions[i // factor], row) for i, row in enumerate(after.partitions)]


def partly_moved(before, after, random):
    rows = (zip(old, new, strict=True) for old, new in pair_rows(before, after))
    return attrs.evolve(after, partitions=tuple(tuple(map(random.choice, row)) for row in rows))


def most_in_a_domain(disks, assignment, kind):
    domain = {disk.id: getattr(disk, kind) for disk in disks}
    return max(
        max(Counter(domain[drive] for drive in row).values()) for row in assignment.partitions
    )


def tolerance(disks, assignment):
    """Returns the tolerance of an assignment. The drives that are not among the disks are down."""
    hosts = {disk.id: node for node, disk in enumerate(disks)}
    nodes = tuple(
        NodeEntry(hosts[d.id], "", machine=d.machine.decode(), zone=d.zone) for d in disks
    )
    rows = set(assignment.partitions)
    partitions = tuple(
        Partition(0, tuple(Position(drive, hosts.get(drive, 0)) for drive in row), index=number)
        for number, row in enumerate(rows)
    )
    layout = Layout(1, CLUSTER, nodes, partitions, 0, assignment.k, assignment.m, "codec")
    return tolerates(layout, set().union(*rows) - hosts.keys())
