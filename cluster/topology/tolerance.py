"""Computes how many drive and machine failures a layout tolerates.

Requests succeed while all of their thresholds are met. A threshold requires at least t of the drives M, so it takes |M|
- t + 1 drive failures to break it. Machine failures reach that number soonest if the machines with the most drives of M
fail first. The weakest threshold determines the result, which is therefore exact.

Drives count one by one, unless the caller says which of them share a disk. Those then fail together, and count as one.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

import attrs
import msgspec

from cluster.base.ids import DriveId, PartitionId
from cluster.layout.document import SYSTEM, Code, DriveRef, Layout, Machines, Partition, Position
from cluster.layout.quorum import Quorum, adaptive_data_shards
from cluster.layout.votes import voters_of


class Tolerance(msgspec.Struct, frozen=True, kw_only=True):
    """The number of failures after which new requests still succeed, in the worst case.

    -1 means that they already fail, for example because too many drives are rebuilding.
    """

    read_drives: int
    write_drives: int
    read_nodes: int  # the nodes of one machine fail together, and count as one
    write_nodes: int

    @property
    def drives(self) -> int:
        """The number of drive failures that both reads and writes tolerate."""
        return min(self.read_drives, self.write_drives)


class Threshold(msgspec.Struct, frozen=True):
    """A condition for requests: at least `needed` of these drives must be left."""

    refs: Sequence[DriveRef]
    needed: int


def tolerates(
    layout: Layout, down: Collection[DriveId] = (), disks: Mapping[DriveId, int] | None = None
) -> Tolerance:
    """Returns the tolerance of the weakest partition, including the system set, beyond the drives that are `down`."""
    needs = _needs_of_the_system_set(layout, down)
    for partition in layout.representatives:
        needs.add(_needs_of_a_partition(layout, partition, down))
    return needs.tolerance(layout.machines, disks)


def partition_tolerates(
    layout: Layout, partition: PartitionId, down: Collection[DriveId] = ()
) -> Tolerance:
    """Returns the tolerance of one partition. Raises KeyError if it is unknown."""
    return _needs_of_a_partition(layout, layout.partition(partition), down).tolerance(
        layout.machines
    )


def set_tolerates(
    layout: Layout,
    set_id: int,
    down: Collection[DriveId] = (),
    disks: Mapping[DriveId, int] | None = None,
) -> Tolerance:
    """Returns the tolerance of a set's weakest partition."""
    needs = _Needs()
    for partition in layout.representatives:
        if partition.set_id == set_id:
            needs.add(_needs_of_a_partition(layout, partition, down))
    return needs.tolerance(layout.machines, disks)


def group_by_zone(layout: Layout) -> dict[DriveId, int]:
    """Returns the `disks` with which the drives of each zone count as one. It is empty in a store without zones."""
    if (zones := layout.zones) is None:
        return {}
    numbers: dict[str, int] = {}
    return {
        ref.drive: numbers.setdefault(zones[ref.node], len(numbers)) for ref in layout.all_drives()
    }


@attrs.define
class _Needs:
    """The thresholds of reads and of writes."""

    reads: list[Threshold] = attrs.field(factory=list)
    writes: list[Threshold] = attrs.field(factory=list)

    def add(self, other: "_Needs") -> None:
        self.reads += other.reads
        self.writes += other.writes

    def tolerance(
        self, machines: Machines, disks: Mapping[DriveId, int] | None = None
    ) -> Tolerance:
        return Tolerance(
            read_drives=_drives_to_lose(self.reads, disks),
            write_drives=_drives_to_lose(self.writes, disks),
            read_nodes=min(machines_to_lose(needs, machines) for needs in self.reads),
            write_nodes=min(machines_to_lose(needs, machines) for needs in self.writes),
        )


def _needs_of_a_partition(
    layout: Layout, partition: Partition, down: Collection[DriveId]
) -> _Needs:
    def find_up(code: Code) -> list[Position]:
        return [p for p in partition.positions[: code.n] if p.drive not in down]

    def is_complete(p: Position) -> bool:
        """During a move, the shards of a position are divided between two drives."""
        has_former = p.was_handed_over and p.previous is not None and p.previous.drive not in down
        return p.data_complete or has_former

    # While the code changes, the weakest one that a body may have decides.
    shards = [
        Threshold([p.ref for p in find_up(code) if is_complete(p)], code.k)
        for code in layout.stored_codes(partition)
    ]
    code = layout.code_of(partition.set_id)
    voters = voters_of(layout, partition.id)
    read, *accepts = (
        _threshold(voters.members_of(group), group.needed, down)
        for group in (voters.electorate.read, *voters.electorate.accept)
    )
    fewest = fewest_live_for_a_put(code.k, code.m, partition.count_lost(code))
    return _Needs(
        reads=[read, *shards],
        writes=[*accepts, Threshold([p.ref for p in find_up(code)], fewest)],
    )


def fewest_live_for_a_put(k: int, m: int, lost: int = 0) -> int:
    """Returns the minimum number of live drives with which the adaptive rule still accepts a PUT."""
    n = k + m
    return min(
        live for live in range(1, n + 1) if adaptive_data_shards(k, m, live, lost) is not None
    )


def _needs_of_the_system_set(layout: Layout, down: Collection[DriveId]) -> _Needs:
    """Returns the thresholds of system drives that are listed separately. Bucket lookups depend on them."""
    groups = (layout.system_next, layout.system_previous)  # an ACCEPT needs a majority of each
    accepts = [_threshold(refs, Quorum(len(refs)).accept, down) for refs in groups if refs]
    reads: list[Threshold] = []
    if layout.system_set == SYSTEM:
        quorum = Quorum(len(layout.system))
        reads.append(
            _threshold(layout.system, voters_of(layout, SYSTEM).electorate.read.needed, down)
        )
        accepts.append(_threshold(layout.system, quorum.accept, down))
    return _Needs(reads=reads, writes=accepts)


def _threshold(refs: Sequence[DriveRef], needed: int, down: Collection[DriveId]) -> Threshold:
    return Threshold([ref for ref in refs if ref.drive not in down], needed)


def _drives_to_lose(thresholds: Sequence[Threshold], disks: Mapping[DriveId, int] | None) -> int:
    if disks:
        return min(
            groups_to_lose([disks.get(ref.drive, ref.drive) for ref in t.refs], t.needed)
            for t in thresholds
        )
    return max(-1, min(len(t.refs) - t.needed for t in thresholds))


def machines_to_lose(threshold: Threshold, machines: Machines) -> int:
    """Returns how many machines may fail in the worst case, or -1 if the threshold is already broken."""
    return groups_to_lose([machines[ref.node] for ref in threshold.refs], threshold.needed)


def groups_to_lose(groups: Sequence[object], needed: int) -> int:
    """Returns how many groups of drives may fail in the worst case. `groups` names the group of each drive."""
    left = len(groups)
    if left < needed:
        return -1
    for gone, (_, drives) in enumerate(Counter(groups).most_common()):
        left -= drives
        if left < needed:
            return gone
    raise AssertionError("a threshold needs at least one drive")
