"""Decides how many positions of each key space each disk should hold, without looking at single partitions.

That is enough because the lawful groups of disks are the bases of a matroid: any counts within the limits of the rule,
multiplied by the number of partitions, can be dealt out to the partitions (Edmonds, Matroid partition, 1968).
"""

import heapq
import itertools
import math
from collections import Counter
from collections.abc import Sequence

import attrs

from cluster.topology.planner.domains import Domains, Rule

MIN_GAIN = 1.01  # data does not move for less usable space than this factor
STARVED = 0.75  # a disk with less than this part of its ideal share is filled even without a gain
ROUNDING = 1 + 1e-7  # keeps a share that is a whole number of positions from being rounded down
ROUNDS = 12  # how often key spaces may displace each other from a disk
PROGRESS = 0.9  # they stop sooner if a round leaves more than this part of the overflow
FAR_OFF = 1.04  # a peak this far above the ideal is more than rounding explains
DEALS = 3  # how often each key space is then dealt out anew
NEGLIGIBLE = 0.005  # a difference between peaks that counts less than the number of moves


@attrs.frozen(kw_only=True)
class Demand:
    """A key space with a certain number of partitions."""

    n: int
    rule: Rule
    partitions: int
    size: int  # the load that one position puts on its disk
    held: dict[int, int]  # the present number of positions on each disk that has any

    def split(self) -> "Demand":
        """Returns the demand with twice as many partitions on the same disks."""
        held = {disk: 2 * count for disk, count in self.held.items()}
        return attrs.evolve(self, partitions=2 * self.partitions, size=self.size // 2, held=held)


class PositionQuotas:
    """The number of positions of each key space on each disk, beginning with the present ones.

    The fill of a disk is its load divided by its capacity. The usable space is inversely proportional to the peak fill.
    """

    def __init__(self, domains: Domains, demands: Sequence[Demand]) -> None:
        self.domains = domains
        self.demands = demands
        self.counts: list[Counter[int]] = [Counter() for _ in domains.disks]  # by disk and space
        self.load = [0] * len(domains.disks)
        self.fed: set[int] = set()  # the disks that were starved
        self._unplaced = [demand.n * demand.partitions for demand in demands]
        self._on_machine: list[Counter[int]] = [Counter() for _ in demands]
        self._in_zone: list[Counter[int]] = [Counter() for _ in demands]
        self._last_received: dict[int, int] = {}
        for space, demand in enumerate(demands):
            for disk, count in demand.held.items():
                self.add(space, disk, count)

    def fill(self, disk: int, extra: int = 0) -> float:
        """Returns the fill of a disk with an extra load."""
        return (self.load[disk] + extra) / self.domains.capacity[disk]

    def peak(self) -> float:
        """Returns the fill of the fullest disk."""
        return max(map(self.fill, range(len(self.load))))

    def overflow(self, level: float) -> float:
        """Returns the total load above a fill level."""
        pairs = zip(self.load, self.domains.capacity, strict=True)
        return math.fsum(max(0.0, load - level * ROUNDING * capacity) for load, capacity in pairs)

    def moved(self) -> int:
        """Returns the least load that must move to meet these counts."""
        return sum(
            max(0, count - self.demands[space].held.get(disk, 0)) * self.demands[space].size
            for disk, counts in enumerate(self.counts)
            for space, count in counts.items()
        )

    def room(self, space: int, disk: int, level: float) -> int:
        """Returns how many more positions fit on a disk up to a fill level. It is negative above that level."""
        limit = int(level * ROUNDING * self.domains.capacity[disk])
        return (limit - self.load[disk]) // self.demands[space].size

    def add(self, space: int, disk: int, count: int) -> None:
        """Gives positions to a disk, or takes them away if the count is negative."""
        self.counts[disk][space] += count
        if not self.counts[disk][space]:
            del self.counts[disk][space]
        self.load[disk] += count * self.demands[space].size
        self._unplaced[space] -= count
        self._on_machine[space][self.domains.machine_of[disk]] += count
        self._in_zone[space][self.domains.zone_of[disk]] += count

    def enforce_rule(self) -> None:
        """Takes positions from the fullest disks of each machine and zone that holds too many."""
        for space, demand in enumerate(self.demands):
            for tier, totals, limit in (
                (self.domains.machines, self._on_machine[space], demand.rule.per_machine),
                (self.domains.zones, self._in_zone[space], demand.rule.per_zone),
            ):
                for domain, total in list(totals.items()):
                    self._take(space, tier[domain], total - limit * demand.partitions)

    def _take(self, space: int, disks: list[int], count: int) -> None:
        if count <= 0:
            return
        fullest = sorted((-self.fill(disk), disk) for disk in disks if self.counts[disk][space])
        for _ in range(count):
            _, disk = heapq.heappop(fullest)
            self.add(space, disk, -1)
            if self.counts[disk][space]:
                heapq.heappush(fullest, (-self.fill(disk), disk))

    def drain(self, level: float) -> None:
        """Takes from each disk the positions above a fill level.

        The key space that a disk received last goes last. So one that fits nowhere else displaces another, which may.
        """
        for disk, counts in enumerate(self.counts):
            while self.fill(disk) > level * ROUNDING:
                last = self._last_received.get(disk)
                *_, space = max((s != last, counts[s] * self.demands[s].size, s) for s in counts)
                excess = min(counts[space], -self.room(space, disk, level))
                self.add(space, disk, -max(1, excess if len(counts) == 1 else excess // 2))

    def refill(self, level: float = math.inf) -> None:
        """Gives each position that has no disk to the lawful disk that is least full with it.

        Above a fill level, the disks go first that have another key space, which the next `drain` can displace.
        """
        waiting = [space for space, count in enumerate(self._unplaced) if count]
        waiting.sort(key=lambda space: -self.demands[space].size)
        size = self.demands[waiting[0]].size if waiting else 0
        emptiest = sorted((self.fill(disk, size), disk) for disk in range(len(self.load)))
        for space, limit in itertools.product(waiting, (level * ROUNDING, math.inf)):
            refused = []
            while self._unplaced[space] and emptiest:
                fill, disk = heapq.heappop(emptiest)
                welcome = fill <= limit or any(other != space for other in self.counts[disk])
                if welcome and self._admits(space, disk):
                    self.add(space, disk, 1)
                    self._last_received[disk] = space
                    heapq.heappush(emptiest, (self.fill(disk, size), disk))
                else:
                    refused.append((fill, disk))
            for entry in refused:
                heapq.heappush(emptiest, entry)

    def feed(self, shares: Sequence[float]) -> None:
        """Fills the starved disks up to their ideal load, from the fullest disks that have more than theirs."""
        peak = self.peak()
        for disk, share in enumerate(shares):
            if self.load[disk] < share * STARVED:
                first = max(share, peak * self.domains.capacity[disk])
                while self._feed_one(disk, share if self.load[disk] else first, shares):
                    self.fed.add(disk)

    def _feed_one(self, disk: int, most: float, shares: Sequence[float]) -> bool:
        room = most * ROUNDING - self.load[disk]
        fitting = {space for space, demand in enumerate(self.demands) if demand.size <= room}
        if not fitting:
            return False
        donors = [one for one, share in enumerate(shares) if self.load[one] > share * ROUNDING]
        for donor in sorted(donors, key=lambda one: -self.fill(one)):
            for space in sorted(fitting.intersection(self.counts[donor])):
                if self.load[donor] > self.demands[space].size and self._admits(space, disk, donor):
                    self.add(space, donor, -1)
                    self.add(space, disk, 1)
                    return True
        return False

    def _admits(self, space: int, disk: int, donor: int | None = None) -> bool:
        """Returns whether the rule lets a disk have another position, which may come from a donor."""
        rule = self.demands[space].rule
        partitions = self.demands[space].partitions
        machine = self.domains.machine_of[disk]
        zone = self.domains.zone_of[disk]
        on_machine = self._on_machine[space][machine]
        in_zone = self._in_zone[space][zone]
        if donor is not None:
            on_machine -= self.domains.machine_of[donor] == machine
            in_zone -= self.domains.zone_of[donor] == zone
        return (
            self.counts[disk][space] < partitions
            and on_machine < rule.per_machine * partitions
            and in_zone < rule.per_zone * partitions
        )


def balanced_quotas(
    domains: Domains, demands: Sequence[Demand], shares: Sequence[float]
) -> PositionQuotas:
    """Returns the lawful counts with the lowest peak that are nearest to the present ones.

    `shares` are the ideal loads. The peak is the lowest possible for one key space, and an approximation for several.
    """
    ideal = ideal_peak(domains, shares)
    best = _level_out(domains, demands, math.inf)
    if best.peak() > ideal * MIN_GAIN:
        tight = _lowest(domains, demands, ideal)
        if best.peak() > tight.peak() * MIN_GAIN:
            best = tight
    best.feed(shares)
    return best


def ideal_peak(domains: Domains, shares: Sequence[float]) -> float:
    """Returns the peak fill if every disk has its ideal load."""
    return max(share / capacity for share, capacity in zip(shares, domains.capacity, strict=True))


def _lowest(domains: Domains, demands: Sequence[Demand], ideal: float) -> PositionQuotas:
    """Tries several levels, and returns the counts with the fewest moves among those with about the lowest peak."""
    tries = [_level_out(domains, demands, ideal)]
    margin = NEGLIGIBLE
    while len(demands) > 1 and ideal * (1 + margin) < min(map(PositionQuotas.peak, tries)):
        tries.append(_level_out(domains, demands, ideal * (1 + margin)))
        margin *= 2
    several_codes = len({(demand.n, demand.rule) for demand in demands}) > 1
    if several_codes and min(map(PositionQuotas.peak, tries)) > ideal * FAR_OFF:
        tries.append(_deal_again(domains, demands))
    # Aiming at a level that is out of reach moves positions in vain.
    lowest = min(map(PositionQuotas.peak, tries))
    tries.append(_level_out(domains, demands, lowest))
    return min(
        (one for one in tries if one.peak() <= lowest * (1 + NEGLIGIBLE)), key=PositionQuotas.moved
    )


def _deal_again(domains: Domains, demands: Sequence[Demand]) -> PositionQuotas:
    """Deals out each key space anew around the others. That moves more, but gets by where displacing is stuck."""
    quotas = PositionQuotas(domains, demands)
    quotas.enforce_rule()
    quotas.refill()
    for _, space in itertools.product(range(DEALS), range(len(demands))):
        for disk, counts in enumerate(quotas.counts):
            if counts[space]:
                quotas.add(space, disk, -counts[space])
        quotas.refill()
    return quotas


def _level_out(domains: Domains, demands: Sequence[Demand], level: float) -> PositionQuotas:
    """Returns lawful counts in which the positions above a fill level have gone to the emptiest disks."""
    quotas = PositionQuotas(domains, demands)
    quotas.enforce_rule()
    overflow = math.inf
    for _ in range(ROUNDS if len(demands) > 1 else 1):
        quotas.drain(level)
        quotas.refill(level)
        before = overflow
        overflow = quotas.overflow(level)
        if not 0 < overflow < before * PROGRESS:
            break
    return quotas
