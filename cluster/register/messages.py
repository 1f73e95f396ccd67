"""The requests that coordinators send to acceptors, and their replies.

Every request goes through the drive interface, even within one process, so that tests can delay, drop and duplicate it.
`epoch` is the layout epoch. `bucket_epoch` is the packed era and epoch of the row's bucket (see cluster.register.eras),
or 0 for system registers. A drive that may not vote replies NotVoting, and never reports a row as absent (I12).

`key_space` is the KeySpace of the rows. A drive tells it from their keys, but the field is part of the format. A
request for a range concerns all partitions of its key space in which the drive votes.

The messages are encoded as they are declared. Their tags must never be changed or reused.

The bounds of the fields are in cluster.register.fields. The messages of background work are in
cluster.register.anti_entropy, and the unions Request and Reply below list all of them.
"""

import enum
import functools
from collections.abc import Callable, Mapping, Sequence
from typing import Self

import msgspec

from cluster.base.clock import Ballot
from cluster.base.path_sizes import FEW_PACKETS
from cluster.base.wire import Wire
from cluster.register.anti_entropy import (
    DropFences,
    DropHints,
    DropMissingShards,
    DropUnneeded,
    FindLacking,
    GetBallots,
    HeldBallots,
    HoldingsReport,
    Install,
    Lacking,
    ListHints,
    ListMissing,
    ListMissingShards,
    ListRows,
    ListShards,
    MissingRows,
    MissingShardPage,
    Purge,
    RaiseFloor,
    ReadHoldings,
    RowChanged,
    RowPage,
    Sync,
    SyncPage,
)
from cluster.register.changes import DropChanges
from cluster.register.counts import DriveCounts, ReadCounts
from cluster.register.fields import (
    PackedBallot,
    WireBodies,
    WireBodyId,
    WireBucket,
    WireBytes,
    WireInt,
    WireLimit,
    WirePosition,
    WireRow,
)
from cluster.register.records import BodyId, KeyState, Register, encode_state


class _Routed(Wire, frozen=True, dict=True):
    """A small request that uses the same connection as a related one, to stay in order or to share its message.

    A PREPARE or a LEARN follows the ACCEPT of its write, and a Query the others of its read. `is_bulk` says whether
    that is the connection for shards (ADR 76). It is not a field, and is not sent.
    """

    is_bulk = False

    def routed(self, *, is_bulk: bool) -> Self:
        """Chooses the connection for a new message, and returns the message."""
        vars(self)["is_bulk"] = is_bulk  # the struct is frozen, so it cannot be assigned
        return self


class Prepare(_Routed, frozen=True, kw_only=True, tag=1):
    """Paxos phase 1: asks the drive to promise to accept nothing below `ballot`, and to return its accepted state."""

    row: WireRow
    ballot: Ballot
    epoch: WireInt
    bucket_epoch: WireInt
    key_space: WireInt = -1


class StoredState(msgspec.Struct, frozen=True):
    """A proposed state, together with the values that every drive would otherwise have to derive from it."""

    register: Register
    encoded: bytes
    body_ids: frozenset[BodyId]
    names_data: bool


class Accept(Wire, frozen=True, kw_only=True, eq=False, dict=True, tag=2):
    """Paxos phase 2: asks the drive to accept `state` at `ballot`.

    `bodies` holds the body rows that the state introduces, or all of its body rows after a NeedBodies reply.
    """

    row: WireRow
    ballot: Ballot
    epoch: WireInt
    bucket_epoch: WireInt
    base: Ballot  # ballot of the state that this one was derived from
    state: KeyState
    bodies: WireBodies = msgspec.field(default_factory=dict)
    key_space: WireInt = -1

    @functools.cached_property
    def stored(self) -> StoredState:
        """The state in its stored form, computed once for all drives that receive this message."""
        state = self.state
        return StoredState(
            Register(self.ballot, state), encode_state(state), state.body_ids(), state.names_data
        )

    @functools.cached_property
    def is_bulk(self) -> bool:
        """Whether the state refers to shards, or the message is longer than a few packets."""
        size = len(self.stored.encoded) + sum(map(len, self.bodies.values()))
        return self.stored.names_data or size > FEW_PACKETS


class Learn(_Routed, frozen=True, kw_only=True, tag=3):
    """Announces that the state at `ballot` is chosen. The drive stores hints for the positions not in `acceptors`."""

    row: WireRow
    ballot: Ballot
    # Bitmap of the partition's positions. -1 means that more drives may still accept, so no hints are stored yet.
    acceptors: WireInt = -1
    key_space: WireInt = -1


class Query(_Routed, frozen=True, kw_only=True, tag=4):
    """Requests the accepted state once it is durable. With `bodies`, the newest version's body row is included."""

    row: WireRow
    epoch: WireInt
    bucket_epoch: WireInt
    bodies: bool = False
    key_space: WireInt = -1
    # Also requests the shards of a small object, which saves a GET a round trip.
    with_shards: bool = False


class ReadBody(Wire, frozen=True, kw_only=True, tag=5):
    """Requests a body row, which holds the data of an inline object or a long part list. The reply is Body."""

    row: WireRow
    body: WireBodyId
    epoch: WireInt


# Flags of a stored row. CHOSEN: it is known to be chosen. LIVE: it has a newest version that is not a delete marker.
# GONE: it is a tombstone, with neither versions nor uploads. CHANGES: it holds changes for subscribers.
# The higher bits are the row's tag (see cluster.register.holdings), which may differ between drives.
CHOSEN = 1
LIVE = 2
GONE = 4
CHANGES = 8
KEEPS_VERSIONS = 16  # see KeyState.serves_snapshots


class Skip(enum.IntEnum):
    """Selects the rows that a scan omits. A row is omitted as dead only if it is known to be chosen."""

    NOTHING = 0
    GONE = 1  # tombstones
    NOT_LIVE = 2  # tombstones, and all other rows for which a GET finds no object
    NO_CHANGES = 3  # rows without changes for subscribers
    NOT_KEPT = 4  # rows that hold nothing only for snapshots

    @property
    def pattern(self) -> tuple[int, int]:
        """A pair (mask, value) such that a row is omitted if `flags & mask == value`."""
        return _PATTERNS[self]

    def hides(self, flags: int) -> bool:
        """Returns whether a row with these flags is omitted."""
        mask, hidden = _PATTERNS[self]
        return flags & mask == hidden


_PATTERNS = {
    Skip.NOTHING: (0, 1),  # no flags match this
    Skip.GONE: (CHOSEN | GONE, CHOSEN | GONE),
    Skip.NOT_LIVE: (CHOSEN | LIVE, CHOSEN),
    Skip.NO_CHANGES: (CHANGES, 0),
    Skip.NOT_KEPT: (CHOSEN | KEEPS_VERSIONS, CHOSEN),
}


class Scan(Wire, frozen=True, kw_only=True, tag=6):
    """Requests the rows in [start, stop) in byte order, including those not known to be chosen.

    A `stop` of None means that the range has no upper bound. A row that `skip` omits from one drive's page may appear
    in another drive's page, which does not reveal which drive has the newer state.

    With `delimiter`, each common prefix (after the first `prefix_len` bytes of the row key) is represented by a single
    witness row: the first one that is live or not known to be chosen.
    """

    start: WireRow
    stop: WireRow | None
    limit: WireLimit
    epoch: WireInt
    bucket_epoch: WireInt
    delimiter: WireBytes = b""
    prefix_len: WireInt = 0
    skip: Skip = Skip.NOTHING
    key_space: WireInt = -1


class ScanUploads(Wire, frozen=True, kw_only=True, tag=7):
    """Requests the object rows of a bucket that have open uploads, in byte order."""

    bucket: WireBucket
    start: WireRow
    limit: WireLimit
    epoch: WireInt
    bucket_epoch: WireInt
    key_space: WireInt = -1


class Fence(Wire, frozen=True, kw_only=True, tag=8):
    """Makes the drive answer this bucket's requests below `bucket_epoch` with StaleBucket, durably before the reply.

    With EVERY_BUCKET, it refuses the requests of earlier eras instead (see cluster.register.eras).
    """

    bucket: WireBucket
    bucket_epoch: WireInt
    dead: bool = False  # the bucket is deleted: its rows and data may be dropped
    # If set, the reply is a vote: like an ACCEPT, it is Done only from a voter in this layout epoch (I2).
    epoch: WireInt = 0


Request = (
    Prepare
    | Accept
    | Learn
    | Query
    | ReadBody
    | Scan
    | ScanUploads
    | Fence
    | GetBallots
    | Purge
    | Install
    | Sync
    | ListMissing
    | RaiseFloor
    | ListHints
    | DropHints
    | ListRows
    | DropUnneeded
    | DropFences
    | ListMissingShards
    | FindLacking
    | DropMissingShards
    | ListShards
    | ReadCounts
    | DropChanges
    | ReadHoldings
)


class Promise(Wire, frozen=True, tag=1):
    """The drive will accept nothing below the promised ballot. `register` is its accepted state."""

    register: Register


class Nack(Wire, frozen=True, tag=2):
    """A refusal because the ballot is too low. Only a ballot above `low` can succeed."""

    low: Ballot


class Accepted(Wire, frozen=True, tag=3):
    """The state was accepted and is durable. `commit_seq` is the sequence number of the drive's commit."""

    commit_seq: WireInt


class NeedBodies(Wire, frozen=True, tag=4):
    """The drive missed an earlier ACCEPT and lacks body rows of the state. The sender must resend with all of them."""


class Expired(Wire, frozen=True, tag=5):
    """Refused by the age rule (I8): the operation or its data is too old."""


class Value(Wire, frozen=True, tag=6):
    """The reply to Query: the drive's accepted state, with the data that was requested if the drive has it."""

    register: Register
    bodies: WireBodies = msgspec.field(default_factory=dict)
    # By position, the shards of the newest version's `small_part` that are in the drive's index.
    shards: Mapping[WirePosition, bytes] = {}


class Body(Wire, frozen=True, tag=7):
    """The reply to ReadBody. `data` is None if this drive does not have the body row."""

    data: bytes | None


class ScanRow(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One row of a page. It stays encoded, because the coordinator decodes only the newest of all copies.

    Each drive returns up to a thousand rows per page, so they are constructed and compared without running Python code.
    """

    row: WireRow
    # The packed ballot, or None if the row is corrupt on this drive. Corrupt rows are never skipped.
    ballot: PackedBallot | None
    flags: int
    encoded: bytes
    rolled_up: bool = False  # whether the row is the witness of a common prefix

    @property
    def chosen(self) -> bool:
        """Whether this drive knows the row to be chosen."""
        return bool(self.flags & CHOSEN)

    @property
    def live(self) -> bool:
        """Whether the row has a newest version that is not a delete marker."""
        return bool(self.flags & LIVE)


class Page(Wire, frozen=True, tag=8):
    """The reply to a scan. It holds all rows from `start` up to `next`, or up to `stop` if `next` is None.

    It may have fewer rows than were requested, or none, although more follow.
    """

    rows: Sequence[ScanRow]
    next: WireRow | None


class Done(Wire, frozen=True, tag=9):
    """The request was carried out durably, or there was nothing to do."""


class NotVoting(Wire, frozen=True, tag=10):
    """The drive is rebuilding or faulty, or the row is corrupt.

    This reply does not count towards a quorum, and does not mean that the row is absent.
    """

    reason: str


class StaleEpoch(Wire, frozen=True, tag=11):
    """The request's layout epoch differs from the drive's, which is `epoch`."""

    epoch: WireInt


class StaleBucket(Wire, frozen=True, tag=12):
    """The bucket is fenced at a higher epoch. The sender must look the bucket up again."""

    bucket_epoch: WireInt


class Failed(Wire, frozen=True, tag=13):
    """The drive failed, is unreachable or is overloaded. The request may or may not have taken effect."""

    reason: str


Reply = (
    Promise
    | Nack
    | Accepted
    | NeedBodies
    | Expired
    | Value
    | Body
    | Page
    | HeldBallots
    | SyncPage
    | MissingRows
    | RowPage
    | MissingShardPage
    | Lacking
    | DriveCounts
    | HoldingsReport
    | RowChanged
    | Done
    | NotVoting
    | StaleEpoch
    | StaleBucket
    | Failed
)

type ReplyTo = Callable[[Reply], None]  # called with the reply, on the Trio thread
# Says that the result of a read is no longer wanted. If the read has not begun, it is dropped and fails with WITHDRAWN.
type Withdraw = Callable[[], None]
WITHDRAWN = "the read was withdrawn"


def ignore_reply(_: Reply) -> None:
    """Discards a reply. Requests with this callback are sent to other nodes after a short delay, and get no reply."""
