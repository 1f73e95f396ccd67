"""The layout document, which lists the nodes of the cluster and the drives of each partition.

An erasure set is a key space with one erasure code. It is cut into partitions by a hash of the key, and each partition
has its own ordered list of n drives (ADR 55). At feature level 1, a set has one partition, and a drive one position.

Every change raises its epoch by one (I18), except that a forced recovery raises it by more (ADR 21).

It is stored and sent as `SCLY` ‖ feature level ‖ MessagePack (docs/formats/layout.md). Two versions of storectl may
encode one layout differently, so layouts are compared after decoding.
"""

from collections import Counter
from collections.abc import Hashable, Mapping, Sequence
from functools import cached_property, lru_cache
from typing import Literal, TypeAlias

import msgspec

from cluster.base.errors import ClusterError
from cluster.base.ids import ClusterId, DriveId, NodeId, PartitionId
from cluster.layout.levels import FIRST_LEVEL, SECOND_LEVEL, THIRD_LEVEL, check_supported
from cluster.layout.names import node_names
from cluster.layout.quorum import needed_shards

BLOCK_BYTES = 64 * 1024
# The first read of a PUT, which decides whether the object is stored inline, must fit into one stripe.
MIN_BLOCK_BYTES = 8 * 1024
CHUNK_BYTES = 4 * 1024 * 1024

LAYOUT_MAGIC = b"SCLY"
MAX_LAYOUT_BYTES = 4 << 20  # enough for 60,000 positions
MAX_NODES = 1024
MAX_PARTITIONS = 16_384  # of all sets together
SET_BITS = 16  # the low bits of a partition's id, which are the id of its set
MAX_SYSTEM_DRIVES = 11  # from level 2 on; with the drives of a partition, they fit into 32 bits
_MAX_TEXT = 255  # maximum length of an address, a name or a codec
MAX_NODE_ID = (1 << 32) - 1
MAX_EPOCH = (1 << 48) - 1
MAX_HISTORY = 100  # changes kept in the layout; older ones are only in the log
DRIVE_ID_BYTES = 16
FINGERPRINT_BYTES = 32
SYSTEM_SIZES = (1, 3, 5, 7)
# The id of the pseudo set, and of its only partition, that holds the system registers. As the value of
# `Layout.system_set`, it means that `Layout.system` lists their drives.
SYSTEM = PartitionId(-1)
# The end of the message with which a node refuses a peer that it does not know.
NOT_A_MEMBER = "is not in the layout"
REMOVED = (
    "the node was removed from the cluster (`storectl node remove` or `revoke`). Stop it. It can only join again as "
    "a new node, with empty drives and a new state directory"
)
# The message for a node that a forced recovery has excluded. It must fit into the reply to a greeting.
EXCLUDED = (
    "the node was excluded by a forced recovery (`storectl cluster recover`), and its data is outdated. Stop it. It "
    "can only join again as a new node, with empty drives and a new state directory"
)

# The kinds of work with which a store changes other systems; see cluster.layout.forks.
Outbound: TypeAlias = Literal["replication", "tiers", "notifications"]


class LayoutError(ClusterError):
    """A layout, or its encoded form, is invalid."""


class _Document(msgspec.Struct, frozen=True, array_like=True):
    pass


class DriveRef(_Document, frozen=True):
    """A drive, and the node that hosts it."""

    drive: DriveId
    node: NodeId


class Position(_Document, frozen=True):
    """One position of a partition, and the drive that holds it.

    While the position changes drives, `learner` is the designated successor, which holds nothing until a handover
    begins. `previous` is the last drive that voted at this position. It is a source of rows until the new drive votes,
    and of shards until the new drive's data is complete.
    """

    drive: DriveId
    node: NodeId
    voting: bool = True  # a rebuilding drive stores states and shards, but does not vote
    data_complete: bool = True
    since: int = 1  # the epoch in which the drive got the position
    learner: DriveRef | None = None
    previous: DriveRef | None = None
    vote_since: int = 1  # the epoch in which the position last started or stopped voting
    # Set from a forced recovery until the position votes again (ADR 21). "lost" means that its drive was abandoned.
    # "refilling" means that its drive counts in quorums but may lack any row; `previous` is then only a source of
    # shards.
    recovery: Literal["", "lost", "refilling"] = ""
    # Level 2; see cluster.topology.changes.handover. An ACCEPT also needs a majority with `learner` ("copying") or with
    # `previous` ("switched") in this position.
    handover: Literal["", "copying", "switched"] = ""
    handover_since: int = 0  # the epoch in which that step began
    floor_ms: int = 0  # hybrid time; the drive that last handed over has promised nothing above it
    has_copied: bool = False  # the drive has the rows that the partition's Resize needs of it

    @property
    def ref(self) -> DriveRef:
        """The drive that holds the position."""
        return DriveRef(self.drive, self.node)

    @property
    def partner(self) -> DriveRef | None:
        """The second drive that accepts states at this position during a handover."""
        if not self.handover:
            return None
        return self.learner if self.handover == "copying" else self.previous

    @property
    def receiver(self) -> DriveId:
        """The drive that holds the position once the handover that has begun, if any, is over."""
        return (self.learner if self.handover == "copying" and self.learner else self).drive

    @property
    def was_handed_over(self) -> bool:
        """Whether `previous` had all shards when it gave up the position, and keeps them until this drive has them."""
        return self.handover == "switched" or (self.voting and self.floor_ms > 0)

    @property
    def is_settled(self) -> bool:
        """Whether the position's drive votes and has all its shards, and no other drive holds any of them."""
        return self.voting and self.data_complete and not self.handover

    @property
    def is_moving(self) -> bool:
        """Whether the position is about to get a new drive, or its new drive lacks some of its data."""
        return self.learner is not None or not self.is_settled


class Code(_Document, frozen=True):
    """An erasure code: k data shards and m parity shards."""

    k: int
    m: int

    @property
    def n(self) -> int:
        """The number of drives in a partition."""
        return self.k + self.m

    def __str__(self) -> str:
        return f"{self.k}+{self.m}"


class CodeChange(_Document, frozen=True):
    """A change of the store's erasure code that is in progress (level 2). See cluster.topology.changes.code."""

    target: Code
    former: tuple[Code, ...]  # the other codes that stored bodies may still have
    step: Literal["widening", "recoding", "verifying", "narrowing"] = "widening"


class Resize(_Document, frozen=True):
    """A change of the number of a partition's positions (level 2). See cluster.topology.changes.resize.

    An ACCEPT needs a majority of the first `old` positions, and one of the first `new`.
    """

    old: int
    new: int
    since: int  # the epoch in which it began
    switched_since: int = 0  # the epoch from which reads use the new positions, or 0


class Partition(_Document, frozen=True):
    """The keys of a set whose hashes end with the `bits` bits of `index`, and the n = k + m drives that store them.

    Shard p of a body is stored at `positions[p]`. A split adds a bit, so one half keeps the index and with it the id.
    While the code changes, there may be more than n positions. All of them hold the records, and each body has its
    shards at the first of them.
    """

    set_id: int
    positions: tuple[Position, ...]
    code: Code | None = None  # None means the first pool's code; use Layout.code_of
    # An unused set is empty and can be removed. Nothing is stored in a set until a layout marks it as used.
    is_used: bool = True
    # Level 2.
    index: int = 0
    bits: int = 0  # the same in all partitions of a set
    resize: Resize | None = None

    @property
    def id(self) -> PartitionId:
        """The id of the partition. That of a set's first partition is the id of the set."""
        return PartitionId(self.set_id | self.index << SET_BITS)

    @property
    def is_handing_over(self) -> bool:
        """Whether a position is moving between two drives that both accept its states."""
        return any(position.handover for position in self.positions)

    @property
    def has_joint_quorum(self) -> bool:
        """Whether an ACCEPT needs two majorities. No other change of the partition can begin meanwhile."""
        return self.resize is not None or self.is_handing_over

    @property
    def is_settled(self) -> bool:
        """Whether no change of the partition has begun."""
        return self.resize is None and all(position.is_settled for position in self.positions)

    @property
    def readers(self) -> int:
        """The number of positions, from the first on, whose drives are asked for promises and reads."""
        if self.resize is None:
            return len(self.positions)
        return self.resize.new if self.resize.switched_since else self.resize.old

    @property
    def width(self) -> int:
        """The number of positions that the partition has both before and after its resize."""
        resize = self.resize
        return len(self.positions) if resize is None else min(resize.old, resize.new)

    @property
    def lost(self) -> int:
        """The number of positions whose drives were abandoned in a forced recovery and not yet replaced."""
        return sum(position.recovery == "lost" for position in self.positions)

    def count_lost(self, code: Code) -> int:
        """Like `lost`, but only among the positions at which a body with this code has its shards."""
        return sum(position.recovery == "lost" for position in self.positions[: code.n])

    @property
    def is_recovering(self) -> bool:
        """Whether the partition has the reduced quorums that follow a forced recovery."""
        return any(position.recovery for position in self.positions)


class Machines(dict[NodeId, str]):
    """The machine of each node, as named in messages. A node without a configured machine counts as its own."""

    def __missing__(self, node: NodeId) -> str:
        return f"node {node}"


class NodeEntry(_Document, frozen=True):
    """A member of the cluster."""

    node: NodeId
    address: str
    fingerprint: bytes = b""  # SHA-256 of the certificate's public key; empty: no certificate yet
    state: Literal["active", "draining"] = "active"
    machine: str = ""  # the failure domain; empty if the node is its own
    name: str = ""  # the setting node.name; it need not be unique (see cluster.layout.names)
    authority: bytes = b""  # SHA-256 of the CA certificate that signed the key
    version: str = ""  # of the storectl that the node last ran
    supported_level: int = FIRST_LEVEL  # the highest feature level of that version
    zone: str = ""  # level 2: the failure domain above the machine, such as a rack
    in_maintenance: bool = False  # level 2: its drives are not rebuilt, however long it is away

    def at_level(self, level: int) -> "NodeEntry":
        """Returns the entry of a new member, as a layout of this feature level may store it."""
        return self if level >= SECOND_LEVEL else msgspec.structs.replace(self, zone="")

    def pinned_key(self, authority: bytes) -> bytes:
        """Returns the fingerprint of the only key accepted for the node under this CA, or b"" if any key is.

        Pinning keeps out former members, which know the CA's private key. They do not know the key of a new CA, so no
        pin is needed there.
        """
        return self.fingerprint if authority == self.authority else b""


class DriveEntry(_Document, frozen=True):
    """A drive over which partitions are placed, or from which they are taken (level 2)."""

    drive: DriveId
    node: NodeId
    capacity: int  # bytes
    # A "retiring" drive is emptied, and then removed from its node. A "failed" one has been out of service for so long
    # that it is rebuilt on the others, and becomes active again if it returns.
    state: Literal["active", "retiring", "failed"] = "active"
    # Equal for drives whose indexes are on one other disk, or are about to move there; otherwise 0 (level 3).
    index_disk: int = 0

    @property
    def ref(self) -> DriveRef:
        """The drive and its node."""
        return DriveRef(self.drive, self.node)


class Pool(_Document, frozen=True):
    """A group of sets that version 1.0 has added together."""

    name: str
    sets: tuple[int, ...]


class LayoutChange(_Document, frozen=True):
    """A history entry that describes to operators the change that produced an epoch."""

    epoch: int
    at_ms: int  # by the wall clock of the node that made the change
    text: str


class Recovery(_Document, frozen=True):
    """The effects of the last forced recovery that remain in force (ADR 21)."""

    epoch: int  # of the forced layout
    floor_ms: int  # hybrid time; drives refuse all ballots up to it
    # Nodes excluded by this or an earlier recovery. They can never become members again.
    excluded: tuple[NodeId, ...]
    gc_paused: bool = True
    rolled_back: tuple[DriveId, ...] = ()  # drives whose loss of commits the operator has accepted


class Layout(_Document, frozen=True, dict=True):
    """The cluster layout. It is stored in a system register, and every drive keeps a copy."""

    epoch: int
    cluster: ClusterId
    nodes: tuple[NodeEntry, ...]
    # Sorted by set and index. Removed sets leave gaps in the ids of sets.
    partitions: tuple[Partition, ...]
    system_set: PartitionId  # the partition whose drives hold the system registers, or SYSTEM
    k: int  # with m, the code of the first pool and the default for new ones; see code_of
    m: int
    codec: str  # identity of the code: matrix and word size
    block: int = BLOCK_BYTES
    chunk: int = CHUNK_BYTES
    pools: tuple[Pool, ...] = ()  # if empty, all sets form one unnamed pool
    system: tuple[DriveRef, ...] = ()  # the system drives, if `system_set` is SYSTEM
    # While the system set changes, an ACCEPT also needs a majority of these:
    system_next: tuple[DriveRef, ...] = ()  # the drives that take over
    system_previous: tuple[DriveRef, ...] = ()  # the drives that held the registers before
    system_since: int = 0  # the epoch in which the current step of that change began
    history: tuple[LayoutChange, ...] = ()  # the last changes, oldest first
    last_removed_set: int = 0  # the highest id of a removed set; ids are never reused
    auto_grow: bool = True  # whether nodes of version 1.0 form new sets automatically
    recovery: Recovery | None = None
    # Whether `system` lists the survivors of a forced recovery. A row may be on only one of them, so reads need all.
    system_forced: bool = False
    # An input to the key of join tokens. It is regenerated when a node is removed, so that node never learns it.
    token_salt: bytes = b""
    feature_level: int = FIRST_LEVEL  # see cluster.layout.levels
    # Level 2. Only a fork has these; see cluster.layout.forks.
    ancestors: tuple[ClusterId, ...] = ()  # the clusters from which it descends, oldest first
    turned_off: tuple[Outbound, ...] = ()
    drives: tuple[DriveEntry, ...] = ()  # level 2; a drive is listed soon after its node reports it
    # Level 2; hybrid time. Drives refuse all ballots up to it, because drives that have lost their votes in a change
    # of the voters may have promised them. See cluster.topology.changes.floors.
    floor_ms: int = 0
    code_change: CodeChange | None = None  # level 2
    code_since: int = 1  # level 2: the epoch from which new bodies get the present code
    # Level 3 (ADR 81). The nodes whose membership an operator has ended at once. The list never shrinks.
    revoked: tuple[NodeId, ...] = ()
    revoked_secrets: tuple[bytes, ...] = ()  # the ids of the cluster secrets that they know
    # Level 3. The fingerprints of the certificate authorities from which a node has moved on to another.
    former_authorities: tuple[bytes, ...] = ()

    @property
    def origin(self) -> ClusterId:
        """The id in the headers of shards and the names of copies on tiers. A fork keeps that of its parent."""
        return (*self.ancestors, self.cluster)[0]

    @property
    def n(self) -> int:
        """The number of drives in a partition of the first set. Other sets may differ; see `code_of`."""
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
    def members(self) -> list[NodeId]:
        """The nodes that are not excluded, and so may connect to each other."""
        excluded = self.excluded
        return [entry.node for entry in self.nodes if entry.node not in excluded]

    @property
    def supported_level(self) -> int:
        """The highest feature level that all members support, and at least the one in force."""
        levels = (one.supported_level for one in self.nodes if one.node not in self.excluded)
        return max(min(levels, default=FIRST_LEVEL), self.feature_level)

    @property
    def is_gc_paused(self) -> bool:
        """Whether all garbage collection is paused after a forced recovery."""
        return self.recovery is not None and self.recovery.gc_paused

    @property
    def given_up(self) -> set[DriveId]:
        """The drives abandoned in a forced recovery and not yet replaced. Computed on every access."""
        return {
            p.drive for one in self.representatives for p in one.positions if p.recovery == "lost"
        }

    def takes_back(self, drive: DriveId) -> bool:
        """Returns whether the last forced recovery readmitted this drive with its rows, which may be outdated."""
        return self.recovery is not None and any(
            (p.drive, p.recovery, p.since) == (drive, "refilling", self.recovery.epoch)
            for one in self.partitions
            for p in one.positions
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
        named = dict(
            sorted((machines[one.node], f"zone {one.zone}") for one in self.nodes if one.zone)
        )
        if len(set(named.values())) < 2:
            return None
        return Machines({node: named.get(machine, machine) for node, machine in machines.items()})

    @cached_property
    def by_id(self) -> Mapping[int, Partition]:
        """The partitions by their ids."""
        return {one.id: one for one in self.partitions}

    @cached_property
    def by_set(self) -> Mapping[int, Sequence[Partition]]:
        """The partitions of each set, by their indexes."""
        found: dict[int, list[Partition]] = {}
        for one in self.partitions:
            found.setdefault(one.set_id, []).append(one)
        return found

    @cached_property
    def representatives(self) -> Sequence[Partition]:
        """The first of each group of partitions that have the same set and positions, and so the same health.

        The planner keeps these groups few, so in a large store there are far fewer of them than partitions.
        """
        first: dict[Hashable, Partition] = {}
        for one in self.partitions:
            first.setdefault((one.set_id, one.positions, one.resize), one)
        return list(first.values())

    @cached_property
    def has_moves(self) -> bool:
        """Whether any position is moving."""
        return any(p.is_moving for one in self.representatives for p in one.positions)

    @cached_property
    def holders(self) -> Sequence[DriveRef]:
        """The drives that hold positions, in document order."""
        return list(dict.fromkeys(p.ref for one in self.representatives for p in one.positions))

    @property
    def used_sets(self) -> tuple[int, ...]:
        """The sets in which data may be stored."""
        return tuple(set_id for set_id, some in self.by_set.items() if some[0].is_used)

    @cached_property
    def masks(self) -> Mapping[int, int]:
        """For each set that has been split, the bits of a key's hash that are the index of its partition."""
        return {one.set_id: (1 << one.bits) - 1 for one in self.partitions if one.bits}

    @cached_property
    def _by_drive(self) -> Mapping[DriveId, Sequence[tuple[Partition, int]]]:
        found: dict[DriveId, list[tuple[Partition, int]]] = {}
        for one in self.partitions:
            for number, position in enumerate(one.positions):
                refs = (position, position.learner, position.previous)
                for drive in dict.fromkeys(ref.drive for ref in refs if ref is not None):
                    found.setdefault(drive, []).append((one, number))
        return found

    def positions_of(self, drive: DriveId) -> Sequence[tuple[Partition, int]]:
        """Returns the partition and number of each position that names a drive, also as its learner or predecessor."""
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
        """Returns the partition with this id, or None if its set was removed or it is newer than this layout."""
        return self.by_id.get(partition)

    def code_of(self, set_id: int) -> Code:
        """Returns the erasure code of a set's new bodies, or a partition's. Raises KeyError if there is none."""
        return self.by_id[set_id].code or Code(self.k, self.m)

    def target_code(self, set_id: int) -> Code:
        """Returns the code that a set has once the change in progress, if any, has ended."""
        return self.code_of(set_id) if self.code_change is None else self.code_change.target

    def stored_codes(self, partition: Partition) -> list[Code]:
        """Returns the codes that a partition's bodies may have, apart from those with fewer data shards."""
        former = () if self.code_change is None else self.code_change.former
        codes = dict.fromkeys((self.code_of(partition.id), *former))
        return [code for code in codes if code.n <= len(partition.positions)]

    def count_needed(self, partition: Partition, body: Code) -> int:
        """Returns how many shards of a body must be durable (I4). One with a former code needs those of its own."""
        code = self.code_of(partition.id)
        if code.n != body.n or code.k < body.k:
            code = body
        return needed_shards(body.k, code.k, code.n, partition.count_lost(code))

    def admits(self, partition: Partition, body: Code) -> bool:
        """Returns whether the drives of a partition accept a state that brings a body with this code (I33).

        From the end of the recoding on, that must be the present code, or one that an outage has made of it.
        """
        change, code = self.code_change, self.code_of(partition.id)
        if self.code_since == 1 or (change is not None and change.step in {"widening", "recoding"}):
            return body.n <= partition.width
        return body.n == code.n and body.k <= code.k

    def partitions_with(self, *changed: Partition) -> tuple[Partition, ...]:
        """Returns the partitions, with each of `changed` replacing the one that has its id."""
        by_id = {one.id: one for one in changed}
        return tuple(by_id.get(one.id, one) for one in self.partitions)

    @property
    def system_drives(self) -> tuple[DriveRef, ...]:
        """The drives that hold the system registers, without those that a change adds or removes."""
        if self.system_set == SYSTEM:
            return self.system
        return tuple(p.ref for p in self.partition(self.system_set).positions)

    def all_drives(self) -> tuple[DriveRef, ...]:
        """Returns every drive that holds or is about to hold rows, without duplicates, in document order."""
        return self._all_drives

    @cached_property
    def named_drives(self) -> Mapping[DriveId, DriveRef]:
        """The result of `all_drives`, followed by the listed drives that hold nothing."""
        return {ref.drive: ref for ref in (*self.all_drives(), *(one.ref for one in self.drives))}

    @cached_property
    def _all_drives(self) -> tuple[DriveRef, ...]:
        found: dict[DriveRef, None] = {}
        for partition in self.representatives:
            for position in partition.positions:
                for ref in (position.ref, position.learner, position.previous):
                    if ref is not None:
                        found[ref] = None
        for refs in (self.system, self.system_next, self.system_previous):
            found |= dict.fromkeys(refs)
        return tuple(found)


def set_of(partition: PartitionId) -> int:
    """Returns the set to which a partition belongs."""
    return SYSTEM if partition == SYSTEM else partition & (1 << SET_BITS) - 1


def describe_partition(layout: Layout, partition: PartitionId) -> str:
    """Returns the name of a partition for operators, who see sets only at feature level 1."""
    if layout.feature_level < SECOND_LEVEL:
        return "the system set" if partition == SYSTEM else f"set {partition}"
    if partition == SYSTEM:
        return "the cluster's configuration"
    return "a part of the store" if len(layout.partitions) > 1 else "the store"


def machines_of(nodes: Sequence[NodeEntry]) -> Machines:
    """Returns the machine of each of these nodes."""
    names = node_names(nodes)
    return Machines(
        {
            one.node: f"machine {one.machine}" if one.machine else f"node {names[one.node]}"
            for one in nodes
        }
    )


def encode_layout(layout: Layout) -> bytes:
    """Returns the stored form of a layout. Raises LayoutError if the layout is inconsistent or too large."""
    check_layout(layout)
    data = LAYOUT_MAGIC + bytes([layout.feature_level]) + msgspec.msgpack.encode(layout)
    if len(data) > MAX_LAYOUT_BYTES:
        raise LayoutError(f"the layout is {len(data)} bytes long; {MAX_LAYOUT_BYTES} is the limit")
    return data


@lru_cache(maxsize=2)  # each drive of a node decodes each new layout
def decode_layout(data: bytes) -> Layout:
    """Decodes the result of encode_layout.

    Raises:
        FeatureLevelError: This version of storectl is too old for the layout's feature level.
        LayoutError: The data is not a valid layout.
    """
    if len(data) > MAX_LAYOUT_BYTES:
        raise LayoutError(
            f"{len(data)} bytes are too long for a layout; {MAX_LAYOUT_BYTES} is the limit"
        )
    if data[: len(LAYOUT_MAGIC)] != LAYOUT_MAGIC or len(data) == len(LAYOUT_MAGIC):
        raise LayoutError("not a layout")
    level = data[len(LAYOUT_MAGIC)]
    check_supported(level)
    layout = _decode(data[len(LAYOUT_MAGIC) + 1 :])
    _check(layout.feature_level == level, "it has two feature levels")
    return layout


_decoder = msgspec.msgpack.Decoder(Layout)


def _decode(data: bytes) -> Layout:
    try:
        layout = _decoder.decode(data)
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError) as error:
        raise LayoutError(f"not a layout: {error}") from error
    check_layout(layout)
    return layout


def check_layout(layout: Layout) -> None:
    """Raises LayoutError if the layout is inconsistent."""
    _check(1 <= layout.epoch <= MAX_EPOCH, f"epoch {layout.epoch}")
    _check(layout.feature_level >= FIRST_LEVEL, f"feature level {layout.feature_level}")
    _check(len(layout.cluster) == 16, "the cluster's id is not 16 bytes long")
    _check(bool(layout.ancestors) or not layout.turned_off, "only a fork has work turned off")
    _check(layout.k >= 1 and 0 <= layout.m <= layout.k, f"no code {layout.k}+{layout.m}")
    _check(0 < len(layout.codec) <= _MAX_TEXT, "the codec's name")
    _check(layout.block >= MIN_BLOCK_BYTES, f"blocks of {layout.block} bytes")
    _check(layout.chunk > 0, f"chunks of {layout.chunk} bytes")
    _check(len(layout.history) <= MAX_HISTORY, f"{len(layout.history)} changes")
    _check_nodes(layout)
    _check_sets(layout)
    _check_positions(layout)
    _check_pools(layout)
    _check_system(layout)


def _check(holds: bool, what: str) -> None:
    if not holds:
        raise LayoutError(f"the layout is inconsistent: {what}")


def _check_nodes(layout: Layout) -> None:
    _check(len(layout.nodes) <= MAX_NODES, f"{len(layout.nodes)} nodes")
    ids = {node.node for node in layout.nodes}
    _check(len(ids) == len(layout.nodes), "a node is named twice")
    for node in layout.nodes:
        _check(0 <= node.node <= MAX_NODE_ID, f"node id {node.node}")
        _check(len(node.address) <= _MAX_TEXT, f"the address of node {node.node}")
        _check(len(node.machine) <= _MAX_TEXT, f"the machine of node {node.node}")
        _check(len(node.zone) <= _MAX_TEXT, f"the zone of node {node.node}")
        _check(len(node.name) <= _MAX_TEXT, f"the name of node {node.node}")
        _check(len(node.version) <= _MAX_TEXT, f"the version of node {node.node}")
        _check(len(node.fingerprint) in {0, FINGERPRINT_BYTES}, f"fingerprint of node {node.node}")
        _check(len(node.authority) in {0, FINGERPRINT_BYTES}, f"authority of node {node.node}")
    if ids:
        for ref in (*layout.all_drives(), *(entry.ref for entry in layout.drives)):
            _check(ref.node in ids, f"drive {ref.drive.hex()} is on an unknown node {ref.node}")


def _check_sets(layout: Layout) -> None:
    count, sets = len(layout.partitions), layout.by_set
    _check(1 <= count <= MAX_PARTITIONS, f"{count} partitions")
    in_order = tuple(one for partitions in sets.values() for one in partitions)
    _check(in_order == layout.partitions, "the partitions of a set are out of order")
    before = -1
    for index, (set_id, partitions) in enumerate(sets.items()):
        first, code = partitions[0], partitions[0].code or Code(layout.k, layout.m)
        is_next = before < set_id <= max(before, layout.last_removed_set or -1) + 1
        _check(is_next and not set_id >> SET_BITS, f"set {set_id} is out of order at index {index}")
        before = set_id
        _check(code.k >= 1 and 0 <= code.m <= code.k, f"set {set_id}: no code {code}")
        _check(
            first.bits == len(partitions).bit_length() - 1 and len(partitions).bit_count() == 1,
            f"set {set_id} has {len(partitions)} partitions of {first.bits} bits",
        )
        for number, one in enumerate(partitions):
            is_alike = (one.index, one.bits, one.code) == (number, first.bits, first.code)
            _check(is_alike, f"set {set_id}: partition {number} does not fit the others")
            count = len(one.positions)
            fits = count == code.n if layout.code_change is None else one.width >= code.n
            _check(fits, f"set {set_id} has {count} positions, not {code.n}")
    has_additions = bool(layout.masks or layout.drives) or any(p.is_handing_over for p in in_order)
    has_additions |= layout.code_change is not None
    _check(layout.feature_level >= SECOND_LEVEL or not has_additions, "it needs feature level 2")
    _check(
        layout.feature_level >= THIRD_LEVEL or not layout.index_disks, "it needs feature level 3"
    )
    _check(len(layout.entries) == len(layout.drives), "a drive is listed twice")


def _check_positions(layout: Layout) -> None:
    """Checks the positions. A drive appears once in a partition and, at level 1, once in the layout."""
    taken: Counter[tuple[int, DriveId]] = Counter()
    for partition in layout.partitions:
        scope = partition.id if layout.feature_level >= SECOND_LEVEL else 0
        for number, position in enumerate(partition.positions):
            if fault := _find_fault(position, layout.epoch):
                _check(False, f"partition {partition.id} position {number}: {fault}")
            # A drive may be designated to take a position back while it is still a source of shards.
            is_waiting = position.handover != "copying" and layout.feature_level >= SECOND_LEVEL
            refs = (position, None if is_waiting else position.learner, position.previous)
            taken.update((scope, ref.drive) for ref in refs if ref is not None)
        if partition.is_handing_over:
            others = [one for one in partition.positions if not one.is_settled]
            _check(len(others) == 1, "a handover overlaps with another change of its partition")
            _check(partition.id != layout.system_set, "a handover moves the system registers")
        if partition.resize is not None:
            _check_resize(layout, partition, partition.resize)
    ids = (ref.drive for ref in layout.all_drives())
    _check(all(len(drive) == DRIVE_ID_BYTES for drive in ids), "a drive id is not 16 bytes long")
    twice = [drive.hex() for (_, drive), count in taken.items() if count > 1]
    _check(not twice, f"drives that appear twice: {', '.join(twice)}")


def _check_resize(layout: Layout, partition: Partition, resize: Resize) -> None:
    fewer, more = sorted((resize.old, resize.new))
    _check(1 <= fewer < more == len(partition.positions), "a resize does not fit its positions")
    _check(layout.code_change is not None, "a resize without a change of the code")
    is_alone = all(one.is_settled for one in partition.positions)
    _check(is_alone, "a resize overlaps with another change of its partition")
    _check(partition.id != layout.system_set, "a resize changes the voters of the system registers")


def _find_fault(position: Position, epoch: int) -> str:
    if not 1 <= position.since <= epoch:
        return f"since epoch {position.since}"
    if not 1 <= position.vote_since <= epoch:
        return f"vote since epoch {position.vote_since}"
    if position.recovery and position.voting:
        return "both voting and recovering"
    if position.handover and not (position.voting and position.partner):
        return "a handover without two drives"
    return ""


def _check_pools(layout: Layout) -> None:
    if layout.pools:
        pooled = sorted(set_id for pool in layout.pools for set_id in pool.sets)
        _check(pooled == list(layout.by_set), "not every set is in one pool")
        names = [pool.name for pool in layout.pools]
        _check(len(set(names)) == len(names), "two pools have the same name")
        _check(all(len(name) <= _MAX_TEXT for name in names), "the name of a pool")


def system_sizes(layout: Layout) -> Sequence[int]:
    """Returns how many drives a system set may list. From level 2 on, it can survive five failures."""
    return range(1, MAX_SYSTEM_DRIVES + 1) if layout.feature_level >= SECOND_LEVEL else SYSTEM_SIZES


def _check_system(layout: Layout) -> None:
    if layout.system_set == SYSTEM:
        is_allowed = len(layout.system) in system_sizes(layout) or (
            layout.system_forced and layout.system
        )
        _check(bool(is_allowed), f"{len(layout.system)} system drives")
    else:
        _check(
            layout.find_partition(layout.system_set) is not None, f"system set {layout.system_set}"
        )
        _check(not layout.system, "the system set is both a set and a list of drives")
    for refs in (layout.system, layout.system_next, layout.system_previous):
        drives = {ref.drive for ref in refs}
        _check(len(drives) == len(refs), "a drive appears twice in the system set")
        _check(all(len(drive) == DRIVE_ID_BYTES for drive in drives), "the id of a system drive")
    following, leaving = layout.system_next, layout.system_previous
    changing = bool(following or leaving)
    _check(not (following and leaving), "two changes of the system set at once")
    _check(not following or len(following) in system_sizes(layout), "the next system set's size")
    _check(not leaving or layout.system_set == SYSTEM, "the system set that was left")
    _check(changing == (layout.system_since > 0), "the beginning of the system set's change")
    _check(layout.system_since <= layout.epoch, f"system set since epoch {layout.system_since}")
