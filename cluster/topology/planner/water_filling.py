"""The ideal share of each disk, if partitions could be arbitrarily small.

All disks fill to the same level, but a disk, a machine or a zone stops when it holds as much as the rule allows.
The limits are nested, so that this is max-min fair (Fujishige, Lexicographically optimal base of a polymatroid, 1980).
"""

from collections.abc import Sequence
from math import fsum

from cluster.topology.planner.domains import Domains
from cluster.topology.planner.model import KeySpace

FILL_ROUNDS = (
    12  # with several codes, each is poured again on top of the others; that converges quickly
)


def shard_bytes(spaces: Sequence[KeySpace]) -> list[float]:
    """Returns for each key space what one position of all its partitions stores, per byte of user data."""
    total = fsum(space.weight for space in spaces)
    return [space.weight / total / space.k for space in spaces]


def ideal_shares(domains: Domains, spaces: Sequence[KeySpace]) -> list[float]:
    """Returns the bytes that each disk would store per byte of user data."""
    sizes: dict[tuple[int, int], float] = {}
    for space, size in zip(spaces, shard_bytes(spaces), strict=True):
        sizes[space.k, space.m] = sizes.get((space.k, space.m), 0.0) + size
    disks = range(len(domains.disks))
    poured: dict[tuple[int, int], list[float]] = {}
    for _ in range(FILL_ROUNDS if len(sizes) > 1 else 1):
        for code, size in sizes.items():
            poured.pop(code, None)
            below = [fsum(layer[disk] for layer in poured.values()) for disk in disks]
            poured[code] = _pour(domains, *code, size, below)
    return [fsum(layer[disk] for layer in poured.values()) for disk in disks]


def usable_bound(domains: Domains, spaces: Sequence[KeySpace]) -> float:
    """Returns the usable bytes with ideal shares, which no assignment exceeds."""
    pairs = zip(domains.capacity, ideal_shares(domains, spaces), strict=True)
    return min(capacity / share for capacity, share in pairs if share)


def _pour(domains: Domains, k: int, m: int, size: float, below: list[float]) -> list[float]:
    """Distributes the k + m shards of one code, each of `size`, on top of what is `below` on each disk."""
    rule = domains.rule(k, m)
    amounts = [size] * len(below)
    tiers = (
        (domains.machines, rule.per_machine),
        (domains.zones, rule.per_zone),
        ([list(range(len(below)))], k + m),
    )
    for tier, shards in tiers:
        for disks in tier:
            vessels = [(domains.capacity[disk], below[disk], amounts[disk]) for disk in disks]
            level = _level(vessels, shards * size)
            for disk, (capacity, base, most) in zip(disks, vessels, strict=True):
                amounts[disk] = max(0.0, min(most, level * capacity - base))
    return amounts


def _level(vessels: list[tuple[int, float, float]], volume: float) -> float:
    """Returns the level at which vessels of (width, volume below, most to add) have taken `volume`, or are all full."""
    events = [(base / width, width) for width, base, _ in vessels]
    events += [((base + most) / width, -width) for width, base, most in vessels]
    level = 0.0
    surface = 0
    for height, change in sorted(events):
        step = (height - level) * surface
        if surface and step >= volume:
            return level + volume / surface
        level = height
        surface = surface + change
        volume = volume - step
    return level
