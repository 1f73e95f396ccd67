"""Defines the messages between nodes: requests to their drives, and the replies (docs/formats/rpc.md). Pure.

Every message is [header, request or reply]. A call begins with one request. A stage continues with blocks and the
close. Register operations are answered as the drives answer, in any number of replies.
"""

import enum
from collections.abc import Sequence
from typing import Annotated, Any

import msgspec

from cluster.base.ids import DataId, DriveId, RowKey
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
from cluster.drives.drive import (
    Blob,
    CommitWatermark,
    DriveError,
    DriveFullError,
    DriveState,
    DriveStatus,
    DriveUsage,
    ScrubStatus,
    ShardCorruptError,
    ShardMissingError,
)
from cluster.drives.remote.register_codec import MAX_ROW, ReplyTwin, RequestTwin
from cluster.erasure.shard_format import ShardHeader, block_crc
from cluster.membership.gossip import Rumors
from cluster.register.remote_bodies import ReferenceCheck
from cluster.transport.rpc.framing import MAX_MESSAGE

MAX_BLOCK = 256 << 10  # bytes of one block
MAX_RUN = 512 << 10  # bytes of blocks in one announcement: the stream's credit holds two runs
MAX_READ = 16 << 20
MAX_BLOCKS = 4096
MAX_OPERATIONS = 1024  # register operations of one call
MAX_NAMES = 256  # document names of one call
MAX_BATCH = 2 << 20  # bytes, roughly, of the operations or pages in one message

Watermarks = dict[Bytes16, CommitWatermark]  # by drive
_Count = Annotated[int, msgspec.Meta(ge=1, le=32)]
_Lengths = Annotated[
    tuple[Annotated[int, msgspec.Meta(ge=0, le=MAX_BLOCK)], ...],
    msgspec.Meta(min_length=1, max_length=MAX_BLOCKS),
]
_Crcs = Annotated[
    tuple[Annotated[bytes, msgspec.Meta(min_length=4, max_length=4)], ...],
    msgspec.Meta(max_length=MAX_BLOCKS),
]
_Name = Annotated[bytes, msgspec.Meta(min_length=1, max_length=256)]
_Bytes = Annotated[bytes, msgspec.Meta(max_length=1 << 20)]


class ShardName(Wire, frozen=True):
    """A ShardHeader as it is sent."""

    data_id: Bytes16
    owner: Annotated[bytes, msgspec.Meta(max_length=MAX_ROW)]
    position: Annotated[int, msgspec.Meta(ge=0, le=31)]
    k: _Count
    m: Annotated[int, msgspec.Meta(ge=0, le=31)]
    block: Annotated[int, msgspec.Meta(ge=1, le=MAX_BLOCK)]
    codec: Annotated[str, msgspec.Meta(max_length=24)]
    home: Uint32 | None = None

    @property
    def header(self) -> ShardHeader:
        """The ShardHeader. Raises WireError for a position that the code does not have."""
        if self.position >= self.k + self.m:
            raise WireError(f"position {self.position} of {self.k}+{self.m}")
        return ShardHeader(
            data_id=DataId(self.data_id), owner=RowKey(self.owner), position=self.position,
            k=self.k, m=self.m, block=self.block, codec=self.codec, home=self.home,
        )  # fmt: skip


def block_crcs(header: ShardHeader, first: int, blocks: Sequence[Blob]) -> tuple[bytes, ...]:
    """The CRCs of a run of blocks that begins at block `first`. They are sent before the blocks."""
    return tuple(
        block_crc(header.data_id, header.position, number, block)
        for number, block in enumerate(blocks, first)
    )


def cut_blocks(
    header: ShardHeader, first: int, lengths: Sequence[int], crcs: Sequence[bytes], body: memoryview
) -> list[memoryview]:
    """Cut a received run into its blocks, and check their CRCs. Raises DriveError for a damaged block."""
    blocks, at = [], 0
    for number, (length, crc) in enumerate(zip(lengths, crcs, strict=False), first):
        block = body[at : at + length]
        if block_crc(header.data_id, header.position, number, block) != crc:
            raise DriveError(f"block {number} was damaged on its way")
        blocks.append(block)
        at += length
    return blocks


def pack_shard(header: ShardHeader) -> ShardName:
    """Pack a ShardHeader for a message."""
    return ShardName(
        header.data_id, header.owner, header.position, header.k, header.m, header.block, header.codec,
        header.home,
    )  # fmt: skip


# -- requests


class RegisterCall(Wire, frozen=True):
    """One register message for some of the node's drives, with the number of each answer; None: nobody waits."""

    drives: Annotated[
        tuple[tuple[Bytes16, Uint63 | None], ...], msgspec.Meta(min_length=1, max_length=256)
    ]
    request: RequestTwin


class Submit(Wire, frozen=True, tag=1):
    """Register operations. Answered by Answers, as the drives answer. The call goes on with the next Submit."""

    operations: Annotated[
        tuple[RegisterCall, ...], msgspec.Meta(min_length=1, max_length=MAX_OPERATIONS)
    ]


class OpenStage(Wire, frozen=True, tag=2):
    """Begin a shard. StageBlocks and StageClose follow. The last answer is Stored or DriveFailure."""

    drive: Bytes16
    shard: ShardName
    size_hint: Uint63
    confirm: bool = False  # a first Stored says at once that the drive has space for the shard


class ReadBlocks(Wire, frozen=True, tag=3):
    """Read blocks of a shard. Answered by Blocks and their bytes."""

    drive: Bytes16
    shard: ShardName
    first: Uint32
    lengths: _Lengths


class ReadDigests(Wire, frozen=True, tag=4):
    """Read the stripe digests of a shard. Answered by Digests."""

    drive: Bytes16
    shard: ShardName
    stripes: Uint32


class StatShard(Wire, frozen=True, tag=5):
    """Ask for the size of a shard. Answered by Size."""

    drive: Bytes16
    data_id: Bytes16
    position: Annotated[int, msgspec.Meta(ge=0, le=31)]


class ReportBadShard(Wire, frozen=True, tag=6):
    """Report that the content of a shard is wrong. Answered by Stored."""

    drive: Bytes16
    shard: ShardName
    reason: Text


class AskStatus(Wire, frozen=True, tag=7):
    """Ask for the status of a drive. Answered by Status."""

    drive: Bytes16


class Ping(Wire, frozen=True, tag=8):
    """Check that the node answers, and send it the highest watermarks that its drives have told. Answered by Pong."""

    watermarks: Watermarks
    is_from_gateway: bool = (
        False  # then it does not show that the storage process of its node is up
    )


class InvalidateDocuments(Wire, frozen=True, tag=9):
    """Tell that these system documents have changed: the node drops its cached copies. Answered by Invalidated."""

    names: Annotated[tuple[_Name, ...], msgspec.Meta(min_length=1, max_length=MAX_NAMES)]


class CheckReferences(Wire, frozen=True, tag=11):
    """Store bodies whose registers have to be asked whether they refer to them.

    Answered by Stored once that is durable.
    """

    drive: Bytes16
    checks: Annotated[tuple[ReferenceCheck, ...], msgspec.Meta(min_length=1, max_length=256)]


class StopIntent(enum.Enum):
    """What the sender of AnnounceStop wants."""

    ASK = "ask"  # nothing but the answer
    PREPARE = "prepare"  # the nodes are about to stop: new uploads should do without their drives
    MAINTAIN = "maintain"  # the same, and they are in maintenance
    WITHDRAW = "withdraw"  # the sender's last announcement no longer holds


class AnnounceStop(Wire, frozen=True, tag=12):
    """Ask about a stop of these nodes, or announce it. Answered by StopOutlook."""

    nodes: Annotated[tuple[Uint32, ...], msgspec.Meta(max_length=1024)]
    intent: StopIntent


class Forward(Wire, frozen=True, tag=20):
    """Execute an admin operation for a caller whom the sender has authorized. Answered by Forwarded."""

    route: Text
    body: _Bytes  # the request, as JSON
    caller_kind: Text
    caller_name: Text
    epoch: Uint63  # the receiver first waits for a layout of at least this epoch


class StageBlocks(Wire, frozen=True, tag=1):
    """Announce the next blocks of a stage; their bytes follow. A CRC also covers data id, position and block number."""

    lengths: _Lengths
    crcs: _Crcs


class StageClose(Wire, frozen=True, tag=2):
    """Make the shard durable."""

    digests: _Bytes


# -- replies; each tells the drive's state, which saves the caller a request


class Answer(Wire, frozen=True):
    """A drive's answer to one operation."""

    number: Uint63  # see RegisterCall
    state: DriveState | None  # None: the node has no such drive
    reply: ReplyTwin


class Answers(Wire, frozen=True, tag=1):
    """Answers to operations of this call, in any order. Each comes once."""

    answers: tuple[Answer, ...]


class Stored(Wire, frozen=True, tag=2):
    """The request was carried out; its effect is durable where the drive interface promises that."""

    state: DriveState


class Blocks(Wire, frozen=True, tag=3):
    """The requested blocks; their bytes follow."""

    state: DriveState
    lengths: _Lengths
    crcs: _Crcs


class Digests(Wire, frozen=True, tag=4):
    """Concatenated stripe digests."""

    state: DriveState
    digests: _Bytes


class Size(Wire, frozen=True, tag=5):
    """Payload bytes of a shard; None: the drive does not hold it."""

    state: DriveState
    size: Uint63 | None


class Status(Wire, frozen=True, tag=6):
    """A DriveStatus as it is sent."""

    state: DriveState
    path: Text
    set_id: Uint32
    position: Uint16
    reason: Text
    usage: tuple[Uint63, Uint63, Uint63] | None  # total, free, room
    heal_debt: Uint63 | None
    holds_hints: bool
    scrub: ScrubStatus | None
    is_quarantined: bool


def unpack_status(status: Status, drive: DriveId) -> DriveStatus:
    """The DriveStatus of a drive from a reply."""
    usage = None
    if status.usage is not None:
        total, free, room = status.usage
        usage = DriveUsage(total=total, free=free, room=room)
    return DriveStatus(
        drive=drive, path=status.path, set_id=status.set_id, position=status.position, state=status.state,
        reason=status.reason, usage=usage, heal_debt=status.heal_debt, holds_hints=status.holds_hints,
        scrub=status.scrub, is_quarantined=status.is_quarantined,
    )  # fmt: skip


def pack_status(status: DriveStatus) -> Status:
    """Pack a DriveStatus for a reply."""
    usage = status.usage
    return Status(
        status.state, status.path[:1024], status.set_id, status.position, status.reason[:1024],
        None if usage is None else (usage.total, usage.free, usage.room), status.heal_debt,
        status.holds_hints, status.scrub, status.is_quarantined,
    )  # fmt: skip


class Pong(Wire, frozen=True, tag=7):
    """The states and watermarks of the node's drives, its clock, and its gossip."""

    states: dict[Bytes16, DriveState]
    watermarks: Watermarks
    wall_ms: Uint63  # the node's wall clock
    jumped_ms: int  # see ClockReading
    rumors: Rumors


class FailureKind(enum.Enum):
    """The errors of the drive interface, see ERRORS."""

    FULL = "full"
    MISSING = "missing"
    CORRUPT = "corrupt"
    FAILED = "failed"


ERRORS: dict[FailureKind, type[DriveError]] = {
    FailureKind.FULL: DriveFullError,
    FailureKind.MISSING: ShardMissingError,
    FailureKind.CORRUPT: ShardCorruptError,
    FailureKind.FAILED: DriveError,  # the base class: last, because pack_error takes the first match
}


class DriveFailure(Wire, frozen=True, tag=8):
    """The drive could not carry out the request."""

    kind: FailureKind
    reason: Text
    state: DriveState | None  # None: the node has no such drive


def pack_error(error: DriveError, state: DriveState) -> DriveFailure:
    """Pack an error of a drive for a reply."""
    kind = next(kind for kind, known in ERRORS.items() if isinstance(error, known))
    return DriveFailure(kind, str(error)[:1024], state)


class Invalidated(Wire, frozen=True, tag=9):
    """The node has dropped its copies of the documents."""


class StopOutlook(Wire, frozen=True, tag=12):
    """What the node knows that bears on a stop of other nodes."""

    leaving: tuple[Uint32, ...]  # nodes for which it holds an announcement
    down: tuple[Bytes16, ...]  # drives of the layout that it cannot use
    uploads: Uint32  # its uploads in flight that began before the sender's announcement
    settle_ms: Uint32  # until the drives know of all shards that its uploads have left out
    has_checks: bool  # for ASK: its reference checks may yet show that a shard is missing


class Forwarded(Wire, frozen=True, tag=20):
    """The result of an admin operation: an HTTP status, and the response as JSON or the text of the error."""

    status: Uint16
    body: bytes
    epoch: Uint63  # of the node's layout after the operation


# Requests with large bodies, in either direction: they use the connection for shards.
BULK = (OpenStage, ReadBlocks)

# Requests that have a call of their own.
SingleRequest = (
    OpenStage
    | ReadBlocks
    | ReadDigests
    | StatShard
    | ReportBadShard
    | AskStatus
    | Ping
    | InvalidateDocuments
    | CheckReferences
    | AnnounceStop
    | Forward
)
NodeRequest = Submit | SingleRequest
StageMessage = StageBlocks | StageClose
NodeReply = (
    CallRefused
    | Answers
    | Stored
    | Blocks
    | Digests
    | Size
    | Status
    | Pong
    | DriveFailure
    | Invalidated
    | StopOutlook
    | Forwarded
)


class RequestMessage(Wire, frozen=True):
    """The first message of a call."""

    header: Header
    request: NodeRequest


class ReplyMessage(Wire, frozen=True):
    """Every message of the node that answers."""

    header: Header
    reply: NodeReply


REQUESTS: StrictCodec[RequestMessage] = StrictCodec(RequestMessage, MAX_MESSAGE)
REPLIES: StrictCodec[ReplyMessage] = StrictCodec(ReplyMessage, MAX_MESSAGE)
STAGES: StrictCodec[Any] = StrictCodec(StageMessage, 2 << 20)  # type: ignore[arg-type]
