"""Register messages: requests of coordinators, and the replies of acceptors.

Every request crosses the drive interface, within one process too, so that tests can delay, lose and duplicate it.
`epoch` is the layout's, `bucket_epoch` that of the row's bucket with its era (register.eras; 0 for system registers).
A drive without a vote replies NotVoting, never "absent" (I12).
"""

import enum
import functools
from collections.abc import Callable, Mapping, Sequence
from typing import TypeAlias

import msgspec

from cluster.base.clock import Ballot
from cluster.base.ids import BucketId, RowKey
from cluster.register.anti_entropy import (
    CheckPage,
    DebtPage,
    DropDebts,
    DropFences,
    DropHints,
    DropUnneeded,
    FindLacking,
    GetBallots,
    HeldBallots,
    Install,
    Lacking,
    ListChecks,
    ListDebts,
    ListHints,
    ListMissing,
    ListRows,
    MissingRows,
    Purge,
    RaiseFloor,
    RowChanged,
    RowPage,
    Sync,
    SyncPage,
)
from cluster.register.records import BodyId, KeyState, Register, encode_state


class Prepare(msgspec.Struct, frozen=True, kw_only=True):
    """Promise to accept nothing below `ballot`, and show the accepted state."""

    row: RowKey
    ballot: Ballot
    epoch: int
    bucket_epoch: int


class StoredState(msgspec.Struct, frozen=True):
    """An accepted state, and what each drive would have to derive from it."""

    register: Register
    encoded: bytes
    body_ids: frozenset[BodyId]
    names_data: bool


class Accept(msgspec.Struct, frozen=True, kw_only=True, eq=False, dict=True):
    """Accept `state` at `ballot`. `bodies` are the ones that it introduces, or all of them after NeedBodies."""

    row: RowKey
    ballot: Ballot
    epoch: int
    bucket_epoch: int
    base: Ballot  # ballot of the state that this one was derived from
    state: KeyState
    bodies: Mapping[BodyId, bytes] = msgspec.field(default_factory=dict)

    @functools.cached_property
    def stored(self) -> StoredState:
        """The state as a drive keeps it. Made once for all drives that get this message."""
        state = self.state
        return StoredState(
            Register(self.ballot, state), encode_state(state), state.body_ids(), state.names_data
        )


class Learn(msgspec.Struct, frozen=True, kw_only=True):
    """The state at `ballot` is chosen. The drive keeps hints for the positions outside `acceptors`."""

    row: RowKey
    ballot: Ballot
    # Bitmap of the home set's positions; -1: more may still accept, so the drive keeps no hints yet.
    acceptors: int = -1


class Query(msgspec.Struct, frozen=True, kw_only=True):
    """Show the accepted state, when it is durable. `bodies`: with the body row of the newest version."""

    row: RowKey
    epoch: int
    bucket_epoch: int
    bodies: bool = False


class ReadBody(msgspec.Struct, frozen=True, kw_only=True):
    """Send one body row of a register."""

    row: RowKey
    body: BodyId
    epoch: int


# Bits of a stored row's flags: known to be chosen; the newest version is no delete marker; a tombstone, with neither
# versions nor uploads.
CHOSEN, LIVE, GONE = 1, 2, 4


class Skip(enum.IntEnum):
    """Which of the rows known to be chosen a scan leaves out."""

    NOTHING = 0
    GONE = 1
    NOT_LIVE = 2

    @property
    def pattern(self) -> tuple[int, int]:
        """A mask, and the value that the masked flags of a hidden row have."""
        return _PATTERNS[self]

    def hides(self, flags: int) -> bool:
        """Whether a row with these flags is left out."""
        mask, hidden = _PATTERNS[self]
        return flags & mask == hidden


_PATTERNS = {
    Skip.NOTHING: (0, 1),
    Skip.GONE: (CHOSEN | GONE, CHOSEN | GONE),
    Skip.NOT_LIVE: (CHOSEN | LIVE, CHOSEN),
}


class Scan(msgspec.Struct, frozen=True, kw_only=True):
    """List rows in byte order, also those not known to be chosen.

    `start` is inclusive, `stop` exclusive (None: no end).

    A row that `skip` hides in one drive's page may be in another's: that alone does not tell which drive has the newer
    state. With `delimiter` each common prefix (after the first `prefix_len` bytes of the row) is shown by one witness:
    the first row that is live or not known to be chosen.
    """

    start: RowKey
    stop: RowKey | None
    limit: int
    epoch: int
    bucket_epoch: int
    delimiter: bytes = b""
    prefix_len: int = 0
    skip: Skip = Skip.NOTHING


class ScanUploads(msgspec.Struct, frozen=True, kw_only=True):
    """List the object rows of a bucket that have open uploads, in byte order."""

    bucket: BucketId
    start: RowKey
    limit: int
    epoch: int
    bucket_epoch: int


class Fence(msgspec.Struct, frozen=True, kw_only=True):
    """Answer data requests of this bucket below `bucket_epoch` with StaleBucket. Durable before the reply.

    For EVERY_BUCKET: requests of earlier eras (register.eras).
    """

    bucket: BucketId
    bucket_epoch: int
    dead: bool = False  # the bucket is deleted: its rows and data may be dropped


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
    | ListDebts
    | FindLacking
    | DropDebts
    | ListChecks
)


class Promise(msgspec.Struct, frozen=True):
    """The drive will accept nothing below the promised ballot. `register` is its accepted state."""

    register: Register


class Nack(msgspec.Struct, frozen=True):
    """Refused: the drive has promised or accepted `low`, or refuses everything up to it.

    Only a higher ballot can pass.
    """

    low: Ballot


class Accepted(msgspec.Struct, frozen=True):
    """The state is accepted, durably. `commit_seq` is the number of the drive's commit."""

    commit_seq: int


class NeedBodies(msgspec.Struct, frozen=True):
    """The drive missed an earlier ACCEPT, and lacks body rows that the state refers to: send all of them."""


class Expired(msgspec.Struct, frozen=True):
    """Refused by the age rule (I8): the operation or its data is too old."""


class Value(msgspec.Struct, frozen=True):
    """Answer to Query."""

    register: Register
    bodies: Mapping[BodyId, bytes] = msgspec.field(default_factory=dict)


class Body(msgspec.Struct, frozen=True):
    """Answer to ReadBody; None: this drive does not have it, or not any more."""

    data: bytes | None


class ScanRow(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """One row of a page, still encoded: of all copies the coordinator decodes only the newest.

    A page has a thousand of them on each drive: they are made and compared without any Python code.
    """

    row: RowKey
    # Packed. None: the row is corrupt on this drive (such rows are never skipped).
    ballot: bytes | None
    flags: int
    encoded: bytes
    rolled_up: bool = False  # a witness of a common prefix

    @property
    def chosen(self) -> bool:
        """Whether this drive knows the row to be chosen."""
        return bool(self.flags & CHOSEN)

    @property
    def live(self) -> bool:
        """Whether the newest version is no delete marker."""
        return bool(self.flags & LIVE)


class Page(msgspec.Struct, frozen=True):
    """Rows from `start` on. The page is complete up to `next`; None: up to `stop`."""

    rows: Sequence[ScanRow]
    next: RowKey | None


class Done(msgspec.Struct, frozen=True):
    """The request was carried out, or there was nothing to do. What it changed is durable."""


class NotVoting(msgspec.Struct, frozen=True):
    """The drive is rebuilding or faulty, or the row is corrupt.

    This is no vote, and does not mean that the row is absent.
    """

    reason: str


class StaleEpoch(msgspec.Struct, frozen=True):
    """The request has another layout epoch than the drive."""

    epoch: int


class StaleBucket(msgspec.Struct, frozen=True):
    """The bucket is fenced at a higher epoch: look it up again."""

    bucket_epoch: int


class Failed(msgspec.Struct, frozen=True):
    """The drive failed, is gone or overloaded. The request may have taken effect or not."""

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
    | DebtPage
    | Lacking
    | CheckPage
    | RowChanged
    | Done
    | NotVoting
    | StaleEpoch
    | StaleBucket
    | Failed
)

ReplyTo: TypeAlias = Callable[[Reply], None]  # gets the answer, on the Trio thread


def ignore_reply(_: Reply) -> None:
    """The ReplyTo of requests that nobody waits for. Other nodes get them a little later, and send no answer."""
