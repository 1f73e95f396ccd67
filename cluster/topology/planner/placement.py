"""Chooses the partitions that move, so that every disk meets its quota with few moves.

A greedy pass makes nearly all moves. What it leaves over goes along the cheapest augmenting paths, as in a minimum-cost
flow (Ahuja, Magnanti and Orlin, Network Flows, 9.7), in which a disk passes one partition on to make room for another.
"""

import heapq
import itertools
import math
from collections.abc import Collection, Iterator, Sequence

import attrs

from cluster.topology.planner.domains import Domains, Rule

DiskGroup = frozenset[int]  # the disks of a partition


@attrs.frozen(kw_only=True)
class DiskQuota:
    """The number of positions that a disk should hold. Within the bounds, it is not worth an extra move."""

    least: int
    target: int
    most: int


def place(
    domains: Domains,
    rule: Rule,
    n: int,
    groups: Sequence[DiskGroup],
    quotas: Sequence[DiskQuota],
) -> list[DiskGroup]:
    """Returns n disks for each partition, which obey the rule and differ little from its present `groups`.

    After the greedy pass, one search after another relieves the disks that are above the upper bound of their quota,
    and then fills those that are below the lower bound.
    """
    board = _Board(domains, rule, groups)
    _Greedy(board, n, quotas).run()
    held = board.held
    while sources := [disk for disk, quota in enumerate(quotas) if len(held[disk]) > quota.most]:
        sinks = {disk for disk, quota in enumerate(quotas) if len(held[disk]) < quota.most}
        if not _Search(board, sources, sinks).augment():
            break
    while sinks := {disk for disk, quota in enumerate(quotas) if len(held[disk]) < quota.least}:
        sources = [disk for disk, quota in enumerate(quotas) if len(held[disk]) > quota.target]
        # Filling a starved disk gains no space, so it is not worth detours unless the disk is empty.
        empty = {disk for disk in sinks if not held[disk]}
        if not _Search(board, sources, empty or sinks).augment(math.inf if empty else 1):
            break
    return board.groups


class _Board:
    """The disks of each partition (`groups`), and the partitions of each disk (`held`), as the moves change them.

    `origin` keeps the groups from before the first move. A group is *lawful* if it obeys the rule.
    """

    def __init__(self, domains: Domains, rule: Rule, groups: Sequence[DiskGroup]) -> None:
        self.domains = domains
        self.rule = rule
        self.origin = groups
        self.groups = list(groups)
        self.held: list[dict[int, None]] = [{} for _ in domains.disks]  # ordered sets
        for partition, group in enumerate(groups):
            for disk in group:
                self.held[disk][partition] = None

    def put(self, partition: int, group: DiskGroup) -> None:
        """Gives a partition another group of disks."""
        for disk in self.groups[partition] - group:
            del self.held[disk][partition]
        for disk in group - self.groups[partition]:
            self.held[disk][partition] = None
        self.groups[partition] = group

    def admits(self, group: DiskGroup, disk: int) -> bool:
        """Returns whether a disk may join a group, which it may if its machine and its zone can take another shard."""
        machines, zones = self.domains.full(group, self.rule)
        return not (
            disk in group
            or self.domains.machine_of[disk] in machines
            or self.domains.zone_of[disk] in zones
        )


class _Greedy:
    """Makes every group lawful and complete, and moves positions directly from disks above to disks below target.

    Partitions that share a group get the same new group for as long as the quotas allow. That keeps the number of
    distinct groups, and so of fatal combinations of failures, small (Cidon et al., Copysets, 2013).
    """

    def __init__(self, board: _Board, n: int, quotas: Sequence[DiskQuota]) -> None:
        self._board = board
        self._n = n
        self._quotas = quotas
        # A disk that exceeds its target only by filling a gap must not start another move.
        self._donors = {disk for disk in range(len(quotas)) if self._surplus(disk) > 0}
        self._neediest = [sorted(map(self._rank, disks)) for disks in board.domains.zones]

    def run(self) -> None:
        """Chooses a new group for the partitions of each present one, and puts them on the board."""
        board = self._board
        alike: dict[DiskGroup, list[int]] = {}
        for partition, group in enumerate(board.groups):
            alike.setdefault(group, []).append(partition)
        # The groups that must change go first, because what leaves them may settle a surplus.
        for group in sorted(alike, key=self._is_lawful):
            chosen = None
            for partition in alike[group]:
                if chosen is None or not self._can_repeat(group, chosen):
                    chosen = self._choose(group)
                if chosen == group:
                    break
                board.put(partition, chosen)
                for disk in group ^ chosen:
                    heapq.heappush(self._neediest[board.domains.zone_of[disk]], self._rank(disk))

    def _is_lawful(self, group: DiskGroup) -> bool:
        """Returns whether a group has n disks and obeys the rule."""
        return len(self._lawful_part(group)) == self._n

    def _surplus(self, disk: int) -> int:
        """Returns by how many positions a disk is above its target. It is negative below the target."""
        return len(self._board.held[disk]) - self._quotas[disk].target

    def _rank(self, disk: int) -> tuple[int, bool, int]:
        """Returns a key by which the disks that most need positions sort first. It ends with the disk."""
        return self._surplus(disk), len(self._board.held[disk]) >= self._quotas[disk].most, disk

    def _can_repeat(self, group: DiskGroup, chosen: DiskGroup) -> bool:
        """Returns whether another partition can move from `group` to `chosen` without taking a disk past its target."""
        donors_have_more = all(self._surplus(disk) > 0 for disk in group - chosen)
        return donors_have_more and all(self._surplus(disk) < 0 for disk in chosen - group)

    def _choose(self, origin: DiskGroup) -> DiskGroup:
        """Returns the new group for a partition that is on the disks `origin`.

        It drops the disks that break the rule, and fills the group up to n. Each disk above its target is then
        exchanged for one below, if one may join.
        """
        group = self._lawful_part(origin)
        donors = sorted(group & self._donors, key=self._rank, reverse=True)
        while len(group) < self._n:
            receiver = self._receiver(group, needy=False)
            assert receiver is not None  # the rule leaves room for n shards
            group |= {receiver}
        for donor in donors:
            if self._surplus(donor) > 0:
                receiver = self._receiver(group - {donor}, needy=True)
                if receiver is not None:
                    group = group - {donor} | {receiver}
        return group

    def _lawful_part(self, group: DiskGroup) -> DiskGroup:
        """Returns the group without the disks that break the rule. Those with the largest surplus go."""
        kept = DiskGroup()
        for disk in sorted(group, key=self._rank):
            if self._board.admits(kept, disk):
                kept |= {disk}
        return kept

    def _receiver(self, group: DiskGroup, *, needy: bool) -> int | None:
        """Returns the disk that may join the group and is furthest below its target. If `needy`, it must be below.

        Each zone has a heap of its disks by `_rank`. A disk gets a new entry whenever its rank changes, and the
        outdated ones are discarded here. Returns None if no disk qualifies.
        """
        domains = self._board.domains
        machines, zones = domains.full(group, self._board.rule)
        # This is the rank to beat. Its disk, -1, stands for none.
        best = (0 if needy else len(self._board.groups) + 1, False, -1)
        for zone, heap in enumerate(self._neediest):
            refused = set()
            while zone not in zones and heap and heap[0] < best:
                disk = heap[0][-1]
                if heap[0] != self._rank(disk):
                    heapq.heappop(heap)  # a newer entry has replaced it
                elif disk in group or domains.machine_of[disk] in machines:
                    refused.add(heapq.heappop(heap))
                else:
                    best = heap[0]
            for entry in refused:
                heapq.heappush(heap, entry)
        return best[-1] if best[-1] >= 0 else None


@attrs.frozen
class _Path:
    """A chain of moves that leaves one more position on `disk`, and one fewer on the disk where it began."""

    disk: int
    cost: int  # the change in the number of positions that are not where they were
    groups: dict[int, DiskGroup]  # the partitions that it changes
    passed: DiskGroup  # the disks that it has visited


class _Search:
    """One search for a cheap path from any of the sources to any of the sinks.

    Passing on a position that has moved already is free, and returning it to its origin saves a move.
    """

    def __init__(self, board: _Board, sources: Sequence[int], sinks: Collection[int]) -> None:
        self._board = board
        self._sinks = sinks
        self._cost: dict[int, int] = {}
        self._queue: list[tuple[int, int, bool, _Path]] = []
        self._order = itertools.count()
        for disk in sources:
            self._reach(_Path(disk, 0, {}, DiskGroup([disk])))
        domains = board.domains
        self._unseen: list[dict[int, list[int]]] = [{} for _ in domains.zones]  # by machine
        for machine, disks in enumerate(domains.machines):
            self._unseen[domains.zone_of[disks[0]]][machine] = disks

    def augment(self, max_cost: float = math.inf) -> bool:
        """Makes the moves of a path, and returns whether there was one that costs no more than allowed."""
        while self._queue:
            *_, moved, path = heapq.heappop(self._queue)
            if path.cost > self._cost[path.disk]:
                continue
            for longer in self._extend(path, moved=moved):
                if longer.disk in self._sinks and longer.cost <= max_cost:
                    for partition, group in longer.groups.items():
                        self._board.put(partition, group)
                    return True
                self._reach(longer)
        return False

    def _reach(self, path: _Path) -> None:
        """Queues a path to be extended in two ways, each at the cost that it will have then.

        Its last disk can pass on a position that has moved there, which is free, or one that it had before.
        """
        self._cost[path.disk] = path.cost
        heapq.heappush(self._queue, (path.cost, next(self._order), True, path))
        heapq.heappush(self._queue, (path.cost + 1, next(self._order), False, path))

    def _extend(self, path: _Path, *, moved: bool) -> Iterator[_Path]:
        """Yields the paths that are one step longer, because the last disk passes one of its positions on.

        With `moved`, that is a position which has moved to this disk, and otherwise one that it had from the start. The
        position goes back to a disk that has given it up, which saves a move, or to one that no path has reached yet.
        """
        board = self._board
        cost = path.cost + (not moved)
        tried = set()
        for partition in board.held[path.disk]:
            origin = board.origin[partition]
            group = board.groups[partition]
            if (path.disk not in origin) != moved or (origin, group) in tried:
                continue
            if partition not in path.groups:
                tried.add((origin, group))
            rest = path.groups.get(partition, group) - {path.disk}
            steps = [
                (disk, cost - 1)
                for disk in sorted(origin - group - path.passed)
                if cost - 1 < self._cost.get(disk, cost) and board.admits(rest, disk)
            ]
            steps += [(disk, cost) for disk in self._discover(rest) if disk not in origin]
            for disk, total in steps:
                groups = path.groups | {partition: rest | {disk}}
                yield _Path(disk, total, groups, path.passed | {disk})

    def _discover(self, group: DiskGroup) -> list[int]:
        """Returns the disks that may join the group and that no path has reached yet."""
        machines, zones = self._board.domains.full(group, self._board.rule)
        discovered = []
        for zone, unseen in enumerate(self._unseen):
            if zone not in zones:
                for machine in [machine for machine in unseen if machine not in machines]:
                    unseen[machine] = [disk for disk in unseen[machine] if disk not in self._cost]
                    discovered += [disk for disk in unseen[machine] if disk not in group]
                    if not unseen[machine]:
                        del unseen[machine]
        return discovered
