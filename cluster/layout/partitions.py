"""The partitions of the layout, their positions and their erasure codes.

A hash of the key divides the objects into partitions. Each partition is held by an erasure set, which is an ordered
list of n = k + m drives, interleaved across machines. A drive usually belongs to many erasure sets.
"""

import enum
from typing import Literal

import msgspec

from cluster.base.ids import DriveId, NodeId, PartitionId

INDEX_SHIFT = 16  # the id of a partition is its index above this many reserved bits
# The id of the pseudo partition that holds the system registers. As the value of
# `Layout.system_set`, it means that `Layout.system` lists their drives.
SYSTEM = PartitionId(-1)


class KeySpace(enum.IntEnum):
    """The two kinds of registers, which are placed independently. Each value is the id of its first partition."""

    OBJECTS = 0
    SYSTEM = -1

    @classmethod
    def of(cls, partition: PartitionId) -> KeySpace:
        """Returns the key space to which a partition belongs."""
        return cls.SYSTEM if partition == SYSTEM else cls.OBJECTS


class DriveRef(msgspec.Struct, frozen=True, array_like=True):
    """A drive, and the node that hosts it."""

    drive: DriveId
    node: NodeId


class Position(msgspec.Struct, frozen=True, array_like=True):
    """One position of a partition, and the drive that holds it.

    While the position changes drives, `learner` is the drive that will take it over. It holds nothing until a
    handover begins. `previous` is the last drive that voted at this position. It is a source of rows until the new
    drive votes, and of shards until the new drive's data is complete.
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
    # See cluster.topology.changes.handover. An ACCEPT also needs a majority with `learner` ("copying") or with
    # `previous` ("switched") in this position.
    handover: Literal["", "copying", "switched"] = ""
    handover_since: int = 0  # the epoch in which that step began
    # In hybrid time. The drive that last handed over has promised nothing above it. A finished handover always sets it
    # above 0, so it also tells a handover from a rebuild (see `was_handed_over`).
    floor_ms: int = 0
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
        if self.handover == "copying" and self.learner is not None:
            return self.learner.drive
        return self.drive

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


class Code(msgspec.Struct, frozen=True, array_like=True):
    """An erasure code: k data shards and m parity shards."""

    k: int
    m: int

    @property
    def n(self) -> int:
        """The number of drives in a partition."""
        return self.k + self.m

    def __str__(self) -> str:
        return f"{self.k}+{self.m}"


class CodeChange(msgspec.Struct, frozen=True, array_like=True):
    """A change of the store's erasure code that is in progress. See cluster.topology.changes.code."""

    target: Code
    former: tuple[Code, ...]  # the other codes that stored bodies may still have
    step: Literal["widening", "recoding", "verifying", "narrowing"] = "widening"


class Resize(msgspec.Struct, frozen=True, array_like=True):
    """A change of the number of a partition's positions. See cluster.topology.changes.resize.

    An ACCEPT needs a majority of the first `old` positions, and one of the first `new`.
    """

    old: int
    new: int
    since: int  # the epoch in which it began
    switched_since: int = 0  # the epoch from which reads use the new positions, or 0


class Partition(msgspec.Struct, frozen=True, array_like=True):
    """The keys whose hashes end with the `bits` bits of `index`, and the erasure set that stores them.

    Shard p of a body is stored at `positions[p]`. A split adds a bit, so one half keeps the index and with it the id.
    While the code changes, there may be more than n positions. All of them hold the records, and each body has its
    shards at the first of them.
    """

    set_id: int  # reserved, and always 0
    positions: tuple[Position, ...]
    code: Code | None = None  # reserved
    is_used: bool = True  # reserved
    index: int = 0
    bits: int = 0  # the same in all partitions
    resize: Resize | None = None

    @property
    def id(self) -> PartitionId:
        """The id of the partition. That of the first one is 0."""
        return PartitionId(self.index << INDEX_SHIFT)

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
