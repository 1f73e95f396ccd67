"""Computes the next assignment of partitions to drives from the present one."""

from collections import Counter
from collections.abc import Iterator, Sequence

import attrs

from cluster.topology.planner.domains import (
    Domains,
    needs_index_domains,
    too_few_drives,
    with_index_domains,
)
from cluster.topology.planner.model import MAX_PLANNED_PARTITIONS, Assignment, Disk, ShortageError
from cluster.topology.planner.placement import DiskGroup, DiskQuota, place
from cluster.topology.planner.quotas import (
    MIN_GAIN,
    Demand,
    PositionQuotas,
    balanced_quotas,
    ideal_peak,
)
from cluster.topology.planner.spread import keep_spread
from cluster.topology.planner.water_filling import ideal_shares

POSITIONS_PER_DISK = 32  # splitting stops here; rounding then costs at most about 3 % of the space
MIN_SPLIT_GAIN = 1.02  # a split cannot be undone, so it must gain more than a move
LOAD_UNIT = 2**60  # the load of all user data; it is so large that rounding to integers is harmless
PASSES = 8  # a bound on replanning; the second pass nearly always finds nothing to do


def assign(disks: Sequence[Disk], present: Assignment, leaving: Sequence[Disk] = ()) -> Assignment:
    """Returns an assignment with the same code, whose partitions are on these disks.

    The aims are, in this order: the failure-domain rule (`Domains.rule`), the most usable space, the present spread
    (`keep_spread`), the fewest moves, and the fewest distinct groups of drives. Nothing moves for less than 1 % of
    usable space, except to satisfy the rule or to fill a disk that has less than three quarters of its share. All
    partitions may be split, so that i becomes 2i and 2i + 1. A drive that stays in a partition keeps its position.
    If a partition obeyed the rule before, it does so after any subset of its moves.

    The result may have less space or tolerance than before: `forecast.shortage` tells. A large store takes seconds.

    Args:
        disks: All drives that may hold shards, in any order.
        present: Where the partitions are now.
        leaving: The other drives of that assignment. Their shards count in their machines and zones until they move.

    Raises:
        ShortageError: The code has more shards than there are disks.
    """
    if lack := too_few_drives(disks, present):
        raise ShortageError(lack.describe())
    if needs_index_domains(disks, present):
        disks = with_index_domains(disks)
        leaving = with_index_domains(leaving)
    domains = Domains(disks)
    groups = [_group(domains, row) for row in present.partitions]
    # Planning until nothing changes makes the function idempotent, also where it approximates.
    for _ in range(PASSES):
        strict = keep_spread(domains, present, set(groups))
        shares = [share * LOAD_UNIT for share in ideal_shares(strict, present)]
        quotas = _balance(strict, _demand(strict, present, groups), shares)
        before = groups
        groups = _split_and_place(quotas, groups)
        if groups == before:
            break
    return _seat_all(domains, Domains([*disks, *leaving]), present, groups)


def _group(domains: Domains, row: Sequence[bytes]) -> DiskGroup:
    """Returns the numbers of the disks in a row of an assignment, without the drives that `domains` does not have."""
    return DiskGroup(domains.index[drive] for drive in row if drive in domains.index)


def _demand(domains: Domains, present: Assignment, groups: Sequence[DiskGroup]) -> Demand:
    """Returns the positions that the disks must hold without a further split, and how many each of them holds now."""
    return Demand(
        n=present.n,
        rule=domains.rule(present.k, present.m),
        partitions=len(groups),
        size=max(1, round(present.shard_bytes * LOAD_UNIT) // len(groups)),
        held=Counter(disk for group in groups for disk in group),
    )


def _splits(domains: Domains, demand: Demand) -> Iterator[Demand]:
    """Yields ever finer splits, until an average disk would hold POSITIONS_PER_DISK positions."""
    total_load = demand.n * demand.partitions * demand.size
    fine_size = total_load // (POSITIONS_PER_DISK * len(domains.disks))
    while demand.size > fine_size and demand.partitions < MAX_PLANNED_PARTITIONS:
        demand = demand.split()
        yield demand


def _balance(domains: Domains, demand: Demand, shares: Sequence[float]) -> PositionQuotas:
    """Returns the quotas of the coarsest split that is nearly as good as any, and leaves no more disks empty.

    `shares` are the ideal loads of the disks. A split is better if its fullest disk, the *peak*, is less full. Finer
    splits are tried until one comes close to the ideal peak and uses all disks.
    """
    ideal = ideal_peak(domains, shares)
    options = [balanced_quotas(domains, demand, shares)]
    acceptable_peak = ideal * MIN_SPLIT_GAIN
    for finer in _splits(domains, demand):
        if options[-1].peak() <= acceptable_peak and all(options[-1].counts):
            break
        options.append(balanced_quotas(domains, finer, shares))
        acceptable_peak = ideal * MIN_GAIN
    lowest = min(option.peak() for option in options)
    good = [
        option
        for option in options
        if option.peak() <= lowest * (MIN_SPLIT_GAIN if option is options[0] else MIN_GAIN)
    ]
    return min(good, key=lambda option: option.counts.count(0))


def _split_and_place(quotas: PositionQuotas, groups: Sequence[DiskGroup]) -> list[DiskGroup]:
    """Returns the disks of each partition. A disk may exceed its quota as long as it does not raise the peak."""
    demand = quotas.demand
    peak = quotas.peak()
    bounds = [
        DiskQuota(
            least=target if disk in quotas.fed else 0,
            target=target,
            most=target + max(0, quotas.room(disk, peak)),
        )
        for disk, target in enumerate(quotas.counts)
    ]
    split = [group for group in groups for _ in range(demand.partitions // len(groups))]
    return place(quotas.domains, demand.rule, demand.n, split, bounds)


def _seat_all(
    domains: Domains, sites: Domains, present: Assignment, groups: Sequence[DiskGroup]
) -> Assignment:
    """Returns the assignment in which each partition has the disks of its group, each at a certain position.

    The groups number the disks as `domains` does. `sites` also has the disks that are leaving.
    """
    rows = []
    for row, group in zip(present.split_to(len(groups)), groups, strict=True):
        drives = [domains.disks[disk].id for disk in group]
        rows.append(_seat(sites, row, _group(sites, drives)))
    return attrs.evolve(present, partitions=tuple(rows))


def _seat(domains: Domains, row: Sequence[bytes], group: DiskGroup) -> tuple[bytes, ...]:
    """Gives the disks that join a partition the positions of those that leave it.

    A disk succeeds one of its own machine if possible, or else one of its zone. Then no domain ever holds more shards
    than before or after, in whatever order the moves are made.
    """
    old = [domains.index.get(drive) for drive in row]
    seats = {position: disk for position, disk in enumerate(old) if disk in group}
    joining = sorted(group.difference(old))
    for domain_of in (domains.machine_of, domains.zone_of):
        for position, leaving in enumerate(old):
            if position not in seats and leaving is not None:
                nearby = [disk for disk in joining if domain_of[disk] == domain_of[leaving]]
                if nearby:
                    seats[position] = nearby[0]
                    joining.remove(nearby[0])
    vacant = [position for position in range(len(row)) if position not in seats]
    seats.update(zip(vacant, joining, strict=True))
    return tuple(domains.disks[seats[position]].id for position in range(len(row)))
