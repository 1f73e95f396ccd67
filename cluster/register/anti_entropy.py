"""Anti-entropy messages, which bring the drives of a partition to the same rows and remove garbage.

They belong to the unions Request and Reply of cluster.register.messages. They carry no bucket epoch, because they
introduce no new data and their results never reach a client. `key_space` is as in that module.

Several messages mention these terms:

    missing row: A row of which the drive knows that it has missed a state, and which it has yet to fetch.
    hint: A note on a drive that has accepted a state, which names the positions that have not.
    repair queue: The list of the bodies whose shard the drive should have, but lacks.
    version: A counter of the drive's changes, with which it detects that an Install is out of date.
"""

import enum
from collections.abc import Sequence
from typing import Annotated, NamedTuple

import msgspec

from cluster.base.clock import Ballot
from cluster.base.ids import RowKey
from cluster.base.wire import Uint48, Wire
from cluster.register.fields import (
    MAX_PAGE_ROWS,
    MAX_POSITIONS,
    PackedBallot,
    WireBodies,
    WireBodyId,
    WireBucket,
    WireBuckets,
    WireBytes,
    WireDataId,
    WireDataIds,
    WireInt,
    WireInts,
    WireLimit,
    WirePosition,
    WireRow,
)
from cluster.register.records import KeyState

FIRST_ROW = RowKey(b"")
_MAX_SYNC_BYTES = 4 << 20  # per page; an oversized row is sent with the bodies that fit


class RowAt(NamedTuple):
    """The key of a row, and the ballot of one of its states."""

    row: WireRow
    ballot: Ballot


type NamedRows = Annotated[Sequence[RowAt], msgspec.Meta(max_length=1024)]


class GetBallots(Wire, frozen=True, kw_only=True, tag=9):
    """Requests the durable ballots of these rows. A drive that is below a given ballot records the row as missing."""

    rows: NamedRows
    epoch: WireInt
    key_space: WireInt = -1


class Purge(Wire, frozen=True, kw_only=True, tag=10):
    """Deletes chosen tombstones whose rows are still at the given ballots, durably before the reply.

    It may be sent only after GetBallots has shown all n drives at or above these ballots (I9). The tombstones must also
    be old enough for the age rule to refuse every operation in their op rings, because the floor that the purge raises
    applies to every row of the drive.
    """

    rows: NamedRows
    epoch: WireInt
    key_space: WireInt = -1


class Install(Wire, frozen=True, kw_only=True, eq=False, tag=11):
    """Installs a state copied from other drives. It is not a proposal, so promises and floors do not apply.

    `version` is the value that the receiving drive returned in HeldBallots or MissingRows before the state was read.
    The drive refuses the message if the row has changed since then, because a tombstone may have been written and
    purged in between. Only a drive that is copying the partition installs states that are not known to be chosen.
    """

    row: WireRow
    ballot: Ballot
    epoch: WireInt
    version: WireInt
    state: KeyState
    chosen: bool
    bodies: WireBodies = msgspec.field(default_factory=dict)
    key_space: WireInt = -1
    # The inline data that no drive has any more. The state is installed without it.
    lost: Sequence[WireBodyId] = ()
    # Every copy of the row is corrupt. A drive that lacks the row stores it as corrupt too (I12).
    is_corrupt: bool = False


class Sync(Wire, frozen=True, kw_only=True, tag=12):
    """Requests the rows in [start, stop) with their bodies: at most `limit` rows, and about `max_bytes`.

    In this and the other range requests, a `stop` of None means that the range has no upper bound.
    """

    start: WireRow
    stop: WireRow | None
    limit: WireLimit
    max_bytes: Annotated[int, msgspec.Meta(ge=1, le=_MAX_SYNC_BYTES)]
    epoch: WireInt
    fences: bool = False  # whether to return all bucket fences as well
    # In the survey for a forced recovery, non-voting drives answer as well.
    is_survey: bool = False
    key_space: WireInt = -1
    partitions: WireInts = ()  # if not empty, only the rows of these are returned


class ListMissing(Wire, frozen=True, kw_only=True, tag=13):
    """Requests up to `limit` rows in [start, stop) that are missing, corrupt or not known to be chosen.

    The range separates the system registers from the rows of objects.
    """

    limit: Annotated[int, msgspec.Meta(ge=0, le=MAX_PAGE_ROWS)]  # 0 asks for the version alone
    epoch: WireInt
    start: WireRow = FIRST_ROW
    stop: WireRow | None = None
    key_space: WireInt = -1
    # Status output sets this, because listing an undecided row postpones the next attempt to decide it.
    only_corrupt: bool = False

    def covers(self, row: RowKey) -> bool:
        """Returns whether a row is in the requested range."""
        return row >= self.start and (self.stop is None or row < self.stop)


class RaiseFloor(Wire, frozen=True, kw_only=True, tag=14):
    """Makes the drive refuse every ballot up to `floor` in all registers, durably before the reply."""

    floor: Ballot
    epoch: WireInt


class ListHints(Wire, frozen=True, kw_only=True, tag=17):
    """Requests the rows that another drive has missed, according to up to `limit` hints in (after, stop).

    Only rows that are known to be chosen are returned. The other drive is named by its `position` or, if `drive` is
    given, by its id, from which the receiver finds its position in the partition of each row. The range must cover only
    one key space, because the same drive has a different position in the system set. The reply is Failed if the page is
    empty only because a crash has left the outcome of a write unknown.
    """

    position: WirePosition  # index among the drives that hold these registers
    after: WireRow
    stop: WireRow | None  # None if the range has no upper bound
    limit: WireLimit
    epoch: WireInt
    key_space: WireInt = -1
    drive: WireBytes = b""


class DropHints(Wire, frozen=True, kw_only=True, tag=18):
    """Drops the hints for the drive at `position`, which now has these rows at or above these ballots.

    `places` is the number of drives that hold the registers.
    """

    position: WirePosition
    places: Annotated[int, msgspec.Meta(ge=1, le=MAX_POSITIONS)]
    rows: NamedRows
    epoch: WireInt


class RowKind(enum.IntEnum):
    """The kinds of rows that ListRows can select."""

    CHOSEN = 1  # known to be chosen
    TOMBSTONE = 2  # known to be chosen, and from before `before_ms`
    # Parts whose upload is not open according to this drive's row of their key. Most part rows are deleted with their
    # upload; these were accepted later, or before the drive learned that the upload was closed.
    STRAY_PART = 3


class ListRows(Wire, frozen=True, kw_only=True, tag=19):
    """Requests the rows of one kind in [start, stop). The drive examines at most `limit` rows."""

    kind: RowKind
    start: WireRow
    stop: WireRow | None
    limit: WireLimit
    epoch: WireInt
    before_ms: Uint48 = 0  # hybrid time
    key_space: WireInt = -1  # with OBJECTS, only rows on which the drive votes are returned


class DropUnneeded(Wire, frozen=True, kw_only=True, tag=20):
    """Removes rows from the drive's missing rows, up to these ballots, because they are no longer needed.

    The rows were purged by a quorum, or are parts of closed uploads. A part row at or below its ballot is also deleted,
    durably before the reply. Deleting it needs neither a floor nor the version check of Install: if the row comes back,
    it still belongs to a closed upload and is deleted again.
    """

    rows: NamedRows
    epoch: WireInt


class DropFences(Wire, frozen=True, kw_only=True, tag=23):
    """Drops the fences of deleted buckets, durably before the reply, if the drive refuses all eras before `era`.

    It may be sent only when no drive has a row of these buckets, and all refuse the earlier eras.
    """

    buckets: WireBuckets
    era: WireInt
    epoch: WireInt


class ListMissingShards(Wire, frozen=True, kw_only=True, tag=24):
    """Requests the entries of the drive's repair queue (its missing and corrupt shards) after the data id `after`."""

    after: WireDataId
    limit: WireLimit
    epoch: WireInt
    key_space: WireInt = -1


class ListShards(Wire, frozen=True, kw_only=True, tag=43):
    """Requests about `limit` bodies after `after` whose shards the drive stores for these partitions."""

    after: WireDataId
    limit: WireLimit
    epoch: WireInt
    partitions: WireInts = ()


class FindLacking(Wire, frozen=True, kw_only=True, tag=25):
    """Asks for which of these bodies the drive's shard is missing or corrupt."""

    data: WireDataIds
    epoch: WireInt
    is_survey: bool = False  # as in Sync


class DropMissingShards(Wire, frozen=True, kw_only=True, tag=26):
    """Removes bodies that no record refers to any more from the repair queue, durably before the reply."""

    data: WireDataIds
    epoch: WireInt


class ReadHoldings(Wire, frozen=True, kw_only=True, tag=42):
    """Asks how far a drive has carried out the layout of `epoch`. With `sizes`, it also adds up what it stores."""

    epoch: WireInt
    sizes: bool = False


# -- replies


class HoldingsReport(Wire, frozen=True, tag=42):
    """The reply to ReadHoldings."""

    floor_ms: WireInt  # hybrid time; neither the drive nor those whose promises it has taken over have promised more
    stale: WireInts  # the partitions whose old rows it has yet to delete
    has_old_tags: bool  # it has yet to tag its rows after a split
    reserved: WireInts = ()  # a 0 for each element of `sizes`
    # At most one element: the bytes of the objects whose records the drive has, before erasure coding.
    sizes: WireInts = ()
    versions: WireInt = 0  # with delete markers and uploads
    is_recoded: bool = False  # none of its states refers to a body with an outdated code
    # The size of the outdated bodies that the drive's node has yet to recode for it, or -1 if it is still counting.
    outdated_bytes: WireInt = -1
    # The number of rows in which it has found such a body that is unreadable or does not fit.
    stuck: WireInt = 0


class HeldBallots(Wire, frozen=True, tag=14):
    """The reply to GetBallots, in the order of the request, with None for a corrupt row.

    `version` is to be passed in an Install whose state is read after this reply.
    """

    ballots: Sequence[Ballot | None]
    version: WireInt


class SyncRow(NamedTuple):
    """One row of a SyncPage. `flags` are as in a ScanRow, and `encoded` is the result of `encode_state`."""

    row: WireRow
    ballot: PackedBallot | None  # packed; None if the row is corrupt, which does not mean absent
    flags: int
    encoded: bytes
    bodies: dict[WireBodyId, bytes]  # as many as fit; the others can be read with ReadBody


class BucketFence(NamedTuple):
    """A bucket's fence. `is_swept` means that the bucket is deleted and this drive has no rows of it left."""

    bucket: WireBucket
    bucket_epoch: int
    dead: bool
    is_swept: bool = False


class SyncPage(Wire, frozen=True, tag=15):
    """The reply to Sync. It holds all rows from `start` up to `next`, or up to `stop` if `next` is None."""

    rows: Sequence[SyncRow]
    next: WireRow | None
    gc_floor: Ballot
    # The drive has promised and accepted no ballot above this hybrid time under earlier layouts.
    ceiling_ms: WireInt
    fences: Sequence[BucketFence]


class MissingRow(NamedTuple):
    """A row whose state at `ballot` the drive has missed, or a corrupt row if `ballot` is None.

    If `chosen` is false, the drive has accepted the state at that ballot, but does not know whether it was chosen.
    """

    row: WireRow
    ballot: Ballot | None
    chosen: bool = True


class MissingRows(Wire, frozen=True, tag=16):
    """The reply to ListMissing. `version` is to be passed in an Install whose state is read after this reply."""

    rows: Sequence[MissingRow]
    version: WireInt


class RowPage(Wire, frozen=True, tag=19):
    """The reply to ListRows and ListHints. `next` is where the next page starts, or None after the last page."""

    rows: NamedRows
    next: WireRow | None


class MissingShard(NamedTuple):
    """Names a drive's shard by its body, and by the register that refers to that body.

    It is usually an entry of the repair queue. In the reply to ListShards, however, it is a shard that the drive has.
    """

    data_id: WireDataId
    owner: WireRow
    reserved: int | None  # always None


class MissingShardPage(Wire, frozen=True, tag=20):
    """The reply to ListMissingShards, with shards that a drive lacks, and to ListShards, with shards that it has.

    `next` is where the next page starts, or None after the last page.
    """

    repairs: Sequence[MissingShard]
    next: WireDataId | None


class Lacking(Wire, frozen=True, tag=21):
    """The reply to FindLacking: those of the requested bodies whose shard is missing or corrupt."""

    data: WireDataIds


class RowChanged(Wire, frozen=True, tag=17):
    """The reply to an Install whose row has changed since the state was read. The sender must read it again."""
