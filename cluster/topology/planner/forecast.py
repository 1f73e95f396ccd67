"""Forecasts for an assignment: its space, the data that moves, what it lacks, and what to buy.

The functions judge the key spaces as they are given. To judge a change, pass them the result of `assign`.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Sequence
from math import ceil, fsum
from typing import Literal

import attrs

from cluster.layout.quorum import Quorum
from cluster.topology.planner.domains import Domains, too_few_drives
from cluster.topology.planner.model import Disk, KeySpace, Purchase, Shortage
from cluster.topology.planner.water_filling import shard_bytes, usable_bound
from cluster.topology.tolerance import Tolerance, fewest_live_for_a_put

LITTLE_STRANDED = 0.05  # the part of the raw capacity that is not worth a purchase
SITES_TRIED = 3  # a purchase is tried in this many zones, and in this many machines of each


def shares(disks: Sequence[Disk], spaces: Sequence[KeySpace]) -> dict[bytes, float]:
    """Returns for each disk the bytes that it stores per byte of user data."""
    found = {disk.id: 0.0 for disk in disks}
    for space, size in zip(spaces, shard_bytes(spaces), strict=True):
        for drive, count in Counter(drive for row in space.partitions for drive in row).items():
            if drive in found:
                found[drive] += size * count / len(space.partitions)
    return found


def usable_bytes(disks: Sequence[Disk], spaces: Sequence[KeySpace]) -> int:
    """Returns how much user data the store holds when its first disk is full."""
    share = shares(disks, spaces)
    return round(min((d.capacity / share[d.id] for d in disks if share[d.id]), default=0))


def moved_share(before: Sequence[KeySpace], after: Sequence[KeySpace]) -> float:
    """Returns the stored bytes that move, per byte of user data. Either side may be split further than the other."""
    moved = []
    for old, new, size in zip(before, after, shard_bytes(after), strict=True):
        count = max(len(old.partitions), len(new.partitions))
        rows = zip(_split(old, count), _split(new, count), strict=True)
        changes = sum(one != other for pair in rows for one, other in zip(*pair, strict=True))
        moved.append(size * changes / count)
    return fsum(moved)


def _split(space: KeySpace, count: int) -> Iterator[tuple[bytes, ...]]:
    return (row for row in space.partitions for _ in range(count // len(space.partitions)))


def drives_needed(space: KeySpace) -> tuple[int, int]:
    """Returns how many drives of a partition a read needs, and how many a write needs, for data and metadata."""
    quorum = Quorum(space.n)
    return max(space.k, quorum.read), max(fewest_live_for_a_put(space.k, space.m), quorum.accept)


def shortage(
    disks: Sequence[Disk],
    spaces: Sequence[KeySpace],
    user_bytes: int,
    tolerance_to_keep: Tolerance | None,
) -> Shortage | None:
    """Returns the first thing that the store lacks: machines, zones, drives for its code, or space. None if nothing.

    The failure-domain rule promises to survive one machine and one zone. `assign` preserves more only if that costs no
    space, so a higher `tolerance_to_keep` counts as one. `user_bytes` must include any reserve.
    """
    if disks and tolerance_to_keep is not None:
        domains = Domains(disks)
        for space in spaces:
            if lack := _too_few_domains(domains, space, tolerance_to_keep):
                return lack
    if lack := too_few_drives(disks, spaces):
        return lack
    missing = user_bytes - usable_bytes(disks, spaces)
    return Shortage(unit="bytes", missing=missing, purpose="hold its data") if missing > 0 else None


def _too_few_domains(domains: Domains, space: KeySpace, keep: Tolerance) -> Shortage | None:
    n = space.n

    def limit(*losses: int) -> int:
        """Returns the most shards in a domain with which reads and writes survive its loss, if they are to."""
        needs = zip(losses, drives_needed(space), strict=True)
        return min((n - needed for count, needed in needs if count > 0), default=n)

    per_machine = limit(keep.read_nodes, keep.write_nodes)
    per_zone = limit(keep.read_zones, keep.write_zones)
    assert min(per_machine, per_zone) > 0, "this code cannot have had the tolerance to keep"
    on_machines = sum(min(per_machine, len(disks)) for disks in domains.machines)
    if per_machine < n and on_machines < n:
        return _lack_of("machines", n - on_machines, per_machine)
    if len(domains.disks) < n:
        return None  # it lacks drives, wherever they are
    in_zones = domains.widest(domains.rule(space.k, space.m).per_machine, per_zone)
    return _lack_of("zones", n - in_zones, per_zone) if in_zones < n else None


def _lack_of(unit: Literal["machines", "zones"], shards: int, limit: int) -> Shortage:
    """Returns the new domains that would hold these shards of each partition, with at most `limit` in each."""
    missing = ceil(shards / limit)
    purpose = f"survive the loss of a {unit[:-1]}"
    return Shortage(unit=unit, missing=missing, purpose=purpose, drives_each=ceil(shards / missing))


def next_purchase(disks: Sequence[Disk], spaces: Sequence[KeySpace]) -> Purchase | None:
    """Returns the one drive that gains the most usable space, or None if little is stranded or no one drive helps.

    It is no larger than the largest present drive, and is the smallest present size that gains as much. An existing
    machine is preferred to a new one. The gain assumes ideal shares, which `assign` meets within a few percent.
    """
    if too_few_drives(disks, spaces):
        return None
    domains = Domains(disks)
    usable = usable_bound(domains, spaces)
    overhead = fsum(s.n * size for s, size in zip(spaces, shard_bytes(spaces), strict=True))
    if usable * overhead >= (1 - LITTLE_STRANDED) * sum(domains.capacity):
        return None

    def evaluate(offer: Purchase, capacity: int) -> Purchase:
        unused = max(max(disk.id, disk.machine) for disk in disks) + b"+"
        zone = max(disk.zone for disk in disks) + "+" if offer.zone is None else offer.zone
        disk = Disk(unused, unused if offer.machine is None else offer.machine, zone, capacity)
        gain = usable_bound(Domains([*disks, disk]), spaces) - usable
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
