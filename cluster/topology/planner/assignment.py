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
from cluster.topology.planner.model import MAX_SET_PARTITIONS, Disk, KeySpace, ShortageError
from cluster.topology.planner.placement import DiskGroup, DiskQuota, place
from cluster.topology.planner.quotas import (
    MIN_GAIN,
    Demand,
    PositionQuotas,
    balanced_quotas,
    ideal_peak,
)
from cluster.topology.planner.spread import keep_spread
from cluster.topology.planner.water_filling import ideal_shares, shard_bytes

POSITIONS_PER_DISK = 32  # splitting stops here; rounding then costs at most about 3 % of the space
MIN_SPLIT_GAIN = 1.02  # a split cannot be undone, so it must gain more than a move
LOAD_UNIT = 2**60  # the load of all user data; it is so large that rounding to integers is harmless
PASSES = 8  # a bound on replanning; the second pass nearly always finds nothing to do


def assign(
    disks: Sequence[Disk], spaces: Sequence[KeySpace], leaving: Sequence[Disk] = ()
) -> tuple[KeySpace, ...]:
    """Returns the key spaces, in the same order, with their partitions on these disks.

    The aims are, in this order: the failure-domain rule (`Domains.rule`), the most usable space, the present spread
    (`keep_spread`), the fewest moves, and the fewest distinct groups of drives. Nothing moves for less than 1 % of
    usable space, except to satisfy the rule or to fill a disk that has less than three quarters of its share. A key
    space may be split, so that partition i becomes 2i and 2i + 1. A drive that stays in a partition keeps its position.
    If a partition obeyed the rule before, it does so after any subset of its moves.

    The result may have less space or tolerance than before: `forecast.shortage` tells. A large store takes seconds.

    Args:
        disks: All drives that may hold shards, in any order.
        spaces: The present assignment.
        leaving: The other drives of that assignment. Their shards count in their machines and zones until they move.

    Raises:
        ShortageError: A code has more shards than there are disks.
    """
    if lack := too_few_drives(disks, spaces):
        raise ShortageError(lack.describe())
    if needs_index_domains(disks, spaces):
        disks = with_index_domains(disks)
        leaving = with_index_domains(leaving)
    domains = Domains(disks)
    groups = [[_group(domains, row) for row in space.partitions] for space in spaces]
    # Planning until nothing changes makes the function idempotent, also where it approximates.
    for _ in range(PASSES):
        strict = keep_spread(domains, spaces, {group for rows in groups for group in rows})
        shares = [share * LOAD_UNIT for share in ideal_shares(strict, spaces)]
        quotas = _balance(strict, _demands(strict, spaces, groups), shares)
        before = groups
        groups = _place_all(quotas, groups)
        if groups == before:
            break
    sites = Domains([*disks, *leaving])
    return tuple(_seat_all(domains, sites, *pair) for pair in zip(spaces, groups, strict=True))


def _group(domains: Domains, row: Sequence[bytes]) -> DiskGroup:
    return DiskGroup(domains.index[drive] for drive in row if drive in domains.index)


def _demands(
    domains: Domains, spaces: Sequence[KeySpace], groups: Sequence[Sequence[DiskGroup]]
) -> list[Demand]:
    return [
        Demand(
            n=space.n,
            rule=domains.rule(space.k, space.m),
            partitions=len(rows),
            size=max(1, round(size * LOAD_UNIT) // len(rows)),
            held=Counter(disk for group in rows for disk in group),
        )
        for space, size, rows in zip(spaces, shard_bytes(spaces), groups, strict=True)
    ]


def _splits(domains: Domains, demands: Sequence[Demand]) -> Iterator[Sequence[Demand]]:
    """Yields ever finer splits. The key spaces with the largest partitions are split first."""
    total = sum(demand.n * demand.partitions * demand.size for demand in demands)
    fine = total // (POSITIONS_PER_DISK * len(domains.disks))
    while sizes := [d.size for d in demands if d.size > fine and d.partitions < MAX_SET_PARTITIONS]:
        coarse = max(fine, max(sizes) // 2)
        demands = [
            d.split() if d.size > coarse and d.partitions < MAX_SET_PARTITIONS else d
            for d in demands
        ]
        yield demands


def _balance(
    domains: Domains, demands: Sequence[Demand], shares: Sequence[float]
) -> PositionQuotas:
    """Returns the quotas of the coarsest split that is nearly as good as any, and leaves no more disks empty."""
    ideal = ideal_peak(domains, shares)
    options = [balanced_quotas(domains, demands, shares)]
    enough = ideal * MIN_SPLIT_GAIN
    for finer in _splits(domains, demands):
        if options[-1].peak() <= enough and all(options[-1].load):
            break
        options.append(balanced_quotas(domains, finer, shares))
        enough = ideal * MIN_GAIN
    lowest = min(option.peak() for option in options)
    good = [
        option
        for option in options
        if option.peak() <= lowest * (MIN_SPLIT_GAIN if option is options[0] else MIN_GAIN)
    ]
    return min(good, key=lambda option: option.load.count(0))


def _place_all(
    quotas: PositionQuotas, groups: Sequence[Sequence[DiskGroup]]
) -> list[list[DiskGroup]]:
    """Splits and places one key space after the other. Each may use the room that the others leave below the peak."""
    level = quotas.peak()
    placed = []
    for space, (demand, rows) in enumerate(zip(quotas.demands, groups, strict=True)):
        targets = [counts[space] for counts in quotas.counts]
        bounds = [
            DiskQuota(
                least=target if disk in quotas.fed else 0,
                target=target,
                most=target + max(0, quotas.room(space, disk, level)),
            )
            for disk, target in enumerate(targets)
        ]
        split = [group for group in rows for _ in range(demand.partitions // len(rows))]
        placed.append(place(quotas.domains, demand.rule, demand.n, split, bounds))
        counts = Counter(disk for group in placed[-1] for disk in group)
        for disk, target in enumerate(targets):
            if counts[disk] != target:
                quotas.add(space, disk, counts[disk] - target)
    return placed


def _seat_all(
    domains: Domains, sites: Domains, space: KeySpace, groups: Sequence[DiskGroup]
) -> KeySpace:
    """The groups are numbered by `domains`. `sites` also has the disks that are leaving."""
    factor = len(groups) // len(space.partitions)
    renumbered = (_group(sites, [domains.disks[disk].id for disk in group]) for group in groups)
    rows = (
        _seat(sites, space.partitions[i // factor], group) for i, group in enumerate(renumbered)
    )
    return attrs.evolve(space, partitions=tuple(rows))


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
                near = next((one for one in joining if domain_of[one] == domain_of[leaving]), None)
                if near is not None:
                    seats[position] = near
                    joining.remove(near)
    seats.update(zip((p for p in range(len(row)) if p not in seats), joining, strict=True))
    return tuple(domains.disks[seats[position]].id for position in range(len(row)))
