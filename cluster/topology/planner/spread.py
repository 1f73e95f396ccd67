"""Keeps partitions spread more widely than the failure-domain rule demands, where that costs no space.

The rule only lets a store survive one machine. Twelve machines with the code 8+4 survive four, because each holds one
shard, and a thirteenth machine must not end that.
"""

from collections import Counter
from collections.abc import Collection

import attrs

from cluster.topology.planner.domains import Domains, Rule
from cluster.topology.planner.model import Assignment
from cluster.topology.planner.placement import DiskGroup
from cluster.topology.planner.quotas import MIN_GAIN
from cluster.topology.planner.water_filling import usable_bound


def keep_spread(domains: Domains, assignment: Assignment, groups: Collection[DiskGroup]) -> Domains:
    """Returns the domains with the strictest limits that cost less than 1 % of the usable space.

    The present `groups` of disks obey these limits, so no data moves for their sake.
    """
    needed = usable_bound(domains, assignment) / MIN_GAIN
    n = assignment.n

    def is_free(limits: Rule) -> bool:
        strict = Domains(domains.disks, limits)
        rule = strict.rule(assignment.k, assignment.m)
        if strict.widest(rule.per_machine, rule.per_zone) < n:
            return False
        return usable_bound(strict, assignment) >= needed

    # For machines and then for zones, take the lowest free limit that the present groups obey.
    kept = Rule(per_machine=n, per_zone=n)
    for field, domain_of in ("per_machine", domains.machine_of), ("per_zone", domains.zone_of):
        by_group = (Counter(domain_of[disk] for disk in group) for group in groups)
        most = max(max(shards.values(), default=1) for shards in by_group)
        choices = (attrs.evolve(kept, **{field: limit}) for limit in range(most, n))
        kept = next(filter(is_free, choices), kept)
    return Domains(domains.disks, kept)
