"""Failure domains, and the rule that limits how many shards of a partition each of them holds."""

from collections import Counter
from collections.abc import Hashable, Iterable, Sequence

import attrs

from cluster.layout.quorum import Quorum
from cluster.topology.planner.model import Assignment, Disk, Shortage


@attrs.frozen(kw_only=True)
class Rule:
    """The most shards of one partition that a machine and a zone may hold."""

    per_machine: int
    per_zone: int


class Domains:
    """The tree of zones, machines and disks, in which all three are numbered from 0.

    Consecutive disks are on different machines where possible, so that ties spread a partition widely. With fewer than
    two named zones, everything is in one zone. Otherwise a machine without a zone is a zone of its own.

    `at_most` makes the rules of all codes stricter. The caller must check that the codes still fit.
    """

    def __init__(self, disks: Sequence[Disk], at_most: Rule | None = None) -> None:
        self._at_most = at_most
        self.disks = _interleave(disks)
        self.index = {disk.id: number for number, disk in enumerate(self.disks)}
        assert len(self.index) == len(disks)
        self.capacity = [disk.capacity for disk in self.disks]
        # If the disks of a machine disagree about its zone, the last name in the alphabet counts.
        named = dict(sorted((disk.machine, disk.zone) for disk in disks))
        self.zoned = len(set(named.values()) - {""}) > 1
        self.machine_of = _number(disk.machine for disk in self.disks)
        self.zone_of = _number(
            (named[disk.machine] or disk.machine) if self.zoned else "" for disk in self.disks
        )
        self.machines = _members(self.machine_of)
        self.zones = _members(self.zone_of)

    def rule(self, k: int, m: int) -> Rule:
        """Returns the rule for a code. There must be at least k + m disks.

        A domain holds no more shards than both reads and writes can do without. That is m, or m - 1 if k = m, because
        a write needs a majority. If there are too few domains for that, it holds m, which reads can do without. If
        there are too few even for that, a limit would cost space and gain no tolerance, so there is none.
        """
        n = k + m
        limits = range(max(1, min(m, n - Quorum(n).accept)), m + 1)
        machine = next((limit for limit in limits if self.widest(limit, n) >= n), n)
        zone = next((limit for limit in limits if self.widest(machine, limit) >= n), n)
        if self._at_most is not None:
            machine = min(machine, self._at_most.per_machine)
            zone = min(zone, self._at_most.per_zone)
        return Rule(per_machine=machine, per_zone=zone)

    def widest(self, per_machine: int, per_zone: int) -> int:
        """Returns how many shards of one partition fit under these limits."""
        room = [0] * len(self.zones)
        for disks in self.machines:
            room[self.zone_of[disks[0]]] += min(per_machine, len(disks))
        return sum(min(per_zone, shards) for shards in room)

    def full(self, members: Iterable[int], rule: Rule) -> tuple[set[int], set[int]]:
        """Returns the machines and the zones that may take no further shard of a partition on these disks."""
        machines = [self.machine_of[disk] for disk in members]
        zones = [self.zone_of[disk] for disk in members]
        return (
            {machine for machine in machines if machines.count(machine) >= rule.per_machine},
            {zone for zone in set(zones) if zones.count(zone) >= rule.per_zone},
        )


def needs_index_domains(disks: Sequence[Disk], assignment: Assignment) -> bool:
    """Returns whether there are disks with indexes that the rule for their machines does not cover."""
    if not any(disk.index_disk for disk in disks):
        return False
    return Domains(disks).rule(assignment.k, assignment.m).per_machine == assignment.n


def with_index_domains(disks: Sequence[Disk]) -> list[Disk]:
    """Shifts the tree down by one level: each disk with indexes counts as a machine, and each machine as a zone.

    A store with too few machines for a rule has too few zones as well, so this gives up no rule.
    """
    return [
        attrs.evolve(
            disk,
            machine=b"index %d" % disk.index_disk if disk.index_disk else disk.id,
            zone=disk.machine.hex(),
        )
        for disk in disks
    ]


def too_few_drives(disks: Sequence[Disk], assignment: Assignment) -> Shortage | None:
    """Returns the shortage if the code has more shards than there are disks."""
    k = assignment.k
    m = assignment.m
    if len(disks) >= k + m:
        return None
    return Shortage(unit="drives", missing=k + m - len(disks), purpose=f"use the code {k}+{m}")


def _interleave(disks: Sequence[Disk]) -> list[Disk]:
    """Sorts disks so that the first of each machine come first, then the second of each, and so on."""
    seen: Counter[bytes] = Counter()
    rank = {}
    for disk in sorted(disks, key=lambda disk: disk.id):
        rank[disk.id] = seen[disk.machine]
        seen[disk.machine] += 1
    return sorted(disks, key=lambda disk: (rank[disk.id], disk.machine))


def _number(names: Iterable[Hashable]) -> list[int]:
    """Replaces each name by a number. Equal names get the same one, counting from 0 in the order of appearance."""
    numbers: dict[Hashable, int] = {}
    return [numbers.setdefault(name, len(numbers)) for name in names]


def _members(domain_of: Sequence[int]) -> list[list[int]]:
    """Returns the disks of each domain, given the domain of each disk."""
    members: list[list[int]] = [[] for _ in set(domain_of)]
    for disk, domain in enumerate(domain_of):
        members[domain].append(disk)
    return members
