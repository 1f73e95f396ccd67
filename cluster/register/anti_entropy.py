"""Anti-entropy messages bring the drives of a set to the same rows: missed rows are installed, garbage is dropped.

They belong to the unions Request and Reply of register.messages. None has a bucket epoch: they introduce no data, and
no client sees what they show.
"""

import enum
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from cluster.base.clock import Ballot
from cluster.base.ids import BucketId, DataId, RowKey
from cluster.register.records import BodyId, KeyState
from cluster.register.remote_bodies import ReferenceCheck

FIRST_ROW = RowKey(b"")


class RowAt(NamedTuple):
    """A register at a ballot."""

    row: RowKey
    ballot: Ballot


class GetBallots(msgspec.Struct, frozen=True, kw_only=True):
    """Show the durable ballots of these rows. A drive that is below a named ballot learns that it missed a state."""

    rows: Sequence[RowAt]
    epoch: int


class Purge(msgspec.Struct, frozen=True, kw_only=True):
    """Delete these chosen tombstones, where the row is still at that ballot. Durable before the reply.

    Only after GetBallots has shown all n drives at these ballots or above, and when the age rule refuses all that their
    rings would refuse: the floor that rises with them holds for every row of the drive.
    """

    rows: Sequence[RowAt]
    epoch: int


class Install(msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """Take over a state of other drives. It is a fact and no proposal, so no promise and no floor refuses it.

    `version` comes from the drive itself (HeldBallots, MissingRows), from before the state was read. The row must not
    have changed since: a tombstone may have come and gone. Only a rebuilding drive takes states that are not known to
    be chosen.
    """

    row: RowKey
    ballot: Ballot
    epoch: int
    version: int
    state: KeyState
    chosen: bool
    bodies: Mapping[BodyId, bytes] = msgspec.field(default_factory=dict)


class Sync(msgspec.Struct, frozen=True, kw_only=True):
    """Copy rows start <= row < stop (None: no end) with their bodies: at most `limit`, and about `max_bytes`."""

    start: RowKey
    stop: RowKey | None
    limit: int
    max_bytes: int
    epoch: int
    fences: bool = False  # all fences, too
    is_survey: bool = False  # for a forced recovery: a drive without a vote answers, too


class ListMissing(msgspec.Struct, frozen=True, kw_only=True):
    """List rows, start <= row < stop (None: no end), that the drive lacks, cannot read, or does not know to be chosen.

    At most `limit`. A drive of the system set has rows of two sets, and each set can help with its own.
    """

    limit: int
    epoch: int
    start: RowKey = FIRST_ROW
    stop: RowKey | None = None

    def covers(self, row: RowKey) -> bool:
        """Whether the row lies in the range."""
        return row >= self.start and (self.stop is None or row < self.stop)


class RaiseFloor(msgspec.Struct, frozen=True, kw_only=True):
    """Refuse every ballot up to `floor`, in all registers. Durable before the reply."""

    floor: Ballot
    epoch: int


class ListHints(msgspec.Struct, frozen=True, kw_only=True):
    """List chosen rows that the drive at `position` missed, from at most `limit` hints with after < row < stop.

    The range holds the rows of one set: in another set the drive has another position.
    """

    position: int  # in the order of the drives that take part
    after: RowKey
    stop: RowKey | None  # None: to the end
    limit: int
    epoch: int


class DropHints(msgspec.Struct, frozen=True, kw_only=True):
    """Drop the hints for the drive at `position` (of `places`): it has these rows at these ballots or above."""

    position: int
    places: int
    rows: Sequence[RowAt]
    epoch: int


class RowKind(enum.IntEnum):
    """Kinds of rows that healing goes through."""

    CHOSEN = 1  # known to be chosen
    TOMBSTONE = 2  # known to be chosen, and from before `before_ms`
    # Parts whose upload is not open in this drive's row of their owner. Most part rows go with their upload. The rest
    # was accepted later, or before the drive knew that the upload was closed.
    STRAY_PART = 3


class ListRows(msgspec.Struct, frozen=True, kw_only=True):
    """List rows of a kind, start <= row < stop (None: no end). At most `limit` rows are read."""

    kind: RowKind
    start: RowKey
    stop: RowKey | None
    limit: int
    epoch: int
    before_ms: int = 0  # hybrid time


class DropUnneeded(msgspec.Struct, frozen=True, kw_only=True):
    """Miss these rows no longer, up to these ballots: a quorum has purged them, or they are parts of closed uploads.

    A part's row up to that ballot is deleted, durably before the reply. That needs no floor and no version, as an
    Install does: a row that comes back still belongs to a closed upload, and is deleted again.
    """

    rows: Sequence[RowAt]
    epoch: int


class DropFences(msgspec.Struct, frozen=True, kw_only=True):
    """Drop the fences of these deleted buckets, if the drive refuses the eras before this one.

    Durable before the reply. Sent only when no drive of the set has a row of them, and all refuse the earlier eras.
    """

    buckets: Sequence[BucketId]
    era: int
    epoch: int


class ListDebts(msgspec.Struct, frozen=True, kw_only=True):
    """List the heal debt after `after`: the shards that this drive should hold, and lacks or cannot read."""

    after: DataId
    limit: int
    epoch: int


class FindLacking(msgspec.Struct, frozen=True, kw_only=True):
    """Name those of these bodies of which the drive has no shard, or a bad one."""

    data: Sequence[DataId]
    epoch: int
    is_survey: bool = False  # as in Sync


class DropDebts(msgspec.Struct, frozen=True, kw_only=True):
    """Forget the heal debt for these bodies: no record refers to them any more. Durable before the reply."""

    data: Sequence[DataId]
    epoch: int


class ListChecks(msgspec.Struct, frozen=True, kw_only=True):
    """List the reference checks for the bodies after `after` that lie in this drive's set, their records in others."""

    after: DataId
    limit: int
    epoch: int


# -- answers


class HeldBallots(msgspec.Struct, frozen=True):
    """Answer to GetBallots, in its order; None: the row is corrupt.

    `version` is for an Install that is read afterwards.
    """

    ballots: Sequence[Ballot | None]
    version: int


class SyncRow(NamedTuple):
    """One row of a SyncPage, still encoded."""

    row: RowKey
    ballot: bytes | None  # packed; None: the row is corrupt on this drive, which is not "absent"
    flags: int
    encoded: bytes
    bodies: dict[BodyId, bytes]  # as many as fitted; the rest can be read one by one


class BucketFence(NamedTuple):
    """A bucket's fence. `is_swept`: the bucket is deleted, and this drive has no row of it left."""

    bucket: BucketId
    bucket_epoch: int
    dead: bool
    is_swept: bool = False


class SyncPage(msgspec.Struct, frozen=True):
    """Answer to Sync: rows from `start` on. The page is complete up to `next`; None: up to `stop`."""

    rows: Sequence[SyncRow]
    next: RowKey | None
    gc_floor: Ballot
    ceiling_ms: int  # upper bound of all that the drive promised or accepted under earlier layouts
    fences: Sequence[BucketFence]


class MissingRow(NamedTuple):
    """A row that a drive lacks: it missed the state chosen at `ballot`; None: the row is corrupt.

    Not `chosen`: the drive has accepted the row at that ballot, and does not know whether it was chosen.
    """

    row: RowKey
    ballot: Ballot | None
    chosen: bool = True


class MissingRows(msgspec.Struct, frozen=True):
    """Answer to ListMissing. `version` is for an Install that is read afterwards."""

    rows: Sequence[MissingRow]
    version: int


class RowPage(msgspec.Struct, frozen=True):
    """Answer to ListRows and ListHints. `next`: where to go on; None: there are no more."""

    rows: Sequence[RowAt]
    next: RowKey | None


class ShardDebt(NamedTuple):
    """A body whose shard a drive should hold, and the register that refers to it."""

    data_id: DataId
    owner: RowKey
    home: int | None  # the register's set; None: the drive's own


class DebtPage(msgspec.Struct, frozen=True):
    """Answer to ListDebts. `next`: where to go on; None: there are no more."""

    debts: Sequence[ShardDebt]
    next: DataId | None


class Lacking(msgspec.Struct, frozen=True):
    """Answer to FindLacking."""

    data: Sequence[DataId]


class CheckPage(msgspec.Struct, frozen=True):
    """Answer to ListChecks. `next`: where to go on; None: there are no more."""

    checks: Sequence[ReferenceCheck]
    next: DataId | None


class RowChanged(msgspec.Struct, frozen=True):
    """Answer to Install: the row has changed since the state was read. Read it again."""
