"""Defines the interface of drives: each keeps registers and shards. A drive may be local, remote or simulated.

Register messages are submitted, not awaited: `submit` returns at once, and the reply comes through a callback on the
Trio thread. So one quorum call over six drives costs one task switch and not twelve.
"""

import enum
from collections.abc import Sequence
from typing import NamedTuple, Protocol, TypeAlias

import msgspec

from cluster.base.ids import DataId, DriveId
from cluster.base.wire import Uint63
from cluster.erasure.shard_format import ShardHeader
from cluster.register.messages import ReplyTo, Request
from cluster.register.remote_bodies import ReferenceCheck

Blob: TypeAlias = bytes | bytearray | memoryview
UNLIMITED = 1 << 60  # bytes


class DriveState(enum.Enum):
    """What a drive can do. Only ACTIVE, SLOW, READONLY and CROWDED drives vote (I12)."""

    ACTIVE = "active"
    SLOW = "slow"  # votes and takes shards; the last choice
    READONLY = "readonly"  # full: votes, reads and deletes, but takes no shards
    CROWDED = "crowded"  # hardly space for records: takes nothing new, so that deletes still work
    REBUILDING = "rebuilding"  # takes records and shards, does not vote
    HUNG = "hung"  # a call has timed out: out of service until its calls succeed again
    FAULTY = "faulty"  # an I/O error, corruption or a rollback: out until verified or replaced
    MISSING = "missing"  # the folder is gone, empty or unmounted
    EXHAUSTED = (
        "exhausted"  # not even the index can be written: out of service until there is space
    )
    WRONG = "wrong"  # the folder holds something else, for example another drive

    # Each request asks dozens of times whether a drive's state is in a set, and Enum's own hash is a call of Python.
    __hash__ = object.__hash__


FULL = frozenset({DriveState.READONLY, DriveState.CROWDED})
VOTING = FULL | {DriveState.ACTIVE, DriveState.SLOW}
ANSWERING = VOTING | {DriveState.REBUILDING}  # takes register messages, and reads shards
STAGING = frozenset({DriveState.ACTIVE, DriveState.SLOW, DriveState.REBUILDING})


class DriveError(Exception):
    """The drive could not carry out a request. The caller does without this position."""


class DriveFullError(DriveError):
    """The drive has no space for shards; records and deletes still work."""


class ShardMissingError(DriveError):
    """The drive does not hold the shard (any more)."""


class ShardCorruptError(DriveError):
    """A block of the shard failed its CRC. The drive has recorded the shard as heal debt."""


class DriveUsage(msgspec.Struct, frozen=True, kw_only=True):
    """Bytes of the drive's file system. One that reports no size has a `total` of 0, and UNLIMITED `room`."""

    total: int
    free: int
    room: int  # free bytes for new shards: `free` without the reserve


class ScrubStatus(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """How far the check of all data on a drive is. Times are by its node's wall clock."""

    checked_ms: int | None  # all data was checked or written since; None: some was never checked
    begun_ms: int  # the present walk, or the last one
    share: float  # of the data that it has checked; 1: it is over
    end_ms: int | None  # when it should be over; None: it is, or nobody can tell
    flaws: int  # damaged and missing shards and rows that it has found


class DriveStatus(msgspec.Struct, frozen=True, kw_only=True):
    """What `cluster status` shows about a drive."""

    drive: DriveId
    path: str
    set_id: int
    position: int
    state: DriveState
    reason: str  # why the drive is not ACTIVE, and what to do
    usage: DriveUsage | None
    heal_debt: int | None  # shards known to be missing or bad; None: the drive cannot say
    holds_hints: bool = False  # other drives missed rows, and may lack shards unknown to them
    scrub: ScrubStatus | None = None  # None: unknown
    is_quarantined: bool = False  # it was rolled back, and a forced recovery can take it back


class CommitWatermark(NamedTuple):
    """The last commit that a drive has called durable. Peers store it, to detect a drive that was rolled back."""

    incarnation: Uint63  # another at every opening of the drive
    durable: Uint63  # number of the last durable batch


class Stage(Protocol):
    """A shard that is being written. Only a closed shard survives a power cut; an aborted one is removed."""

    async def write(self, blocks: Sequence[Blob]) -> None:
        """Append the next blocks of this position, in stripe order. All have the same length; the last may be shorter.

        Raises DriveError; the stage cannot be used after that.
        """
        ...

    async def close(self, digests: bytes, last: Sequence[Blob] = ()) -> None:
        """Append the last blocks, and make the shard durable: file, directory and index row.

        `digests`: the concatenated stripe digests. Returns after the index row is committed. Raises DriveError.
        """
        ...

    def abort(self) -> None:
        """Drop the shard, soon; never blocks. Does nothing after close or abort."""
        ...


class LocalShard(Protocol):
    """A shard file on this node, which the caller reads in a thread of its own."""

    def read_cached(self, first: int, into: Sequence[memoryview]) -> bool:
        """Read blocks first, first+1, … from the page cache into these buffers, and check their CRCs.

        Only opening the file may wait for a disk. False: Drive.read_blocks has to read them, and the buffers may hold
        anything.
        """
        ...

    def read_cached_digests(self, stripes: int) -> bytes | None:
        """Read the concatenated stripe digests in the same way; None: Drive.read_digests has to read them."""
        ...

    def read_uncached(
        self, first: int, lengths: Sequence[int], room: memoryview
    ) -> Sequence[memoryview] | None:
        """Read and check blocks past the page cache; None: Drive.read_blocks has to read them.

        They lie in `room` then, which must begin at a page, and have `room_for_pages` bytes.
        """
        ...


class Drive(Protocol):
    """A drive of any node."""

    @property
    def drive_id(self) -> DriveId:
        """The drive's identity, from format.json."""
        ...

    @property
    def state(self) -> DriveState:
        """What the drive can do, as far as this process knows."""
        ...

    @property
    def cost(self) -> float:
        """Distance of the drive: 0 on this node, else about the seconds of a round trip; inf: unreachable now."""
        ...

    def submit(self, request: Request, reply: ReplyTo) -> None:
        """Send a register message to the drive. Never raises, never blocks.

        `reply` is called on the Trio thread, at most once, maybe before submit returns. A dead or hung drive never
        calls it. The queue is bounded: a full one answers Failed at once.
        """
        ...

    def open_stage(self, header: ShardHeader, size_hint: int, *, is_owed: bool = False) -> Stage:
        """Begin a shard, without I/O. Raises DriveFullError or DriveError.

        `is_owed`: the drive should hold this shard. A full drive of this node gives part of its reserve for it, because
        otherwise a full store could not be repaired.

        A shard has one writer at a time: another one is refused until the drive has kept or removed what came first.
        """
        ...

    async def read_blocks(
        self,
        header: ShardHeader,
        first: int,
        lengths: Sequence[int],
        room: memoryview | None = None,
    ) -> Sequence[memoryview]:
        """Read blocks first, first+1, … of a shard, each of the given length, and check their CRCs.

        `room`: at least as much memory as the blocks take, which the drive may use instead of new memory. If the call
        is cancelled or raises another error than ShardMissingError, the drive may go on writing there.

        Raises ShardMissingError, ShardCorruptError (the drive records heal debt durably), DriveError.
        """
        ...

    async def read_digests(self, header: ShardHeader, stripes: int) -> bytes:
        """Read the concatenated 16-byte stripe digests of a shard. Raises like read_blocks."""
        ...

    def find_local(self, header: ShardHeader) -> LocalShard | None:
        """Give access to a shard's file, without I/O; None: the drive has no such files."""
        ...

    async def stat_shard(self, data_id: DataId, position: int) -> int | None:
        """Payload bytes of a durable shard; None: the drive does not hold it."""
        ...

    async def check_references(self, checks: Sequence[ReferenceCheck]) -> None:
        """Store durably that the registers of these bodies, at most 256, have to be asked whether they refer to them.

        Raises DriveError.
        """
        ...

    def report_bad_shard(self, header: ShardHeader, reason: str) -> None:
        """Record heal debt for a shard with wrong content and right CRCs: durable soon. Never blocks."""
        ...

    async def status(self) -> DriveStatus:
        """The drive's status, for people. May read the disk."""
        ...
