"""Decides how many positions each disk should hold, without looking at single partitions.

That is enough because the lawful groups of disks are the bases of a matroid: any counts within the limits of the rule,
multiplied by the number of partitions, can be dealt out to the partitions (Edmonds, Matroid partition, 1968).
"""

import heapq
import math
from collections.abc import Mapping, Sequence

import attrs

from cluster.topology.planner.domains import Domains, Rule

MIN_GAIN = 1.01  # data does not move for less usable space than this factor
STARVED = 0.75  # a disk with less than this part of its ideal share is filled even without a gain
ROUNDING = 1 + 1e-7  # keeps a share that is a whole number of positions from being rounded down
NEGLIGIBLE = 0.005  # a difference between peaks that counts less than the number of moves


@attrs.frozen(kw_only=True)
class Demand:
    """The positions that the disks must hold, with a certain number of partitions."""

    n: int
    rule: Rule
    partitions: int
    size: int  # the load that one position puts on its disk
    held: Mapping[int, int]  # the present number of positions on each disk that has any

    def split(self) -> Demand:
        """Returns the demand with twice as many partitions on the same disks."""
        held = {disk: 2 * count for disk, count in self.held.items()}
        return attrs.evolve(self, partitions=2 * self.partitions, size=self.size // 2, held=held)


class PositionQuotas:
    """The number of positions on each disk, beginning with the present ones.

    The fill of a disk is its load divided by its capacity. The usable space is inversely proportional to the peak fill.
    """

    def __init__(self, domains: Domains, demand: Demand) -> None:
        self.domains = domains
        self.demand = demand
        self.counts = [0] * len(domains.disks)
        self.fed: set[int] = set()  # the disks that were starved
        self._unplaced = demand.n * demand.partitions
        self._on_machine = [0] * len(domains.machines)
        self._in_zone = [0] * len(domains.zones)
        for disk, count in demand.held.items():
            self._add(disk, count)

    def peak(self) -> float:
        """Returns the fill of the fullest disk."""
        return max(map(self._fill, range(len(self.counts))))

    def moved(self) -> int:
        """Returns the least number of positions that must move to meet these counts."""
        held = self.demand.held
        return sum(max(0, count - held.get(disk, 0)) for disk, count in enumerate(self.counts))

    def room(self, disk: int, level: float) -> int:
        """Returns how many more positions fit on a disk up to a fill level. It is negative above that level."""
        limit = int(level * ROUNDING * self.domains.capacity[disk])
        return (limit - self._load(disk)) // self.demand.size

    def enforce_rule(self) -> None:
        """Takes positions from the fullest disks of each machine and zone that holds too many."""
        rule = self.demand.rule
        partitions = self.demand.partitions
        for machine, disks in enumerate(self.domains.machines):
            self._take(disks, self._on_machine[machine] - rule.per_machine * partitions)
        for zone, disks in enumerate(self.domains.zones):
            self._take(disks, self._in_zone[zone] - rule.per_zone * partitions)

    def drain(self, level: float) -> None:
        """Takes from each disk the positions above a fill level."""
        for disk in range(len(self.counts)):
            while self._fill(disk) > level * ROUNDING:
                excess = min(self.counts[disk], -self.room(disk, level))
                self._add(disk, -max(1, excess))

    def refill(self) -> None:
        """Gives each position that has no disk to the lawful disk that is least full with it."""
        size = self.demand.size
        emptiest = sorted((self._fill(disk, size), disk) for disk in range(len(self.counts)))
        while self._unplaced and emptiest:
            _, disk = heapq.heappop(emptiest)
            if self._admits(disk):
                self._add(disk, 1)
                heapq.heappush(emptiest, (self._fill(disk, size), disk))

    def feed(self, shares: Sequence[float]) -> None:
        """Fills the starved disks up to their ideal load, from the fullest disks that have more than theirs."""
        peak = self.peak()
        for disk, share in enumerate(shares):
            if self._load(disk) >= share * STARVED:
                continue
            # The first position may exceed the disk's share, as long as it does not raise the peak.
            if_empty = max(share, peak * self.domains.capacity[disk])
            while self._feed_one(disk, share if self._load(disk) else if_empty, shares):
                self.fed.add(disk)

    def _load(self, disk: int) -> int:
        """Returns the load of the positions on a disk, in the unit of `Demand.size`."""
        return self.counts[disk] * self.demand.size

    def _fill(self, disk: int, extra_load: int = 0) -> float:
        """Returns a disk's load, with `extra_load` added, for each byte of its capacity."""
        return (self._load(disk) + extra_load) / self.domains.capacity[disk]

    def _add(self, disk: int, count: int) -> None:
        """Gives positions to a disk, or takes them away if the count is negative."""
        self.counts[disk] += count
        self._unplaced -= count
        self._on_machine[self.domains.machine_of[disk]] += count
        self._in_zone[self.domains.zone_of[disk]] += count

    def _take(self, disks: list[int], count: int) -> None:
        """Takes `count` positions, each from the disk that is the fullest of these at that moment."""
        if count <= 0:
            return
        fullest = sorted((-self._fill(disk), disk) for disk in disks if self.counts[disk])
        for _ in range(count):
            _, disk = heapq.heappop(fullest)
            self._add(disk, -1)
            if self.counts[disk]:
                heapq.heappush(fullest, (-self._fill(disk), disk))

    def _feed_one(self, disk: int, max_load: float, shares: Sequence[float]) -> bool:
        """Moves one position to a disk, and returns whether that was possible. No donor gives up its last one."""
        if self.demand.size > max_load * ROUNDING - self._load(disk):
            return False
        donors = [
            donor for donor, share in enumerate(shares) if self._load(donor) > share * ROUNDING
        ]
        for donor in sorted(donors, key=self._fill, reverse=True):
            if self.counts[donor] > 1 and self._admits(disk, donor):
                self._add(donor, -1)
                self._add(disk, 1)
                return True
        return False

    def _admits(self, disk: int, donor: int | None = None) -> bool:
        """Returns whether the rule lets a disk have another position, which may come from a donor."""
        rule = self.demand.rule
        partitions = self.demand.partitions
        machine = self.domains.machine_of[disk]
        zone = self.domains.zone_of[disk]
        on_machine = self._on_machine[machine]
        in_zone = self._in_zone[zone]
        if donor is not None and self.domains.machine_of[donor] == machine:
            on_machine -= 1
        if donor is not None and self.domains.zone_of[donor] == zone:
            in_zone -= 1
        return (
            self.counts[disk] < partitions
            and on_machine < rule.per_machine * partitions
            and in_zone < rule.per_zone * partitions
        )


def balanced_quotas(domains: Domains, demand: Demand, shares: Sequence[float]) -> PositionQuotas:
    """Returns the lawful counts with the lowest peak that are nearest to the present ones.

    `shares` are the ideal loads of the disks.
    """
    ideal = ideal_peak(domains, shares)
    best = _level_out(domains, demand, math.inf)
    if best.peak() > ideal * MIN_GAIN:
        tight = _lowest(domains, demand, ideal)
        if best.peak() > tight.peak() * MIN_GAIN:
            best = tight
    best.feed(shares)
    return best


def ideal_peak(domains: Domains, shares: Sequence[float]) -> float:
    """Returns the peak fill if every disk has its ideal load."""
    return max(share / capacity for share, capacity in zip(shares, domains.capacity, strict=True))


def _lowest(domains: Domains, demand: Demand, ideal: float) -> PositionQuotas:
    """Returns counts with about the lowest peak, and with few moves."""
    for_ideal = _level_out(domains, demand, ideal)
    # Aiming at a level that is out of reach moves positions in vain, so aim again at the level that was reached.
    reached = for_ideal.peak()
    for_reached = _level_out(domains, demand, reached)
    is_as_low = for_reached.peak() <= reached * (1 + NEGLIGIBLE)
    if is_as_low and for_reached.moved() < for_ideal.moved():
        return for_reached
    return for_ideal


def _level_out(domains: Domains, demand: Demand, level: float) -> PositionQuotas:
    """Returns lawful counts in which the positions above a fill level have gone to the emptiest disks."""
    quotas = PositionQuotas(domains, demand)
    quotas.enforce_rule()
    quotas.drain(level)
    quotas.refill()
    return quotas
