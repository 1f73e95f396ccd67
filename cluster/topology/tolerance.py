"""Computes how many drives, disks, machines and zones a layout can lose.

This is the only such computation. The status, the metrics, the stop gate, the plans and the rebalancer all use it, on
the present layout or on one that they expect (I34).

Requests succeed while all of their thresholds are met. A threshold requires at least t of the drives M, so it takes
|M| - t + 1 drive failures to break it. The failures of larger domains reach that number soonest if the domains with the
most drives of M fail first. The weakest threshold determines the result, which is therefore exact.
"""

from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from itertools import product

import attrs
import msgspec
from msgspec.structs import astuple

from cluster.base.ids import DriveId, PartitionId
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM, Code, DriveRef, Partition, Position
from cluster.layout.quorum import adaptive_data_shards, all_vote
from cluster.layout.votes import Voters, voters_of


class Tolerance(msgspec.Struct, frozen=True):
    """The number of failures after which new requests still succeed, in the worst case.

    -1 means that they already fail, for example because too many drives are rebuilding.
    """

    read_drives: int
    write_drives: int
    read_disks: int  # the drives that share a disk count as one
    write_disks: int
    read_nodes: int  # the nodes of one machine count as one
    write_nodes: int
    read_zones: int  # a store without zones is a single zone
    write_zones: int

    @property
    def drives(self) -> int:
        """The number of drive failures that both reads and writes tolerate."""
        return min(self.read_drives, self.write_drives)

    @property
    def disks(self) -> int:
        """The same for disks."""
        return min(self.read_disks, self.write_disks)

    @property
    def nodes(self) -> int:
        """The same for machines."""
        return min(self.read_nodes, self.write_nodes)

    @property
    def zones(self) -> int:
        """The same for zones."""
        return min(self.read_zones, self.write_zones)

    def falls_below(self, *others: Tolerance) -> bool:
        """Returns whether any of its numbers is lower than that number is in all of the others."""
        return weakest(self, *others) != weakest(*others)


def weakest(*tolerances: Tolerance) -> Tolerance:
    """Returns the lowest value of each number."""
    return Tolerance(*map(min, zip(*map(astuple, tolerances), strict=True)))


def tolerates(
    layout: Layout,
    down: Collection[DriveId] = (),
    *,
    lacking: Collection[DriveId] = (),
    disks: Mapping[DriveId, int] | None = None,
    objects_only: bool = False,
) -> Tolerance:
    """Returns the tolerance of the weakest partition, or that of the system set if it is weaker.

    Args:
        layout: Where the shards and the rows are.
        down: The drives that have failed already.
        lacking: The drives that vote, but may lack the shard of any object.
        disks: The disks of the drives that share one, by default the disks with indexes that the layout names.
        objects_only: Whether to ignore a move of the system registers that begins on a partition's drives.
    """
    needs = _Needs(layout, down, lacking)
    if not objects_only or layout.system_set == SYSTEM:
        needs.add_votes(voters_of(layout, SYSTEM))
    for partition in layout.representatives:
        needs.add_partition(partition)
    return needs.count(disks)


def partition_tolerates(
    layout: Layout, partition: PartitionId, down: Collection[DriveId] = ()
) -> Tolerance:
    """Returns the tolerance of one partition, or of the system set for SYSTEM. Raises KeyError if it is unknown."""
    needs = _Needs(layout, down)
    if partition == SYSTEM:
        needs.add_votes(voters_of(layout, SYSTEM))
    else:
        needs.add_partition(layout.partition(partition))
    return needs.count()


def placement_tolerates(
    layout: Layout, refs: Sequence[DriveRef], code: Code | None = None
) -> Tolerance:
    """Returns the tolerance of rows that are on these drives, and of bodies with `code` on the first of them."""
    needs = _Needs(layout)
    needs.add_votes(Voters(tuple(refs), all_vote(len(refs))))
    if code is not None:
        needs.add_read(refs[: code.n], code.k)
        needs.add_write(refs[: code.n], fewest_live_for_a_put(code.k, code.m))
    return needs.count()


def fewest_live_for_a_put(k: int, m: int, lost: int = 0) -> int:
    """Returns the minimum number of live drives with which the adaptive rule still accepts a PUT."""
    counts = range(1, k + m + 1)
    return next(live for live in counts if adaptive_data_shards(k, m, live, lost) is not None)


def can_store_body(partition: Partition, code: Code, down: Collection[DriveId]) -> bool:
    """Returns whether a partition has enough drives besides those in `down` for a new body with this code."""
    live = sum(position.drive not in down for position in partition.positions[: code.n])
    return adaptive_data_shards(code.k, code.m, live, partition.count_lost(code)) is not None


@attrs.define
class _Needs:
    """The thresholds of reads and of writes: for groups of drives in service, how many of them must be left."""

    _layout: Layout
    _down: Collection[DriveId] = ()
    _lacking: Collection[DriveId] = ()
    _reads: dict[frozenset[DriveRef], int] = attrs.field(init=False, factory=dict)
    _writes: dict[frozenset[DriveRef], int] = attrs.field(init=False, factory=dict)

    def add_read(self, refs: Iterable[DriveRef], needed: int) -> None:
        """Adds the threshold that reads need `needed` of these drives. Those that are down are left out."""
        left = frozenset(ref for ref in refs if ref.drive not in self._down)
        self._reads[left] = max(needed, self._reads.get(left, 0))

    def add_write(self, refs: Iterable[DriveRef], needed: int) -> None:
        """Adds the threshold that writes need `needed` of these drives. Those that are down are left out."""
        left = frozenset(ref for ref in refs if ref.drive not in self._down)
        self._writes[left] = max(needed, self._writes.get(left, 0))

    def add_votes(self, voters: Voters) -> None:
        """Adds the read quorum and the accept quorums of some registers."""
        self.add_read(voters.members_of(voters.electorate.read), voters.electorate.read.needed)
        for group in voters.electorate.accept:
            self.add_write(voters.members_of(group), group.needed)

    def add_partition(self, partition: Partition) -> None:
        """Adds a partition's quorums, the k shards that a GET needs of each stored code, and the drives of a PUT."""
        self.add_votes(voters_of(self._layout, partition.id))
        for code in self._layout.stored_codes(partition):
            # At most one position of a partition has two holders.
            holders = filter(None, map(find_holders, partition.positions[: code.n]))
            for refs in product(*holders):
                self.add_read((ref for ref in refs if ref.drive not in self._lacking), code.k)
        code = self._layout.code
        fewest = fewest_live_for_a_put(code.k, code.m, partition.count_lost(code))
        self.add_write((position.ref for position in partition.positions[: code.n]), fewest)

    def count(self, disks: Mapping[DriveId, int] | None = None) -> Tolerance:
        """Returns how many failures leave all thresholds met. `disks` is as in `tolerates`."""
        machines = self._layout.machines
        zones = self._layout.zones
        if disks is None:
            disks = self._layout.index_disks
        # Each of these lists has the number for reads, and then that for writes.
        of_drives = [
            max(-1, min(len(refs) - needed for refs, needed in thresholds.items()))
            for thresholds in (self._reads, self._writes)
        ]
        of_disks = self._count_by(lambda ref: disks.get(ref.drive, ref)) if disks else of_drives
        of_machines = self._count_by(lambda ref: machines[ref.node])
        if zones:
            of_zones = self._count_by(lambda ref: zones[ref.node])
        else:  # the store is a single zone, whose loss it never survives
            of_zones = [min(0, count) for count in of_drives]
        return Tolerance(*of_drives, *of_disks, *of_machines, *of_zones)

    def _count_by(self, domain_of: Callable[[DriveRef], Hashable]) -> list[int]:
        """Returns how many failure domains reads can lose, and how many writes can."""
        return [
            min(_count_losses(map(domain_of, refs), needed) for refs, needed in thresholds.items())
            for thresholds in (self._reads, self._writes)
        ]


def find_holders(position: Position) -> tuple[DriveRef, ...]:
    """Returns the drives that together have all shards of a position, or none during its rebuild.

    Until a move has ended, an object may have its shard only on the old drive, or only on the new one.
    """
    if position.data_complete:
        return (position.ref,)
    if position.was_handed_over and position.previous is not None:
        return position.ref, position.previous
    return ()


def _count_losses(domains: Iterable[Hashable], needed: int) -> int:
    """Returns how many domains may fail in the worst case, or -1. `domains` names the domain of each drive."""
    sizes = sorted(Counter(domains).values())
    losses = -1
    left = sum(sizes)
    while left >= needed:
        losses += 1
        left -= sizes.pop()
    return losses
