"""Forecasts for an assignment: its space, the data that moves, what it lacks, and what to buy.

The functions judge an assignment as it is given. To judge a change, pass them the result of `assign`.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Sequence
from math import ceil
from typing import Literal

import attrs

from cluster.layout.quorum import Quorum
from cluster.topology.planner.domains import Domains, too_few_drives
from cluster.topology.planner.model import Assignment, Disk, Purchase, Shortage
from cluster.topology.planner.water_filling import usable_bound
from cluster.topology.tolerance import Tolerance, fewest_live_for_a_put

LITTLE_STRANDED = 0.05  # the part of the raw capacity that is not worth a purchase
SITES_TRIED = 3  # a purchase is tried in this many zones, and in this many machines of each


def shares(disks: Sequence[Disk], assignment: Assignment) -> dict[bytes, float]:
    """Returns for each disk the bytes that it stores per byte of user data."""
    positions = Counter(drive for row in assignment.partitions for drive in row)
    count = len(assignment.partitions)
    return {disk.id: assignment.shard_bytes * positions[disk.id] / count for disk in disks}


def usable_bytes(disks: Sequence[Disk], assignment: Assignment) -> int:
    """Returns how much user data the store holds when its first disk is full."""
    share = shares(disks, assignment)
    when_full = (disk.capacity / share[disk.id] for disk in disks if share[disk.id])
    return round(min(when_full, default=0))


def moved_share(before: Assignment, after: Assignment) -> float:
    """Returns the stored bytes that move, per byte of user data. Either side may be split further than the other."""
    count = max(len(before.partitions), len(after.partitions))
    moves = 0
    for old_row, new_row in zip(before.split_to(count), after.split_to(count), strict=True):
        moves += sum(old != new for old, new in zip(old_row, new_row, strict=True))
    return after.shard_bytes * moves / count


def drives_needed(assignment: Assignment) -> tuple[int, int]:
    """Returns how many drives of a partition a read needs, and how many a write needs, for data and metadata."""
    quorum = Quorum(assignment.n)
    for_read = max(assignment.k, quorum.read)
    for_write = max(fewest_live_for_a_put(assignment.k, assignment.m), quorum.accept)
    return for_read, for_write


def shortage(
    disks: Sequence[Disk],
    assignment: Assignment,
    user_bytes: int,
    tolerance_to_keep: Tolerance | None,
) -> Shortage | None:
    """Returns the first thing that the store lacks: machines, zones, drives for its code, or space. None if nothing.

    The failure-domain rule promises to survive one machine and one zone. `assign` preserves more only if that costs no
    space, so a higher `tolerance_to_keep` counts as one. `user_bytes` must include any reserve.
    """
    if disks and tolerance_to_keep is not None:
        lack = _too_few_domains(Domains(disks), assignment, tolerance_to_keep)
        if lack is not None:
            return lack
    if lack := too_few_drives(disks, assignment):
        return lack
    missing = user_bytes - usable_bytes(disks, assignment)
    return Shortage(unit="bytes", missing=missing, purpose="hold its data") if missing > 0 else None


def _too_few_domains(domains: Domains, assignment: Assignment, keep: Tolerance) -> Shortage | None:
    """Returns the machines or zones that are missing for the code to survive what `keep` does, or None."""
    n = assignment.n

    def limit(*losses: int) -> int:
        """Returns the most shards in a domain with which reads and writes survive its loss, if they are to."""
        needs = zip(losses, drives_needed(assignment), strict=True)
        return min((n - needed for count, needed in needs if count > 0), default=n)

    per_machine = limit(keep.read_nodes, keep.write_nodes)
    per_zone = limit(keep.read_zones, keep.write_zones)
    assert min(per_machine, per_zone) > 0, "this code cannot have had the tolerance to keep"
    on_machines = sum(min(per_machine, len(disks)) for disks in domains.machines)
    if per_machine < n and on_machines < n:
        return _lack_of("machines", n - on_machines, per_machine)
    if len(domains.disks) < n:
        return None  # it lacks drives, wherever they are
    in_zones = domains.widest(domains.rule(assignment.k, assignment.m).per_machine, per_zone)
    return _lack_of("zones", n - in_zones, per_zone) if in_zones < n else None


def _lack_of(unit: Literal["machines", "zones"], shards: int, limit: int) -> Shortage:
    """Returns the new domains that would hold these shards of each partition, with at most `limit` in each."""
    missing = ceil(shards / limit)
    purpose = f"survive the loss of a {unit[:-1]}"
    return Shortage(unit=unit, missing=missing, purpose=purpose, drives_each=ceil(shards / missing))


def next_purchase(disks: Sequence[Disk], assignment: Assignment) -> Purchase | None:
    """Returns the one drive that gains the most usable space, or None if little is stranded or no one drive helps.

    It is no larger than the largest present drive, and is the smallest present size that gains as much. An existing
    machine is preferred to a new one. The gain assumes ideal shares, which `assign` meets within a few percent.
    """
    if too_few_drives(disks, assignment):
        return None
    domains = Domains(disks)
    usable = usable_bound(domains, assignment)
    overhead = assignment.n * assignment.shard_bytes
    if usable * overhead >= (1 - LITTLE_STRANDED) * sum(domains.capacity):
        return None

    def evaluate(offer: Purchase, capacity: int) -> Purchase:
        # Appending to the greatest name gives one that no disk, machine or zone has.
        unused = max(max(disk.id, disk.machine) for disk in disks) + b"+"
        zone = max(disk.zone for disk in disks) + "+" if offer.zone is None else offer.zone
        disk = Disk(unused, unused if offer.machine is None else offer.machine, zone, capacity)
        gain = usable_bound(Domains([*disks, disk]), assignment) - usable
        return attrs.evolve(offer, capacity=capacity, gain_bytes=round(gain))

    sizes = sorted(set(domains.capacity))
    offers = [evaluate(site, sizes[-1]) for site in _sites(domains)]
    enough = 0.99 * max(offer.gain_bytes for offer in offers)
    if enough < 0.01 * sizes[0]:
        return None
    best = next(offer for offer in offers if offer.gain_bytes >= enough)
    smallest = bisect_left(sizes, True, key=lambda size: evaluate(best, size).gain_bytes >= enough)
    return evaluate(best, sizes[smallest])


def _sites(domains: Domains) -> Iterator[Purchase]:
    """Yields the places where a drive may help, cheapest first: small machines, new machines, and a new zone."""

    def capacity(disks: list[int]) -> int:
        return sum(domains.capacity[disk] for disk in disks)

    zones = sorted(domains.zones, key=capacity)[:SITES_TRIED]
    for zone in zones:
        machines = [disks for disks in domains.machines if disks[0] in zone]
        for disks in sorted(machines, key=capacity)[:SITES_TRIED]:
            disk = domains.disks[disks[0]]
            yield Purchase(capacity=0, machine=disk.machine, zone=disk.zone, gain_bytes=0)
    for zone in zones:
        yield Purchase(capacity=0, machine=None, zone=domains.disks[zone[0]].zone, gain_bytes=0)
    if domains.zoned:
        yield Purchase(capacity=0, machine=None, zone=None, gain_bytes=0)
