"""Anti-entropy messages, which bring the drives of a partition to the same rows and remove garbage.

They belong to the unions Request and Reply of cluster.register.messages. They carry no bucket epoch, because they
introduce no new data and their results never reach a client. `set_id` is as in that module.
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
    """Requests the durable ballots of these rows. A drive that is below a given ballot records the row as missing."""

    rows: Sequence[RowAt]
    epoch: int
    set_id: int = -1


class Purge(msgspec.Struct, frozen=True, kw_only=True):
    """Deletes chosen tombstones whose rows are still at the given ballots, durably before the reply.

    It may be sent only after GetBallots has shown all n drives at or above these ballots (I9). The tombstones must also
    be old enough for the age rule to refuse every operation in their op rings, because the floor that the purge raises
    applies to every row of the drive.
    """

    rows: Sequence[RowAt]
    epoch: int
    set_id: int = -1


class Install(msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """Installs a state copied from other drives. It is not a proposal, so promises and floors do not apply.

    `version` is the value that the receiving drive returned in HeldBallots or MissingRows before the state was read.
    The drive refuses the message if the row has changed since then, because a tombstone may have been written and
    purged in between. Only a drive that is copying the partition installs states that are not known to be chosen.
    """

    row: RowKey
    ballot: Ballot
    epoch: int
    version: int
    state: KeyState
    chosen: bool
    bodies: Mapping[BodyId, bytes] = msgspec.field(default_factory=dict)
    set_id: int = -1
    # Level 3: the inline data that no drive has any more. The state is installed without it.
    lost: Sequence[BodyId] = ()
    # Level 3: every copy of the row is corrupt. A drive that lacks the row stores it as corrupt too (I12).
    is_corrupt: bool = False


class Sync(msgspec.Struct, frozen=True, kw_only=True):
    """Requests the rows in [start, stop) with their bodies: at most `limit` rows, and about `max_bytes`.

    In this and the other range requests, a `stop` of None means that the range has no upper bound.
    """

    start: RowKey
    stop: RowKey | None
    limit: int
    max_bytes: int
    epoch: int
    fences: bool = False  # whether to return all bucket fences as well
    # In the survey for a forced recovery, non-voting drives answer as well.
    is_survey: bool = False
    set_id: int = -1
    partitions: Sequence[int] = ()  # if not empty, only the rows of these are returned


class ListMissing(msgspec.Struct, frozen=True, kw_only=True):
    """Requests up to `limit` rows in [start, stop) that are missing, corrupt or not known to be chosen.

    The range separates the system registers from the rows of the set.
    """

    limit: int
    epoch: int
    start: RowKey = FIRST_ROW
    stop: RowKey | None = None
    set_id: int = -1
    only_corrupt: bool = False  # level 3: for display, which must not postpone undecided rows

    def covers(self, row: RowKey, set_id: int) -> bool:
        """Returns whether a row of this set is requested."""
        is_inside = row >= self.start and (self.stop is None or row < self.stop)
        return is_inside and self.set_id in {-1, set_id}


class RaiseFloor(msgspec.Struct, frozen=True, kw_only=True):
    """Makes the drive refuse every ballot up to `floor` in all registers, durably before the reply."""

    floor: Ballot
    epoch: int


class ListHints(msgspec.Struct, frozen=True, kw_only=True):
    """Requests the chosen rows that the drive at `position` missed, from up to `limit` hints in (after, stop).

    The range must cover only one set's rows, because the same drive has a different position in the system set. If
    `drive` is given, it stands for that drive's position in the partition of each row.
    """

    position: int  # index among the drives that hold these registers
    after: RowKey
    stop: RowKey | None  # None if the range has no upper bound
    limit: int
    epoch: int
    set_id: int = -1
    drive: bytes = b""


class DropHints(msgspec.Struct, frozen=True, kw_only=True):
    """Drops the hints for the drive at `position`, which now has these rows at or above these ballots.

    `places` is the number of drives that hold the registers.
    """

    position: int
    places: int
    rows: Sequence[RowAt]
    epoch: int


class RowKind(enum.IntEnum):
    """The kinds of rows that ListRows can select."""

    CHOSEN = 1  # known to be chosen
    TOMBSTONE = 2  # known to be chosen, and from before `before_ms`
    # Parts whose upload is not open according to this drive's row of their key. Most part rows are deleted with their
    # upload; these were accepted later, or before the drive learned that the upload was closed.
    STRAY_PART = 3


class ListRows(msgspec.Struct, frozen=True, kw_only=True):
    """Requests the rows of one kind in [start, stop). The drive examines at most `limit` rows."""

    kind: RowKind
    start: RowKey
    stop: RowKey | None
    limit: int
    epoch: int
    before_ms: int = 0  # hybrid time
    set_id: int = -1  # if it is not given, the rows of all sets are returned


class DropUnneeded(msgspec.Struct, frozen=True, kw_only=True):
    """Removes rows from the drive's missing rows, up to these ballots, because they are no longer needed.

    The rows were purged by a quorum, or are parts of closed uploads. A part row at or below its ballot is also deleted,
    durably before the reply. Deleting it needs neither a floor nor the version check of Install: if the row comes back,
    it still belongs to a closed upload and is deleted again.
    """

    rows: Sequence[RowAt]
    epoch: int


class DropFences(msgspec.Struct, frozen=True, kw_only=True):
    """Drops the fences of deleted buckets, durably before the reply, if the drive refuses all eras before `era`.

    It may be sent only when no drive of the set has a row of these buckets, and all refuse the earlier eras.
    """

    buckets: Sequence[BucketId]
    era: int
    epoch: int


class ListMissingShards(msgspec.Struct, frozen=True, kw_only=True):
    """Requests the entries of the drive's repair queue (its missing and corrupt shards) after the data id `after`."""

    after: DataId
    limit: int
    epoch: int
    set_id: int = -1  # that of the shards


class ListShards(msgspec.Struct, frozen=True, kw_only=True):
    """Requests about `limit` bodies after `after` whose shards the drive stores for these partitions (level 2)."""

    after: DataId
    limit: int
    epoch: int
    partitions: Sequence[int]


class FindLacking(msgspec.Struct, frozen=True, kw_only=True):
    """Asks for which of these bodies the drive's shard is missing or corrupt."""

    data: Sequence[DataId]
    epoch: int
    is_survey: bool = False  # as in Sync


class DropMissingShards(msgspec.Struct, frozen=True, kw_only=True):
    """Removes bodies that no record refers to any more from the repair queue, durably before the reply."""

    data: Sequence[DataId]
    epoch: int


class ListChecks(msgspec.Struct, frozen=True, kw_only=True):
    """Requests reference checks for bodies after `after` that lie in this drive's set, but whose records do not."""

    after: DataId
    limit: int
    epoch: int


class ReadHoldings(msgspec.Struct, frozen=True, kw_only=True):
    """Asks how far a drive has followed the layout (level 2). With `sizes`, it also adds up its totals."""

    epoch: int
    sizes: bool = False


# -- replies


class HoldingsReport(msgspec.Struct, frozen=True):
    """The reply to ReadHoldings."""

    floor_ms: int  # hybrid time; neither the drive nor those whose promises it has taken over have promised more
    stale: Sequence[int]  # the partitions whose old rows it has yet to delete
    has_old_tags: bool  # it has yet to tag its rows after a split
    # For each of the `sets`, the bytes of the objects whose records it has, before erasure coding.
    sets: Sequence[int] = ()
    set_bytes: Sequence[int] = ()
    versions: int = 0  # in all sets, with delete markers and uploads
    is_recoded: bool = False  # none of its states refers to a body with an outdated code
    # The size of the outdated bodies that the drive's node has yet to recode for it, or -1 if it is still counting.
    outdated_bytes: int = -1
    stuck: int = 0  # the rows in which it has found such a body that is unreadable or does not fit


class HeldBallots(msgspec.Struct, frozen=True):
    """The reply to GetBallots, in the order of the request, with None for a corrupt row.

    `version` is to be passed in an Install whose state is read after this reply.
    """

    ballots: Sequence[Ballot | None]
    version: int


class SyncRow(NamedTuple):
    """One row of a SyncPage, still encoded."""

    row: RowKey
    ballot: bytes | None  # packed; None if the row is corrupt, which does not mean absent
    flags: int
    encoded: bytes
    bodies: dict[BodyId, bytes]  # as many as fit; the others can be read with ReadBody


class BucketFence(NamedTuple):
    """A bucket's fence. `is_swept` means that the bucket is deleted and this drive has no rows of it left."""

    bucket: BucketId
    bucket_epoch: int
    dead: bool
    is_swept: bool = False


class SyncPage(msgspec.Struct, frozen=True):
    """The reply to Sync. It holds all rows from `start` up to `next`, or up to `stop` if `next` is None."""

    rows: Sequence[SyncRow]
    next: RowKey | None
    gc_floor: Ballot
    ceiling_ms: int  # upper bound of all that the drive promised or accepted under earlier layouts
    fences: Sequence[BucketFence]


class MissingRow(NamedTuple):
    """A row whose state at `ballot` the drive has missed, or a corrupt row if `ballot` is None.

    If `chosen` is false, the drive has accepted the state at that ballot, but does not know whether it was chosen.
    """

    row: RowKey
    ballot: Ballot | None
    chosen: bool = True


class MissingRows(msgspec.Struct, frozen=True):
    """The reply to ListMissing. `version` is to be passed in an Install whose state is read after this reply."""

    rows: Sequence[MissingRow]
    version: int


class RowPage(msgspec.Struct, frozen=True):
    """The reply to ListRows and ListHints. `next` is where the next page starts, or None after the last page."""

    rows: Sequence[RowAt]
    next: RowKey | None


class MissingShard(NamedTuple):
    """An entry of the repair queue: a body whose shard the drive lacks, and the register that refers to it."""

    data_id: DataId
    owner: RowKey
    home: int | None  # the register's set, or None if that is the set of the shard


class MissingShardPage(msgspec.Struct, frozen=True):
    """The reply to ListMissingShards and ListShards. `next` is where the next page starts, or None after the last page."""

    repairs: Sequence[MissingShard]
    next: DataId | None


class Lacking(msgspec.Struct, frozen=True):
    """The reply to FindLacking."""

    data: Sequence[DataId]


class CheckPage(msgspec.Struct, frozen=True):
    """The reply to ListChecks. `next` is where the next page starts, or None after the last page."""

    checks: Sequence[ReferenceCheck]
    next: DataId | None


class RowChanged(msgspec.Struct, frozen=True):
    """The reply to an Install whose row has changed since the state was read. The sender must read it again."""
