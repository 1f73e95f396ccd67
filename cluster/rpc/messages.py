"""The RPC messages between nodes, as specified in docs/formats/rpc.md.

Every message is a pair of a header and a request or reply. An RPC starts with one request. OpenStage is followed by
blocks and a StageClose. Register operations are answered as the drives complete them, in any number of replies.
"""

import enum
from collections.abc import Mapping, Sequence
from typing import Annotated, Any

import msgspec

from cluster.base.ids import DataId, DriveId, RowKey
from cluster.base.path_sizes import SMALL_SHARD_BYTES
from cluster.base.wire import (
    Bytes16,
    CallRefused,
    Header,
    StrictCodec,
    Text,
    Uint16,
    Uint32,
    Uint63,
    Wire,
    WireError,
)
from cluster.drives.disk_errors import DiskErrors
from cluster.drives.drive import (
    Backlog,
    Blob,
    CommitWatermark,
    DriveError,
    DriveFullError,
    DriveState,
    DriveStatus,
    DriveUsage,
    IndexStatus,
    ScrubStatus,
    ShardCorruptError,
    ShardMissingError,
)
from cluster.erasure.shard_format import CRC_BYTES, ShardHeader, block_crcs
from cluster.membership.gossip import Rumors
from cluster.register.fields import MAX_ROW
from cluster.register.messages import Reply, Request
from cluster.register.remote_bodies import ReferenceCheck
from cluster.rpc.framing import MAX_MESSAGE
from cluster.transport.base import Traffic

MAX_BLOCK = 256 << 10  # bytes of one block
MAX_RUN = 1 << 20  # bytes written by one StageBlocks or TransferShards
MAX_READ = 16 << 20  # bytes read by one TransferShards
MAX_TRANSFERS = 32  # operations per TransferShards
MAX_BLOCKS = 4096
MAX_OPERATIONS = 1024  # register operations per message
MAX_NAMES = 256  # document names per message
MAX_BATCH = 2 << 20  # approximate bytes of operations or pages per message

Watermarks = dict[Bytes16, CommitWatermark]  # by drive
_Count = Annotated[int, msgspec.Meta(ge=1, le=32)]
_Lengths = Annotated[
    tuple[Annotated[int, msgspec.Meta(ge=0, le=MAX_BLOCK)], ...],
    msgspec.Meta(min_length=1, max_length=MAX_BLOCKS),
]
_Crcs = Annotated[bytes, msgspec.Meta(max_length=CRC_BYTES * MAX_BLOCKS)]  # see block_crcs
_MasterKey = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
_Name = Annotated[bytes, msgspec.Meta(min_length=1, max_length=256)]
_Bytes = Annotated[bytes, msgspec.Meta(max_length=1 << 20)]
# A body of 5 GiB with one data shard has 1.25 MiB of stripe digests, and a little more if it is encrypted.
_Digests = Annotated[bytes, msgspec.Meta(max_length=3 << 19)]


class ShardName(Wire, frozen=True):
    """The wire form of a ShardHeader."""

    data_id: Bytes16
    owner: Annotated[bytes, msgspec.Meta(max_length=MAX_ROW)]
    position: Annotated[int, msgspec.Meta(ge=0, le=31)]
    k: _Count
    m: Annotated[int, msgspec.Meta(ge=0, le=31)]
    block: Annotated[int, msgspec.Meta(ge=1, le=MAX_BLOCK)]
    codec: Annotated[str, msgspec.Meta(max_length=24)]
    reserved: Uint32 | None = None

    @property
    def header(self) -> ShardHeader:
        """The equivalent ShardHeader. Raises WireError if the position is outside the erasure code."""
        if self.position >= self.k + self.m:
            raise WireError(f"position {self.position} of {self.k}+{self.m}")
        return ShardHeader(
            data_id=DataId(self.data_id),
            owner=RowKey(self.owner),
            position=self.position,
            k=self.k,
            m=self.m,
            block=self.block,
            codec=self.codec,
        )


def check_block_crcs(header: ShardHeader, first: int, blocks: Sequence[Blob], crcs: bytes) -> None:
    """Verifies received blocks, starting at block number `first`. Raises DriveError on a mismatch."""
    if block_crcs(header, first, blocks) != crcs:
        raise DriveError("a block was corrupted in transit")


def pack_shard(header: ShardHeader) -> ShardName:
    """Converts a ShardHeader to its wire form."""
    return ShardName(
        header.data_id,
        header.owner,
        header.position,
        header.k,
        header.m,
        header.block,
        header.codec,
    )


# -- requests


class StoreShard(Wire, frozen=True, tag=50):
    """A shard of one small block that travels with the register operations. It is answered by ShardStored."""

    shard: ShardName
    block: Annotated[bytes, msgspec.Meta(max_length=SMALL_SHARD_BYTES)]
    crc: _Crcs
    digest: Bytes16


class WithdrawRead(Wire, frozen=True, tag=51):
    """Says that the read with this number on the same stream is no longer wanted. It has no answer."""

    number: Uint63


class RegisterCall(Wire, frozen=True):
    """One register message for several drives, each with a number for its answer, or None if none is wanted."""

    drives: Annotated[
        tuple[tuple[Bytes16, Uint63 | None], ...], msgspec.Meta(min_length=1, max_length=256)
    ]
    request: Request | StoreShard | WithdrawRead


class Submit(Wire, frozen=True, tag=1):
    """A batch of register operations, answered by one or more Answers. Further batches follow on the same stream."""

    operations: Annotated[
        tuple[RegisterCall, ...], msgspec.Meta(min_length=1, max_length=MAX_OPERATIONS)
    ]


class OpenStage(Wire, frozen=True, tag=2):
    """A request to write a shard, followed by StageBlocks and StageClose. It ends with Stored or DriveFailure."""

    drive: Bytes16
    shard: ShardName
    size_hint: Uint63
    confirm: bool = False  # requests an early Stored once the drive has reserved space


class ReadBlocks(Wire, frozen=True, tag=1):
    """An operation that reads blocks of a shard. Its result is Blocks, followed by their bytes."""

    drive: Bytes16
    shard: ShardName
    first: Uint32
    lengths: _Lengths
    # Otherwise blocks from the page cache are sent unverified, with their stored CRCs.
    verify: bool = False


class WriteShard(Wire, frozen=True, tag=2):
    """An operation that writes a whole shard. Its result is Stored, once the shard is durable."""

    drive: Bytes16
    shard: ShardName
    size_hint: Uint63
    lengths: _Lengths
    crcs: _Crcs
    digests: _Digests


ShardOperation = ReadBlocks | WriteShard


class TransferShards(Wire, frozen=True, tag=3):
    """Operations on several drives, followed by the blocks of all writes. Each is answered by one Transferred."""

    operations: Annotated[tuple[ShardOperation, ...], msgspec.Meta(min_length=1)]


def fit_one_transfer(operations: Sequence[ShardOperation]) -> bool:
    """Returns whether the operations are within the limits of one TransferShards."""
    read = sum(
        sum(operation.lengths) for operation in operations if isinstance(operation, ReadBlocks)
    )
    written = sum(
        sum(operation.lengths) for operation in operations if isinstance(operation, WriteShard)
    )
    return len(operations) <= MAX_TRANSFERS and read <= MAX_READ and written <= MAX_RUN


class ReadDigests(Wire, frozen=True, tag=4):
    """A request for the stripe digests of a shard. It is answered by Digests."""

    drive: Bytes16
    shard: ShardName
    stripes: Uint32


class StatShard(Wire, frozen=True, tag=5):
    """A request for the size of a shard. It is answered by Size."""

    drive: Bytes16
    data_id: Bytes16
    position: Annotated[int, msgspec.Meta(ge=0, le=31)]


class ReportBadShard(Wire, frozen=True, tag=6):
    """A report that a shard's content is wrong. It is answered by Stored."""

    drive: Bytes16
    shard: ShardName
    reason: Text


class AskStatus(Wire, frozen=True, tag=7):
    """A request for the status of a drive. It is answered by Status."""

    drive: Bytes16


class Ping(Wire, frozen=True, tag=8):
    """A liveness probe that carries the highest watermarks seen for the receiver's drives. It is answered by Pong."""

    watermarks: Watermarks
    is_from_gateway: bool = False  # a gateway's ping does not prove that its storage process is up


class InvalidateDocuments(Wire, frozen=True, tag=9):
    """A request to drop the cached copies of system documents that have changed. It is answered by Invalidated."""

    names: Annotated[tuple[_Name, ...], msgspec.Meta(min_length=1, max_length=MAX_NAMES)]


class FetchSecrets(Wire, frozen=True, tag=30):
    """A request for the secrets that all members share. It is answered by Secrets."""


class CheckReferences(Wire, frozen=True, tag=11):
    """A request to store reference checks on a drive. It is answered by Stored once they are durable."""

    drive: Bytes16
    checks: Annotated[tuple[ReferenceCheck, ...], msgspec.Meta(min_length=1, max_length=256)]


class StopIntent(enum.Enum):
    """The purpose of an AnnounceStop message."""

    ASK = "ask"  # only a query
    PREPARE = "prepare"  # the nodes are about to stop; new uploads should avoid their drives
    MAINTAIN = "maintain"  # like PREPARE, and the nodes are in maintenance
    WITHDRAW = "withdraw"  # the sender's last announcement no longer holds


class AnnounceStop(Wire, frozen=True, tag=12):
    """A query about, or an announcement of, a planned stop of these nodes (ADR 23). It is answered by StopOutlook."""

    nodes: Annotated[tuple[Uint32, ...], msgspec.Meta(max_length=1024)]
    intent: StopIntent


class Forward(Wire, frozen=True, tag=20):
    """A request to run an admin operation that the sender has already authorized. It is answered by Forwarded."""

    route: Text
    body: _Bytes  # the request, as JSON
    caller_kind: Text
    caller_name: Text
    epoch: Uint63  # the receiver first waits for a layout of at least this epoch


class StageBlocks(Wire, frozen=True, tag=1):
    """The lengths and CRCs of the next blocks of a stage, whose bytes follow.

    Each CRC also covers the data id, the position and the block number.
    """

    lengths: _Lengths
    crcs: _Crcs


class StageClose(Wire, frozen=True, tag=2):
    """The last message of a stage, which makes the shard durable."""

    digests: _Digests


class StageFlush(Wire, frozen=True, tag=3):
    """A request for a Stored once the drive has written all earlier blocks, without syncing them."""


# -- replies; those from a drive include its state, which saves the caller a request


class ShardStored(Wire, frozen=True, tag=50):
    """The shard of a StoreShard is durable, unless there is a failure."""

    failure: DriveFailure | None = None


class Answer(Wire, frozen=True):
    """A drive's answer to one operation."""

    number: Uint63  # the number given in RegisterCall
    state: DriveState | None  # None: the node has no such drive
    reply: Reply | ShardStored


class Answers(Wire, frozen=True, tag=1):
    """Answers to the register operations of this RPC, in any order. Each is sent once."""

    answers: tuple[Answer, ...]


class Stored(Wire, frozen=True, tag=2):
    """The request was carried out; its effect is durable where the drive interface promises that."""

    state: DriveState


class Blocks(Wire, frozen=True, tag=3):
    """The lengths and CRCs of the requested blocks, whose bytes follow."""

    state: DriveState
    lengths: _Lengths
    crcs: _Crcs


class Digests(Wire, frozen=True, tag=4):
    """Concatenated stripe digests."""

    state: DriveState
    digests: _Digests


class Size(Wire, frozen=True, tag=5):
    """The payload size of a shard in bytes, or None if the drive does not hold it."""

    state: DriveState
    size: Uint63 | None


class Status(Wire, frozen=True, tag=6):
    """The wire form of a DriveStatus."""

    state: DriveState
    path: Text
    reserved: Uint32  # always 0
    position: Uint16
    reason: Text
    usage: tuple[Uint63, Uint63, Uint63, Uint63] | None  # the first fields of DriveUsage
    missing_shards: Uint63 | None
    holds_hints: bool
    scrub: ScrubStatus | None
    is_quarantined: bool
    backlog: Backlog
    reclaimable: Uint63 = 0  # of DriveUsage
    disk: Uint63 = 0  # of DriveUsage
    state_directory: Text = ""
    errors: DiskErrors | None = None
    lost_ranges: tuple[tuple[RowKey, RowKey], ...] = ()
    index: IndexStatus | None = None


def unpack_status(status: Status, drive: DriveId) -> DriveStatus:
    """Converts a Status reply to a DriveStatus."""
    usage = None
    if status.usage is not None:
        total, free, available, file_system = status.usage
        usage = DriveUsage(
            total=total,
            free=free,
            available=available,
            file_system=file_system,
            disk=status.disk,
            reclaimable=status.reclaimable,
        )
    return DriveStatus(
        drive=drive,
        path=status.path,
        position=status.position,
        state=status.state,
        reason=status.reason,
        usage=usage,
        missing_shards=status.missing_shards,
        holds_hints=status.holds_hints,
        scrub=status.scrub,
        is_quarantined=status.is_quarantined,
        backlog=status.backlog,
        state_directory=status.state_directory,
        errors=status.errors,
        index=status.index,
        lost_ranges=status.lost_ranges,
    )


def pack_status(status: DriveStatus) -> Status:
    """Converts a DriveStatus to its wire form. Texts are truncated to 1,024 characters."""
    usage = status.usage
    sizes = None
    if usage is not None:
        sizes = usage.total, usage.free, usage.available, usage.file_system
    return Status(
        state=status.state,
        path=status.path[:1024],
        reserved=0,
        position=status.position,
        reason=status.reason[:1024],
        usage=sizes,
        missing_shards=status.missing_shards,
        holds_hints=status.holds_hints,
        scrub=status.scrub,
        is_quarantined=status.is_quarantined,
        backlog=status.backlog,
        reclaimable=0 if usage is None else usage.reclaimable,
        disk=0 if usage is None else usage.disk,
        state_directory=status.state_directory[:1024],
        errors=status.errors,
        lost_ranges=status.lost_ranges,
        index=status.index,
    )


class Pong(Wire, frozen=True, tag=7):
    """The states and watermarks of the node's drives, its clock, and its gossip."""

    states: dict[Bytes16, DriveState]
    watermarks: Watermarks
    wall_ms: Uint63  # the node's wall clock
    jumped_ms: int  # see ClockReading
    rumors: Rumors
    may_be_copy: bool = False  # see cluster.node.copies.suspicion
    waiting_thousandths: Uint63 = 0  # this and the next field are a NodeLoad
    is_repairing: bool = False
    downtime_ms: Uint63 = 0  # see ClockReading


class FailureKind(enum.Enum):
    """The wire form of the DriveError classes. See ERRORS."""

    FULL = "full"
    MISSING = "missing"
    CORRUPT = "corrupt"
    FAILED = "failed"


ERRORS: dict[FailureKind, type[DriveError]] = {
    FailureKind.FULL: DriveFullError,
    FailureKind.MISSING: ShardMissingError,
    FailureKind.CORRUPT: ShardCorruptError,
    FailureKind.FAILED: DriveError,  # must be last, since pack_error takes the first match
}


class DriveFailure(Wire, frozen=True, tag=8):
    """The drive could not carry out the request."""

    kind: FailureKind
    reason: Text
    state: DriveState | None  # None: the node has no such drive


ShardResult = Stored | Blocks | DriveFailure


class Transferred(Wire, frozen=True, tag=10):
    """The result of one operation of a TransferShards. Results are sent in the order in which they complete."""

    index: Uint16
    result: ShardResult


def pack_error(error: DriveError, state: DriveState) -> DriveFailure:
    """Converts a DriveError to its wire form."""
    kind = next(kind for kind, known in ERRORS.items() if isinstance(error, known))
    return DriveFailure(kind, str(error)[:1024], state)


class Invalidated(Wire, frozen=True, tag=9):
    """The node has dropped its copies of the documents."""


class Secrets(Wire, frozen=True, tag=30):
    """The secrets that a node holds. The caller finds out which of them are the cluster's."""

    master_keys: Annotated[tuple[_MasterKey, ...], msgspec.Meta(max_length=8)] = ()
    # The certificate and the key of each certificate authority, as PEM.
    authorities: Annotated[tuple[tuple[bytes, bytes], ...], msgspec.Meta(max_length=2)] = ()

    def __repr__(self) -> str:
        return "Secrets(…)"


class StopOutlook(Wire, frozen=True, tag=12):
    """A node's view of whether other nodes can stop safely."""

    leaving: tuple[Uint32, ...]  # nodes for which it holds an announcement
    down: tuple[Bytes16, ...]  # drives of the layout that it cannot use
    uploads: Uint32  # its uploads in flight that began before the sender's announcement
    settle_ms: Uint32  # until all shards that its uploads skipped are queued for repair
    has_checks: bool  # reserved, and always false
    slow: tuple[Bytes16, ...] = ()  # drives that its uploads leave out for being far slower
    left_out: Mapping[Bytes16, Uint32] = {}  # milliseconds since it last wrote without each drive
    queued: Uint32 = 0  # its uploads that wait for admission
    warnings: tuple[str, ...] = ()  # for the status, which only this node knows of


class Forwarded(Wire, frozen=True, tag=20):
    """The result of an admin operation: an HTTP status, and the response as JSON or the text of the error."""

    status: Uint16
    body: bytes
    epoch: Uint63  # of the node's layout after the operation


# Requests that each use a stream of their own.
SingleRequest = (
    OpenStage
    | TransferShards
    | ReadDigests
    | StatShard
    | ReportBadShard
    | AskStatus
    | Ping
    | InvalidateDocuments
    | FetchSecrets
    | CheckReferences
    | AnnounceStop
    | Forward
)
NodeRequest = Submit | SingleRequest
StageMessage = StageBlocks | StageClose | StageFlush
NodeReply = (
    CallRefused
    | Answers
    | Stored
    | Transferred
    | Digests
    | Size
    | Status
    | Pong
    | DriveFailure
    | Invalidated
    | Secrets
    | StopOutlook
    | Forwarded
)


def traffic_of(request: NodeRequest) -> Traffic:
    """Returns the connection that a request uses. Large payloads in either direction have one of their own."""
    return Traffic.SHARDS if isinstance(request, OpenStage | TransferShards) else Traffic.CALLS


class RequestMessage(Wire, frozen=True):
    """A request with its header."""

    header: Header
    request: NodeRequest


class ReplyMessage(Wire, frozen=True):
    """A reply with its header."""

    header: Header
    reply: NodeReply


REQUESTS: StrictCodec[RequestMessage] = StrictCodec(RequestMessage, MAX_MESSAGE)
REPLIES: StrictCodec[ReplyMessage] = StrictCodec(ReplyMessage, MAX_MESSAGE)
STAGES: StrictCodec[Any] = StrictCodec(StageMessage, 2 << 20)  # type: ignore[arg-type]
