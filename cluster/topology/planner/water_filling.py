"""The ideal share of each disk, if partitions could be arbitrarily small.

All disks fill to the same level, but a disk, a machine or a zone stops when it holds as much as the rule allows.
The limits are nested, so that this is max-min fair (Fujishige, Lexicographically optimal base of a polymatroid, 1980).
"""

from cluster.topology.planner.domains import Domains
from cluster.topology.planner.model import Assignment


def ideal_shares(domains: Domains, assignment: Assignment) -> list[float]:
    """Returns the bytes that each disk would store per byte of user data. Only the assignment's code matters."""
    rule = domains.rule(assignment.k, assignment.m)
    all_disks = list(range(len(domains.disks)))
    # A disk holds at most one shard of each partition. Each larger domain then lowers the shares of its disks.
    shares = [assignment.shard_bytes] * len(all_disks)
    tiers = (
        (domains.machines, rule.per_machine),
        (domains.zones, rule.per_zone),
        ([all_disks], assignment.n),
    )
    for tier, shards in tiers:
        for disks in tier:
            vessels = [(domains.capacity[disk], shares[disk]) for disk in disks]
            level = _level(vessels, shards * assignment.shard_bytes)
            for disk in disks:
                shares[disk] = min(shares[disk], level * domains.capacity[disk])
    return shares


def usable_bound(domains: Domains, assignment: Assignment) -> float:
    """Returns the usable bytes with ideal shares, which no assignment with this code exceeds."""
    pairs = zip(domains.capacity, ideal_shares(domains, assignment), strict=True)
    return min(capacity / share for capacity, share in pairs if share)


def _level(vessels: list[tuple[int, float]], volume: float) -> float:
    """Returns the level at which vessels of (width, largest volume) have taken `volume`, or are all full."""
    level = 0.0
    surface = sum(width for width, _ in vessels)  # of the vessels that are not full yet
    for brim, width in sorted((most / width, width) for width, most in vessels):
        to_brim = (brim - level) * surface
        if to_brim >= volume:
            return level + volume / surface
        level = brim
        surface -= width
        volume -= to_brim
    return level
