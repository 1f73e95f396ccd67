"""The interface of a drive, which stores registers and shards and may be local, remote or simulated.

Register messages use callbacks rather than `await` (ADR 4). `submit` returns at once, and the reply is delivered on the
Trio thread, so a quorum round over six drives costs one task switch instead of twelve.
"""

import enum
from collections.abc import Mapping, Sequence
from typing import NamedTuple, Protocol

import msgspec

from cluster.base.ids import DataId, DriveId, RowKey
from cluster.base.wire import Uint63
from cluster.drives.disk_errors import DiskErrors
from cluster.drives.inflow import Inflow
from cluster.erasure.shard_format import ShardHeader
from cluster.register.messages import ReplyTo, Request, Withdraw
from cluster.register.remote_bodies import ReferenceCheck

type Blob = bytes | bytearray | memoryview
UNLIMITED = 1 << 60  # bytes
SHARD_MISSING = "missing"  # the reason for `report_bad_shard` after a ShardMissingError


class DriveState(enum.Enum):
    """The service state of a drive. Only ACTIVE, READONLY and OUT_OF_SPACE drives vote (I12)."""

    ACTIVE = "active"
    READONLY = "readonly"  # full; votes, reads and deletes, but accepts no shards
    # out of space even for records; refuses all new data so that deletes still work
    OUT_OF_SPACE = "out_of_space"
    REBUILDING = "rebuilding"  # accepts records and shards, but does not vote
    HUNG = "hung"  # a system call timed out; out of service until it returns
    FAULTY = "faulty"  # I/O error, corruption or rollback; out until verified or replaced
    MISSING = "missing"  # the directory is gone, empty or unmounted
    EXHAUSTED = "exhausted"  # even the index cannot be written; out of service until space is freed
    WRONG = "wrong"  # the directory holds something else, such as another drive
    MOVING = "moving"  # out of service while its index is copied to another disk

    # Each request tests set membership of states dozens of times, and Enum's own hash is slow Python code.
    __hash__ = object.__hash__


FULL = frozenset({DriveState.READONLY, DriveState.OUT_OF_SPACE})
VOTING = FULL | {DriveState.ACTIVE}
ANSWERING = VOTING | {DriveState.REBUILDING}  # handles register messages and all shard reads
# A drive in these states may serve shard files, which need no index. A read-only directory is WRONG.
SERVING_FILES = ANSWERING | {
    DriveState.FAULTY,
    DriveState.EXHAUSTED,
    DriveState.WRONG,
    DriveState.MOVING,
}
STAGING = frozenset({DriveState.ACTIVE, DriveState.REBUILDING})


class DriveError(Exception):
    """The drive could not carry out a request. The caller should continue without it."""


class DriveFullError(DriveError):
    """The drive has no space for shards; records and deletes still work."""


class DriveBusyError(DriveError):
    """The drive's node has too many RPCs in progress. That is no reason to write without the drive."""


class ShardMissingError(DriveError):
    """The drive does not hold the shard."""


class ShardCorruptError(DriveError):
    """The shard failed verification. The drive has queued it for repair."""


class DriveUsage(msgspec.Struct, frozen=True, kw_only=True):
    """The size of a drive's file system in bytes. If it reports no size, `total` is 0 and `available` is UNLIMITED."""

    total: int
    free: int
    available: int  # bytes available for new shards: `free` minus the reserve
    # Equal for drives that share their space, on any nodes; 0 if it is unknown.
    file_system: int = 0
    # Equal for drives that fail together because their file systems are on one disk; 0 if it is unknown.
    disk: int = 0
    # The free pages of the index that have yet to be returned to the file system.
    reclaimable: int = 0


class IndexStatus(msgspec.Struct, frozen=True, array_like=True):
    """Where a drive's external index is. The numbers are as in DriveUsage."""

    directory: str  # as in node.index_directories
    disk: Uint63
    total: Uint63
    free: Uint63
    errors: DiskErrors | None = None  # those that this drive has met there


class ScrubStatus(msgspec.Struct, frozen=True, array_like=True):
    """The progress of a drive's scrub. Times are milliseconds on its node's wall clock."""

    checked_ms: int | None  # all data was verified or written since then; None if unknown
    begun_ms: int  # start of the current or most recent scrub; 0 before the first
    share: float  # fraction of the data verified; 1 when finished
    end_ms: int | None  # estimated end; None if finished or unknown
    corruptions: int  # corrupt or missing shards, rows, pages and files found
    needed_seconds: int = 0  # the estimated working time of a whole scrub; 0 if unknown
    is_window_too_short: bool = False
    verified_bytes: int | None = None  # in this scrub
    verified_shards: int | None = None  # likewise; None if it was resumed after a restart


SAMPLED_HINTS = 1024  # for one status


class Backlog(msgspec.Struct, frozen=True, array_like=True):
    """What a drive's hints, repair queue and garbage concern. Times are hybrid times in milliseconds."""

    hints: Uint63 = 0  # how many were examined
    oldest_hint_ms: Uint63 = 0  # of their writes; 0 if there are none, or too many to examine
    # These two are always 0, for "unknown". They only keep their places in the message.
    oldest_repair_ms: Uint63 = 0
    oldest_commit_ms: Uint63 = 0
    # The entries of the repair queue whose shards are moving here from another drive.
    moving: Uint63 = 0
    # The drives for which a sample of the hints are, each with the time of the oldest write that it has missed.
    behind: Mapping[DriveId, Uint63] = {}
    garbage_bytes: Uint63 | None = None  # an estimate, which is only displayed

    @property
    def names_all_behind(self) -> bool:
        """Whether the sample has included all hints, so that no drive outside `behind` has one."""
        return bool(self.behind) and self.hints <= SAMPLED_HINTS


class DriveStatus(msgspec.Struct, frozen=True, kw_only=True):
    """What `cluster status` shows about a drive."""

    drive: DriveId
    path: str
    position: int  # it only fills a field of the RPC; use Layout.positions_of
    state: DriveState
    reason: str  # why the drive is not ACTIVE, and what to do
    usage: DriveUsage | None
    missing_shards: int | None  # length of the repair queue, or None if unavailable
    holds_hints: bool = False  # other drives missed rows and may lack shards without knowing it
    backlog: Backlog = Backlog()
    scrub: ScrubStatus | None = None  # None if unknown
    is_quarantined: bool = False  # rolled back; a forced recovery can readmit it
    state_directory: str = ""  # the path of its node's state directory, if that is on the same disk
    errors: DiskErrors | None = None  # None if unknown
    index: IndexStatus | None = None  # None if it is on the drive, or the drive is out of service
    # The first few ranges [start, stop) of rows that its index has lost (ADR 84).
    lost_ranges: tuple[tuple[RowKey, RowKey], ...] = ()
    last_path: str = ""  # if its node does not answer, the path that it has last reported

    @classmethod
    def missing(cls, drive: DriveId, reason: str) -> DriveStatus:
        """Returns the status of a drive about which nothing is known."""
        return cls(
            drive=drive,
            path="-",
            position=0,
            usage=None,
            missing_shards=None,
            state=DriveState.MISSING,
            reason=reason,
        )


class CommitWatermark(NamedTuple):
    """The last commit that a drive has reported as durable. Peers store it to detect a rollback of the drive."""

    incarnation: Uint63  # changes each time the drive is opened
    durable: Uint63  # number of the last durable batch


class Stage(Protocol):
    """A shard that is being written. It is durable only after `close`, and is removed if it is aborted."""

    async def write(self, blocks: Sequence[Blob]) -> None:
        """Appends blocks in stripe order. All blocks have the same length, except that the last may be shorter.

        It may return while the blocks are still in transit. Without blocks, it waits until the drive has admitted the
        shard and has written all earlier blocks. Raises DriveError, after which the stage is unusable.
        """
        ...

    async def close(self, digests: bytes, last: Sequence[Blob] = ()) -> None:
        """Appends the `last` blocks, and makes the shard durable. The index row of a file may follow (ADR 34).

        `digests` holds the concatenated stripe digests. Raises DriveError.
        """
        ...

    def abort(self) -> None:
        """Discards the shard in the background, without blocking. It has no effect after `close` or `abort`."""
        ...


class LocalShard(Protocol):
    """A shard file on this node. Its cached reads never wait for the disk, so the Trio thread may call them."""

    def read_cached(self, first: int, into: Sequence[memoryview]) -> bytes | None:
        """Reads consecutive blocks from the page cache into the given buffers, and returns their stored CRCs.

        The blocks are not verified. If this returns None, or if the CRCs differ from `block_crcs`, the caller must fall
        back to Drive.read_blocks, which records any corruption.
        """
        ...

    def read_cached_digests(self, stripes: int) -> bytes | None:
        """Returns the stripe digests from the page cache, or None if the caller must use Drive.read_digests."""
        ...

    def locate(self) -> int:
        """Returns a number by which the files of a drive sort as they lie on its disk.

        It must run in a worker thread.
        """
        ...

    def read_uncached(
        self, first: int, lengths: Sequence[int], buffer: memoryview
    ) -> Sequence[memoryview] | None:
        """Reads and verifies blocks with direct I/O, or returns None if the caller must use Drive.read_blocks.

        It must run in a worker thread. The blocks are slices of `buffer`, which must be page-aligned and have the size
        given by `direct_io_buffer_size`.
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
        """The drive's state, as far as this process knows."""
        ...

    @property
    def inflow(self) -> Inflow | None:
        """The measurements of the link from the drive's node, or None if no network lies in between."""
        ...

    @property
    def cost(self) -> float:
        """The approximate round-trip time in seconds: 0 for a local drive, and infinite for an unreachable one."""
        ...

    def submit(self, request: Request, reply: ReplyTo) -> Withdraw | None:
        """Sends a register message to the drive. It never raises or blocks.

        `reply` is called at most once, on the Trio thread, possibly before `submit` returns. A dead or hung drive may
        never call it. If the drive's queue is full, the reply is an immediate Failed.

        For a read that has to wait, it may return a function that withdraws the request.
        """
        ...

    def open_stage(self, header: ShardHeader, size_hint: int, *, for_repair: bool = False) -> Stage:
        """Starts writing a shard, without performing any I/O.

        Args:
            header: Identifies the shard.
            size_hint: The expected size in bytes, for which space is reserved.
            for_repair: Whether this is the repair of a missing shard. A full local drive gives up part of its reserve
                for repairs, because a full store could otherwise never be repaired.

        Raises:
            DriveFullError: The drive has no space for the shard.
            DriveError: The drive is out of service, or an earlier stage of the same shard has not been committed or
                cleaned up yet.
        """
        ...

    async def read_blocks(
        self,
        header: ShardHeader,
        first: int,
        lengths: Sequence[int],
        into: Sequence[memoryview] | None = None,
    ) -> Sequence[memoryview]:
        """Reads consecutive blocks of a shard and verifies their CRCs.

        Args:
            header: Identifies the shard.
            first: The number of the first block.
            lengths: The length of each block in bytes.
            into: Optional buffers of these lengths. The drive may fill them and return `into` instead of allocating.
                After a cancellation or any error but ShardMissingError, the drive may still be writing to them.

        Raises:
            ShardMissingError: The drive does not hold the shard.
            ShardCorruptError: The shard is corrupt. The drive queues it for repair.
            DriveError: The drive is unavailable.
        """
        ...

    async def read_digests(self, header: ShardHeader, stripes: int) -> bytes:
        """Returns the concatenated 16-byte stripe digests of a shard. See `read_blocks` for errors."""
        ...

    def find_local(self, header: ShardHeader) -> LocalShard | None:
        """Returns a handle on the shard's file without any I/O, or None if direct file access is not possible."""
        ...

    async def stat_shard(self, data_id: DataId, position: int) -> int | None:
        """Returns the payload size of a durable shard in bytes, or None if the drive does not hold it.

        It also tells the drive that the body is in use, so that no write displaces it for a minute.
        Raises DriveError if the drive cannot tell, as when it has yet to verify a file that its index does not know.
        """
        ...

    async def check_references(self, checks: Sequence[ReferenceCheck]) -> None:
        """Durably stores up to 256 reference checks for the drive to run later. Raises DriveError."""
        ...

    def report_bad_shard(self, header: ShardHeader, reason: str) -> None:
        """Queues a shard for repair whose CRCs are valid but whose content is wrong, or that a read did not find.

        It does not block.
        """
        ...

    async def status(self) -> DriveStatus:
        """Returns the drive's status for display. This may access the disk."""
        ...
