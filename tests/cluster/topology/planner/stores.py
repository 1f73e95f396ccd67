"""Disks and key spaces for the planner's tests, and measures that do not use the planner."""

from collections import Counter

import attrs

from cluster.layout.document import Layout
from cluster.layout.members import NodeEntry
from cluster.layout.partitions import Partition, Position
from cluster.topology.planner.assignment import assign
from cluster.topology.planner.model import Disk, KeySpace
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


def erasure_set(disks, k=4, m=2, weight=1.0):
    return KeySpace(k, m, weight, (tuple(disk.id for disk in disks),))


def unplaced(k=4, m=2, weight=1.0):
    return KeySpace(k, m, weight, (tuple(b"gone %d" % i for i in range(k + m)),))


def planned(disks, k=4, m=2):
    return assign(disks, [unplaced(k, m)])


def split_like(before, after):
    return [
        attrs.evolve(
            old,
            partitions=tuple(
                row
                for row in old.partitions
                for _ in range(len(new.partitions) // len(old.partitions))
            ),
        )
        for old, new in zip(before, after, strict=True)
    ]


def partly_moved(before, after, random):
    return [
        attrs.evolve(
            new,
            partitions=tuple(
                tuple(map(random.choice, zip(*rows, strict=True)))
                for rows in zip(old.partitions, new.partitions, strict=True)
            ),
        )
        for old, new in zip(split_like(before, after), after, strict=True)
    ]


def most_in_a_domain(disks, space, kind):
    domain = {disk.id: getattr(disk, kind) for disk in disks}
    return max(max(Counter(domain[drive] for drive in row).values()) for row in space.partitions)


def tolerance(disks, spaces):
    """Returns the tolerance of key spaces with one code. The drives that are not among the disks are down."""
    hosts = {disk.id: node for node, disk in enumerate(disks)}
    nodes = tuple(
        NodeEntry(hosts[d.id], "", machine=d.machine.decode(), zone=d.zone) for d in disks
    )
    rows = {row for space in spaces for row in space.partitions}
    partitions = tuple(
        Partition(number, tuple(Position(drive, hosts.get(drive, 0)) for drive in row))
        for number, row in enumerate(rows)
    )
    layout = Layout(1, CLUSTER, nodes, partitions, 0, spaces[0].k, spaces[0].m, "codec")
    return tolerates(layout, set().union(*rows) - hosts.keys())
