"""The layout document, which lists the nodes of the cluster and the drives of each partition.

Every change raises its epoch by one, so that an epoch names a single layout (I18). A forced recovery raises it by more,
to overtake the changes that the lost nodes may have made (ADR 21).
"""

from collections.abc import Hashable, Mapping, Sequence
from functools import cached_property
from typing import Literal

import msgspec

from cluster.base.ids import ClusterId, DriveId, NodeId, PartitionId
from cluster.layout.levels import FIRST_LEVEL
from cluster.layout.members import DriveEntry, MountDepth, NodeEntry
from cluster.layout.names import Machines, machines_of
from cluster.layout.outbound import Outbound
from cluster.layout.partitions import SYSTEM, Code, CodeChange, DriveRef, Partition, Position
from cluster.layout.quorum import needed_shards

BLOCK_BYTES = 64 * 1024
CHUNK_BYTES = 4 * 1024 * 1024


# What only the files of MinIO have during an import (ADR 117): some keys, the data of some versions, or nothing.
type ImportStage = Literal["keys", "data", ""]


class Pool(msgspec.Struct, frozen=True, array_like=True):
    """The type of the reserved field `Layout.pools`."""

    name: str
    sets: tuple[int, ...]


class LayoutChange(msgspec.Struct, frozen=True, array_like=True):
    """A history entry that describes to operators the change that produced an epoch."""

    epoch: int
    at_ms: int  # by the wall clock of the node that made the change
    text: str


class Recovery(msgspec.Struct, frozen=True, array_like=True):
    """The effects of the last forced recovery that remain in force (ADR 21)."""

    epoch: int  # of the forced layout
    floor_ms: int  # hybrid time; drives refuse all ballots up to it
    # Nodes excluded by this or an earlier recovery. They can never become members again.
    excluded: tuple[NodeId, ...]
    gc_paused: bool = True
    rolled_back: tuple[DriveId, ...] = ()  # drives whose loss of commits the operator has accepted


class Layout(msgspec.Struct, frozen=True, array_like=True, dict=True):
    """The cluster layout. It is stored in a system register, and every drive keeps a copy."""

    epoch: int
    cluster: ClusterId
    nodes: tuple[NodeEntry, ...]
    partitions: tuple[Partition, ...]  # in the order of their indexes
    system_set: PartitionId  # the partition whose drives hold the system registers, or SYSTEM
    k: int  # with m, the code of new bodies
    m: int
    codec: str  # identity of the code: matrix and word size
    block: int = BLOCK_BYTES
    chunk: int = CHUNK_BYTES
    pools: tuple[Pool, ...] = ()  # reserved
    system: tuple[DriveRef, ...] = ()  # the system drives, if `system_set` is SYSTEM
    # While the system set changes, an ACCEPT also needs a majority of these:
    system_next: tuple[DriveRef, ...] = ()  # the drives that take over
    system_previous: tuple[DriveRef, ...] = ()  # the drives that held the registers before
    system_since: int = 0  # the epoch in which the current step of that change began
    history: tuple[LayoutChange, ...] = ()  # the last changes, oldest first
    last_removed_set: int = 0  # reserved
    auto_grow: bool = True  # reserved
    recovery: Recovery | None = None
    # Whether `system` lists the survivors of a forced recovery. A row may be on only one of them, so reads need all.
    system_forced: bool = False
    # An input to the key of join tokens. It is regenerated when a node is removed, so that node never learns it.
    token_salt: bytes = b""
    feature_level: int = FIRST_LEVEL  # see cluster.layout.levels
    # Only a fork has these; see cluster.layout.forks.
    ancestors: tuple[ClusterId, ...] = ()  # the clusters from which it descends, oldest first
    turned_off: tuple[Outbound, ...] = ()
    drives: tuple[DriveEntry, ...] = ()  # a drive is listed soon after its node reports it
    # In hybrid time. Drives refuse all ballots up to it, because drives that have lost their votes in a change
    # of the voters may have promised them. See cluster.topology.changes.floors.
    floor_ms: int = 0
    code_change: CodeChange | None = None
    code_since: int = 1  # the epoch from which new bodies get the present code
    # The nodes whose membership an operator has ended at once (ADR 81). The list never shrinks.
    revoked: tuple[NodeId, ...] = ()
    revoked_secrets: tuple[bytes, ...] = ()  # the ids of the cluster secrets that they know
    # The fingerprints of the certificate authorities from which a node has moved on to another.
    former_authorities: tuple[bytes, ...] = ()
    formed_level: int = 0  # the feature level of the first layout, or 0 if it was below 3
    import_stage: ImportStage = ""

    @property
    def origin(self) -> ClusterId:
        """The id in the headers of shards and the names of copies on tiers. A fork keeps that of its parent."""
        return (*self.ancestors, self.cluster)[0]

    @property
    def n(self) -> int:
        """The number of drives in an erasure set, unless the code is changing."""
        return self.k + self.m

    @property
    def excluded(self) -> tuple[NodeId, ...]:
        """The nodes that were given up or revoked. They stay in `nodes` until they are removed."""
        return self.given_up_nodes + self.revoked

    @property
    def given_up_nodes(self) -> tuple[NodeId, ...]:
        """The nodes that a forced recovery has excluded."""
        return self.recovery.excluded if self.recovery is not None else ()

    @property
    def has_former_members(self) -> bool:
        """Whether nodes outside of the layout may have the cluster's secrets, because they were members once."""
        return bool(self.token_salt or self.excluded)

    @property
    def members(self) -> list[NodeId]:
        """The nodes that are not excluded, and so may connect to each other."""
        excluded = self.excluded
        return [entry.node for entry in self.nodes if entry.node not in excluded]

    @cached_property
    def successors(self) -> Mapping[NodeId, NodeId]:
        """For each member in whose place another one has joined, that other member."""
        members = set(self.members)
        return {
            entry.node: entry.successor
            for entry in self.nodes
            if entry.successor is not None and {entry.node, entry.successor} <= members
        }

    def mount_depths_of(self, node: NodeId) -> Mapping[str, MountDepth]:
        """Returns how a node's drives were mounted, as far as it has recorded that."""
        return next((entry.mount_depths for entry in self.nodes if entry.node == node), {})

    @property
    def supported_level(self) -> int:
        """The highest feature level that all members support, and at least the one in force."""
        levels = (entry.supported_level for entry in self.nodes if entry.node not in self.excluded)
        return max(min(levels, default=FIRST_LEVEL), self.feature_level)

    @property
    def is_gc_paused(self) -> bool:
        """Whether all garbage collection is paused after a forced recovery."""
        return self.recovery is not None and self.recovery.gc_paused

    @property
    def given_up(self) -> set[DriveId]:
        """The drives abandoned in a forced recovery and not yet replaced. Computed on every access."""
        return {
            position.drive for position in self.distinct_positions if position.recovery == "lost"
        }

    def takes_back(self, drive: DriveId) -> bool:
        """Returns whether the last forced recovery readmitted this drive with its rows, which may be outdated."""
        if self.recovery is None:
            return False
        readmitted = (drive, "refilling", self.recovery.epoch)
        return any(
            (position.drive, position.recovery, position.since) == readmitted
            for position in self.distinct_positions
        )

    @cached_property
    def machines(self) -> Machines:
        """The machine (failure domain) of each node."""
        return machines_of(self.nodes)

    @cached_property
    def zones(self) -> Machines | None:
        """The zone of each node as the planner sees it, or None if fewer than two zones have names.

        A machine without a zone is a zone of its own. If its nodes disagree, the last name in the alphabet counts.
        """
        machines = self.machines
        zoned = (entry for entry in self.nodes if entry.zone)
        named = dict(sorted((machines[entry.node], f"zone {entry.zone}") for entry in zoned))
        if len(set(named.values())) < 2:
            return None
        return Machines({node: named.get(machine, machine) for node, machine in machines.items()})

    @cached_property
    def by_id(self) -> Mapping[int, Partition]:
        """The partitions by their ids."""
        return {partition.id: partition for partition in self.partitions}

    @cached_property
    def representatives(self) -> Sequence[Partition]:
        """The first of each group of partitions whose erasure sets are equal in their drives and their state.

        The planner keeps these groups few, so in a large store there are far fewer of them than partitions.
        """
        first: dict[Hashable, Partition] = {}
        for partition in self.partitions:
            first.setdefault((partition.positions, partition.resize), partition)
        return list(first.values())

    @cached_property
    def distinct_positions(self) -> Sequence[Position]:
        """The positions of the `representatives`. Every position of the layout is equal to one of them."""
        return [position for partition in self.representatives for position in partition.positions]

    @cached_property
    def has_moves(self) -> bool:
        """Whether any position is moving."""
        return any(position.is_moving for position in self.distinct_positions)

    @cached_property
    def holders(self) -> Sequence[DriveRef]:
        """The drives that hold positions, in document order."""
        return list(dict.fromkeys(position.ref for position in self.distinct_positions))

    @cached_property
    def mask(self) -> int:
        """The bits of a key's hash that are the index of its partition."""
        return (1 << self.partitions[0].bits) - 1

    @cached_property
    def code(self) -> Code:
        """The erasure code of new bodies."""
        return Code(self.k, self.m)

    @cached_property
    def _by_drive(self) -> Mapping[DriveId, Sequence[tuple[Partition, int]]]:
        by_drive: dict[DriveId, list[tuple[Partition, int]]] = {}
        for partition in self.partitions:
            for number, position in enumerate(partition.positions):
                refs = (position, position.learner, position.previous)
                for drive in dict.fromkeys(ref.drive for ref in refs if ref is not None):
                    by_drive.setdefault(drive, []).append((partition, number))
        return by_drive

    def positions_of(self, drive: DriveId) -> Sequence[tuple[Partition, int]]:
        """Returns the partition and number of each position that names a drive, also as learner or previous drive."""
        return self._by_drive.get(drive, ())

    @cached_property
    def entries(self) -> Mapping[DriveId, DriveEntry]:
        """The field `drives`, by drive."""
        return {entry.drive: entry for entry in self.drives}

    @cached_property
    def index_disks(self) -> Mapping[DriveId, int]:
        """The `index_disk` of the drives that have one."""
        return {entry.drive: entry.index_disk for entry in self.drives if entry.index_disk}

    def partition(self, partition: PartitionId) -> Partition:
        """Returns the partition with this id. Raises KeyError if there is none."""
        return self.by_id[partition]

    def find_partition(self, partition: PartitionId) -> Partition | None:
        """Returns the partition with this id, or None if only a newer layout has it."""
        return self.by_id.get(partition)

    @property
    def target_code(self) -> Code:
        """The code that the store has once the change in progress, if any, has ended."""
        return self.code if self.code_change is None else self.code_change.target

    def stored_codes(self, partition: Partition) -> list[Code]:
        """Returns the codes that a partition's bodies may have, which are several while the code changes.

        A body that was written during an outage has one of these widths, but fewer data shards. Its code is not listed.
        """
        former = () if self.code_change is None else self.code_change.former
        codes = dict.fromkeys((self.code, *former))
        return [code for code in codes if code.n <= len(partition.positions)]

    def count_needed(self, partition: Partition, body: Code) -> int:
        """Returns how many shards of a body with the code `body` must be durable before a record refers to it (I4).

        An outage gives a body fewer data shards at the same width, and such a body is judged by the store's code. A
        body with a former code is judged by its own.
        """
        code = self.code
        if code.n != body.n or code.k < body.k:
            code = body
        return needed_shards(body.k, code.k, code.n, partition.count_lost(code))

    def admits(self, partition: Partition, body: Code) -> bool:
        """Returns whether the drives of a partition accept a state that brings a body with this code (I33).

        From the end of the recoding on, that must be the present code, or one that an outage has made of it.
        """
        change = self.code_change
        code = self.code
        is_unchanged = self.code_since == 1
        if is_unchanged or (change is not None and change.step in {"widening", "recoding"}):
            return body.n <= partition.width
        return body.n == code.n and body.k <= code.k

    def partitions_with(self, *changed: Partition) -> tuple[Partition, ...]:
        """Returns the partitions, with each of `changed` replacing the partition that has its id."""
        by_id = {partition.id: partition for partition in changed}
        return tuple(by_id.get(partition.id, partition) for partition in self.partitions)

    @property
    def system_drives(self) -> tuple[DriveRef, ...]:
        """The drives that hold the system registers, without those that a change adds or removes."""
        if self.system_set == SYSTEM:
            return self.system
        return tuple(position.ref for position in self.partition(self.system_set).positions)

    def all_drives(self) -> tuple[DriveRef, ...]:
        """Returns every drive that holds or is about to hold rows, without duplicates, in document order."""
        return self._all_drives

    @cached_property
    def named_drives(self) -> Mapping[DriveId, DriveRef]:
        """The result of `all_drives`, followed by the listed drives that hold nothing."""
        listed = (entry.ref for entry in self.drives)
        return {ref.drive: ref for ref in (*self.all_drives(), *listed)}

    @cached_property
    def _all_drives(self) -> tuple[DriveRef, ...]:
        refs: list[DriveRef | None] = []
        for position in self.distinct_positions:
            refs += (position.ref, position.learner, position.previous)
        refs += (*self.system, *self.system_next, *self.system_previous)
        return tuple(ref for ref in dict.fromkeys(refs) if ref is not None)


def describe_partition(layout: Layout, partition: PartitionId) -> str:
    """Returns the name of a partition for operators."""
    if partition == SYSTEM:
        return "the cluster's configuration"
    return "a part of the store" if len(layout.partitions) > 1 else "the store"
