"""The layout document, which lists the nodes of the cluster and the drives of each erasure set.

Every change raises its epoch by one (I18), except that a forced recovery raises it by more (ADR 21).

It is stored and sent as `SCLY` ‖ feature level ‖ MessagePack (docs/formats/layout.md). Two versions of storectl may
encode one layout differently, so layouts are compared after decoding.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence
from functools import cached_property
from operator import attrgetter
from typing import Literal, TypeAlias

import msgspec

from cluster.base.errors import ClusterError
from cluster.base.ids import ClusterId, DriveId, NodeId
from cluster.layout.levels import FIRST_LEVEL, check_supported
from cluster.layout.names import node_names

BLOCK_BYTES = 64 * 1024
# The first read of a PUT, which decides whether the object is stored inline, must fit into one stripe.
MIN_BLOCK_BYTES = 8 * 1024
CHUNK_BYTES = 4 * 1024 * 1024

LAYOUT_MAGIC = b"SCLY"
MAX_LAYOUT_BYTES = 4 << 20  # enough for 20 000 drives
MAX_NODES = 1024
MAX_SETS = 4096
_MAX_TEXT = 255  # maximum length of an address, a name or a codec
MAX_NODE_ID = (1 << 32) - 1
MAX_EPOCH = (1 << 48) - 1
MAX_HISTORY = 100  # changes kept in the layout; older ones are only in the log
DRIVE_ID_BYTES = 16
FINGERPRINT_BYTES = 32
SYSTEM_SIZES = (1, 3, 5, 7)
# The pseudo set id of the system registers. As the value of `Layout.system_set`, it means that `Layout.system` lists
# their drives.
SYSTEM = -1
_SET_ID = attrgetter("set_id")
# The end of the message with which a node refuses a peer that it does not know.
NOT_A_MEMBER = "is not in the layout"
REMOVED = (
    "the node was removed from the cluster (`storectl node remove`). Stop it. It can only join again as a new node, "
    "with empty drives and a new state directory"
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
    """One position of an erasure set, and the drive that holds it.

    While the position changes drives, `learner` is the designated successor, which holds nothing yet. `previous` is the
    last drive that voted at this position. It is a source of rows until the new drive votes, and of shards until the
    new drive's data is complete.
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

    @property
    def ref(self) -> DriveRef:
        """The drive that holds the position."""
        return DriveRef(self.drive, self.node)


class Code(_Document, frozen=True):
    """An erasure code: k data shards and m parity shards."""

    k: int
    m: int

    @property
    def n(self) -> int:
        """The number of drives in a set."""
        return self.k + self.m

    def __str__(self) -> str:
        return f"{self.k}+{self.m}"


class ErasureSet(_Document, frozen=True):
    """A group of n = k + m drives, interleaved across nodes. Shard p of a body is stored at `positions[p]`."""

    set_id: int
    positions: tuple[Position, ...]
    code: Code | None = None  # None means the first pool's code; use Layout.code_of
    # An unused set is empty and can be removed. Nothing is stored in a set until a layout marks it as used.
    is_used: bool = True

    @property
    def lost(self) -> int:
        """The number of positions whose drives were abandoned in a forced recovery and not yet replaced."""
        return sum(position.recovery == "lost" for position in self.positions)

    @property
    def is_recovering(self) -> bool:
        """Whether the set has the reduced quorums that follow a forced recovery."""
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

    def pinned_key(self, authority: bytes) -> bytes:
        """Returns the fingerprint of the only key accepted for the node under this CA, or b"" if any key is.

        Pinning keeps out former members, which know the CA's private key. They do not know the key of a new CA, so no
        pin is needed there.
        """
        return self.fingerprint if authority == self.authority else b""


class Pool(_Document, frozen=True):
    """A group of sets that were added together."""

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
    # Sorted by id. Removed sets leave gaps in the ids.
    sets: tuple[ErasureSet, ...]
    system_set: int  # the set whose drives hold the system registers, or SYSTEM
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

    @property
    def origin(self) -> ClusterId:
        """The id in the headers of shards and the names of copies on tiers. A fork keeps that of its parent."""
        return (*self.ancestors, self.cluster)[0]

    @property
    def n(self) -> int:
        """The number of drives in a set of the first pool. Other pools may differ; see `code_of`."""
        return self.k + self.m

    @property
    def excluded(self) -> tuple[NodeId, ...]:
        """The nodes that a forced recovery has excluded. They stay in `nodes` until they are removed."""
        return self.recovery.excluded if self.recovery is not None else ()

    @property
    def members(self) -> list[NodeId]:
        """The nodes that are not excluded, and so may connect to each other."""
        excluded = self.excluded
        return [entry.node for entry in self.nodes if entry.node not in excluded]

    @property
    def supported_level(self) -> int:
        """The highest feature level that all members support."""
        levels = (one.supported_level for one in self.nodes if one.node not in self.excluded)
        return min(levels, default=self.feature_level)

    @property
    def is_gc_paused(self) -> bool:
        """Whether all garbage collection is paused after a forced recovery."""
        return self.recovery is not None and self.recovery.gc_paused

    @property
    def given_up(self) -> set[DriveId]:
        """The drives abandoned in a forced recovery and not yet replaced. Computed on every access."""
        return {p.drive for one in self.sets for p in one.positions if p.recovery == "lost"}

    def takes_back(self, drive: DriveId) -> bool:
        """Returns whether the last forced recovery readmitted this drive with its rows, which may be outdated."""
        return self.recovery is not None and any(
            (p.drive, p.recovery, p.since) == (drive, "refilling", self.recovery.epoch)
            for one in self.sets
            for p in one.positions
        )

    @cached_property
    def machines(self) -> Machines:
        """The machine (failure domain) of each node."""
        return machines_of(self.nodes)

    def erasure_set(self, set_id: int) -> ErasureSet:
        """Returns the set with this id. Raises KeyError if there is none."""
        found = self.find_set(set_id)
        if found is None:
            raise KeyError(set_id)
        return found

    def find_set(self, set_id: int) -> ErasureSet | None:
        """Returns the set with this id, or None if it was removed or is newer than this layout."""
        index = bisect_left(self.sets, set_id, key=_SET_ID)
        is_there = index < len(self.sets) and self.sets[index].set_id == set_id
        return self.sets[index] if is_there else None

    def code_of(self, set_id: int) -> Code:
        """Returns the erasure code of a set. Raises KeyError if there is no such set."""
        return self.erasure_set(set_id).code or Code(self.k, self.m)

    def sets_with(self, changed: ErasureSet) -> tuple[ErasureSet, ...]:
        """Returns the sets, with `changed` replacing the set that has its id."""
        return tuple(changed if one.set_id == changed.set_id else one for one in self.sets)

    @property
    def system_drives(self) -> tuple[DriveRef, ...]:
        """The drives that hold the system registers, without those that a change adds or removes."""
        if self.system_set == SYSTEM:
            return self.system
        return tuple(p.ref for p in self.erasure_set(self.system_set).positions)

    @property
    def all_pools(self) -> tuple[Pool, ...]:
        """The pools, or a single unnamed pool of all sets if the layout lists none."""
        return self.pools or (Pool("", tuple(s.set_id for s in self.sets)),)

    def all_drives(self) -> tuple[DriveRef, ...]:
        """Returns every drive that the layout mentions, without duplicates, in document order."""
        found: dict[DriveRef, None] = {}
        for erasure_set in self.sets:
            for position in erasure_set.positions:
                for ref in (position.ref, position.learner, position.previous):
                    if ref is not None:
                        found[ref] = None
        for refs in (self.system, self.system_next, self.system_previous):
            found |= dict.fromkeys(refs)
        return tuple(found)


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
        _check(len(node.name) <= _MAX_TEXT, f"the name of node {node.node}")
        _check(len(node.version) <= _MAX_TEXT, f"the version of node {node.node}")
        _check(len(node.fingerprint) in {0, FINGERPRINT_BYTES}, f"fingerprint of node {node.node}")
        _check(len(node.authority) in {0, FINGERPRINT_BYTES}, f"authority of node {node.node}")
    if ids:
        for ref in layout.all_drives():
            _check(ref.node in ids, f"drive {ref.drive.hex()} is on an unknown node {ref.node}")


def _check_sets(layout: Layout) -> None:
    _check(1 <= len(layout.sets) <= MAX_SETS, f"{len(layout.sets)} sets")
    taken: Counter[DriveId] = Counter()
    before = -1
    for index, erasure_set in enumerate(layout.sets):
        set_id, code = erasure_set.set_id, erasure_set.code or Code(layout.k, layout.m)
        is_next = before < set_id <= max(before, layout.last_removed_set or -1) + 1
        _check(is_next, f"set {set_id} is out of order at index {index}")
        before = set_id
        _check(code.k >= 1 and 0 <= code.m <= code.k, f"set {set_id}: no code {code}")
        _check(
            len(erasure_set.positions) == code.n,
            f"set {set_id} has {len(erasure_set.positions)} positions, not {code.n}",
        )
        for number, position in enumerate(erasure_set.positions):
            where = f"set {set_id} position {number}"
            _check(1 <= position.since <= layout.epoch, f"{where}: since epoch {position.since}")
            voting = position.vote_since
            _check(1 <= voting <= layout.epoch, f"{where}: vote since epoch {voting}")
            _check(
                not (position.recovery and position.voting), f"{where}: both voting and recovering"
            )
            refs = [s for s in (position.ref, position.learner, position.previous) if s]
            taken.update(ref.drive for ref in refs)
    _check(all(len(drive) == DRIVE_ID_BYTES for drive in taken), "a drive id is not 16 bytes long")
    twice = [drive.hex() for drive, count in taken.items() if count > 1]
    _check(not twice, f"drives that appear twice: {', '.join(twice)}")


def _check_pools(layout: Layout) -> None:
    if layout.pools:
        pooled = sorted(set_id for pool in layout.pools for set_id in pool.sets)
        _check(pooled == [one.set_id for one in layout.sets], "not every set is in one pool")
        names = [pool.name for pool in layout.pools]
        _check(len(set(names)) == len(names), "two pools have the same name")
        _check(all(len(name) <= _MAX_TEXT for name in names), "the name of a pool")


def _check_system(layout: Layout) -> None:
    if layout.system_set == SYSTEM:
        is_allowed = len(layout.system) in SYSTEM_SIZES or (layout.system_forced and layout.system)
        _check(bool(is_allowed), f"{len(layout.system)} system drives")
    else:
        _check(layout.find_set(layout.system_set) is not None, f"system set {layout.system_set}")
        _check(not layout.system, "the system set is both a set and a list of drives")
    for refs in (layout.system, layout.system_next, layout.system_previous):
        drives = {ref.drive for ref in refs}
        _check(len(drives) == len(refs), "a drive appears twice in the system set")
        _check(all(len(drive) == DRIVE_ID_BYTES for drive in drives), "the id of a system drive")
    following, leaving = layout.system_next, layout.system_previous
    changing = bool(following or leaving)
    _check(not (following and leaving), "two changes of the system set at once")
    _check(not following or len(following) in SYSTEM_SIZES, "the next system set's size")
    _check(not leaving or layout.system_set == SYSTEM, "the system set that was left")
    _check(changing == (layout.system_since > 0), "the beginning of the system set's change")
    _check(layout.system_since <= layout.epoch, f"system set since epoch {layout.system_since}")
