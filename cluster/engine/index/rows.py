"""The row types of a drive's index, the batch that one commit writes, and the read interface of an index."""

import enum
import struct
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import starmap
from typing import Any, Protocol

import attrs
import crc32c
import msgspec

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.ids import BucketId, DataId, RowKey
from cluster.drives.drive import Backlog
from cluster.engine.index.losses import Losses
from cluster.register.acceptor import Control
from cluster.register.anti_entropy import RowAt
from cluster.register.counts import NO_COUNTS, Counts
from cluster.register.keys import is_object
from cluster.register.messages import ScanRow, Skip
from cluster.register.records import BodyId, KeyState

_BODY = struct.Struct(">16sQ")  # body id and rowid
NOT_STAGED = "not staged at commit"  # why a shard is in the repair queue if its write was late
MOVING = "moving"  # why it is there if the drive is taking over its position
ROWS_PASSED = 16_384  # rows that one read may skip, however fast it is


class HeadRow(msgspec.Struct, frozen=True, gc=False):
    """One register as stored in the `head` table. `bodies` holds packed pairs of body id and rowid."""

    row: RowKey
    ballot: Ballot
    flags: int
    state: bytes
    bodies: bytes
    counts: Counts = NO_COUNTS  # written for the totals of its bucket, and never read back
    is_corrupt: bool = False  # it is to be stored with a wrong checksum (I35)

    @property
    def crc(self) -> int:
        """The CRC32C of the register. The page checksum covers the counts, and the flags, which LEARN updates."""
        return crc32c.crc32c(self.row + self.ballot.pack() + self.state + self.bodies)


class ShardRow(msgspec.Struct, frozen=True, kw_only=True):
    """The index entry of a durable shard. The data is in a file or, for a small shard, in a body row."""

    data_id: DataId
    position: int
    owner: RowKey
    payload_bytes: int
    digests: bytes | None = None
    body: int | None = None  # rowid of a small shard


class CheckKind(enum.IntEnum):
    """The role of a reference check on the drive that stores it. See rows.queues.reference_checks."""

    # The number 1 is reserved.
    OWN = 2  # on a drive that holds the body, kept for as long as the body
    # Of a reference or a shared body, which the node of the drive removes if it is garbage.
    SHARED = 3


class CheckRow(msgspec.Struct, frozen=True):
    """A stored reference check. When a body has two checks, the one with the higher rank is kept."""

    due_ms: int
    rank: bytes
    packed: bytes


@attrs.define
class Batch:
    """The changes of one transaction, collected on the Trio thread and written by the writer thread."""

    heads: dict[RowKey, HeadRow | None] = attrs.field(factory=dict)  # None: delete
    # Stored rows that keep their ballots and their counts. This is applied before `heads`, and costs less.
    states: dict[RowKey, HeadRow] = attrs.field(factory=dict)
    chosen: set[RowKey] = attrs.field(factory=set)  # rows not in `heads` to mark as chosen
    bodies: dict[int, bytes] = attrs.field(factory=dict)
    drop_bodies: set[int] = attrs.field(factory=set)
    uploads: dict[RowKey, bool] = attrs.field(factory=dict)
    shards: list[ShardRow] = attrs.field(factory=list)
    drop_shards: list[tuple[DataId, int]] = attrs.field(factory=list)
    # Changes to the repair queue (the table `heal`). A pair of owner and reason sets an entry, and None deletes it.
    repair_entries: dict[tuple[DataId, int], tuple[RowKey, str] | None] = attrs.field(factory=dict)
    # Shards to add to the same queue, each with its owner, unless the drive stores them.
    repair_if_absent: dict[tuple[DataId, int], RowKey] = attrs.field(factory=dict)
    moving: set[tuple[DataId, int]] = attrs.field(factory=set)  # those of them that get MOVING
    hints: dict[RowKey, int] = attrs.field(factory=dict)  # 0: delete
    garbage: dict[DataId, int] = attrs.field(factory=dict)
    drop_garbage: list[DataId] = attrs.field(factory=list)
    # If set, every body that has a reference check is taken out of the garbage table, and its check becomes due. This
    # is applied after the other changes to both tables.
    recheck_garbage: bool = False
    fences: dict[BucketId, tuple[int, bool] | None] = attrs.field(factory=dict)  # None: delete
    checks: dict[tuple[int, DataId], CheckRow] = attrs.field(factory=dict)  # by kind and body
    # Conditional updates as (expected stored bytes, replacement or None). They are applied before `checks`.
    replaced_checks: dict[tuple[int, DataId], tuple[bytes, CheckRow | None]] = attrs.field(
        factory=dict
    )
    ctl: dict[str, bytes] = attrs.field(factory=dict)
    refilled: dict[int, RowKey] = attrs.field(factory=dict)  # see Losses.after_refill
    # For the journal, the new states of those `heads` that had versions before.
    replaced: dict[RowKey, KeyState] = attrs.field(factory=dict)
    changes: list[tuple[Any, ...]] | None = None  # all of the above, if the journal has listed them
    # Called with whether the batch is durable.
    done: list[Callable[[bool], None]] = attrs.field(factory=list)
    has_deferred: bool = False  # see GroupCommit.defer
    operations: int = 0
    begun: float = 0.0  # when its commit began, in Trio's time
    is_written: bool = False  # set by the writer thread once the batch is durable

    @property
    def brings_work(self) -> bool:
        """Whether the batch may add repair queue entries, garbage or reference checks."""
        return bool(self.repair_if_absent or self.repair_entries or self.garbage or self.checks)

    def delete_head(self, row: RowKey) -> None:
        """Deletes a register's row together with its hint and its entry in the upload table."""
        self.heads[row] = None
        self.chosen.discard(row)
        self.hints[row] = 0
        if is_object(row):
            self.uploads[row] = False


def pack_bodies(bodies: Iterable[tuple[BodyId, int]]) -> bytes:
    """Encodes the `bodies` column as a 16-byte id and an 8-byte rowid for each body."""
    return b"".join(starmap(_BODY.pack, bodies))


def unpack_bodies(packed: bytes) -> dict[BodyId, int]:
    """Decodes the `bodies` column. An incomplete trailing pair, as in a corrupt row, is ignored."""
    return dict(_BODY.iter_unpack(packed[: len(packed) - len(packed) % _BODY.size]))


def newest_body(head: HeadRow) -> int:
    """Returns the rowid of the body that was added last."""
    return int.from_bytes(head.bodies[-8:], "big")


class IndexReads(Protocol):
    """The blocking queries on committed rows. The SQLite implementation raises apsw.Error.

    Key ranges include `start` and exclude `stop`. If `stop` is None, the range extends to the end of the table.

    The queries know nothing of lost rows. A caller that relies on the absence of a row must consult `losses` (I36).
    """

    @property
    def losses(self) -> Losses:
        """What the index lacks. It holds for all queries of one piece of work."""
        ...

    def heads(self, rows: Sequence[RowKey]) -> dict[RowKey, HeadRow | None]:
        """Returns those of the given rows that exist. A row that fails its checksum maps to None."""
        ...

    def flags_of(self, rows: Sequence[RowKey]) -> dict[RowKey, int]:
        """Returns the flags, with their tags, of those of the given rows that exist, even if they are corrupt."""
        ...

    def neighbours(self, row: RowKey) -> tuple[RowKey | None, RowKey | None]:
        """Returns the keys of the rows immediately before and after `row`."""
        ...

    def body(self, rowid: int) -> bytes | None:
        """Returns a body row, or None if it is missing or fails its checksum."""
        ...

    def small_bodies(self, rowids: Sequence[int]) -> dict[int, bytes]:
        """Returns those of the given body rows that exist, are intact, and do not exceed the inline limit."""
        ...

    def small_shards(self, data: Sequence[DataId]) -> dict[DataId, dict[int, bytes]]:
        """Returns the intact shards of these bodies that are stored in the index, by data id and position."""
        ...

    def scan(self, start: RowKey, stop: RowKey | None, limit: int) -> list[ScanRow]:
        """Returns up to `limit` rows of a range, without decoding their states."""
        ...

    def begin_slice(self) -> None:
        """Starts the slice of time of one scan."""
        ...

    def has_time(self) -> bool:
        """Returns whether the slice still lasts. After it, a scan should return what it has, with a cursor."""
        ...

    def scan_past(
        self, start: RowKey, stop: RowKey | None, limit: int, skip: Skip
    ) -> tuple[list[ScanRow], RowKey | None]:
        """Scans a range, omitting the rows that match `skip`.

        Returns the rows and the next cursor, which is None at the end of the range. A page may be short even if more
        rows follow, because the slice has ended, or because a long run of skipped rows takes several reads.
        """
        ...

    def tombstones(
        self, start: RowKey, stop: RowKey | None, before_ms: int, limit: int
    ) -> tuple[list[RowAt], RowKey | None]:
        """Returns up to `limit` chosen tombstones older than `before_ms`, and a cursor as `scan_past` does."""
        ...

    def find_unchosen(self, start: RowKey, count: int) -> tuple[list[RowAt], RowKey | None]:
        """Returns those of the next `count` rows that lack the chosen flag, and the key that follows, or None."""
        ...

    def scan_heads(self, start: RowKey, stop: RowKey | None, limit: int) -> list[HeadRow]:
        """Returns up to `limit` rows of a range without verifying checksums, for use in deleting them."""
        ...

    def scan_flags(
        self, start: RowKey, stop: RowKey | None, limit: int
    ) -> list[tuple[RowKey, Ballot, int]]:
        """Returns the ballots and flags of up to `limit` rows of a range, without verifying checksums."""
        ...

    def checked_heads(
        self, start: RowKey, stop: RowKey | None, limit: int
    ) -> list[tuple[RowKey, HeadRow | None]]:
        """Returns up to `limit` rows of a range, with None in place of each row that fails its checksum."""
        ...

    def uploads(self, start: RowKey, stop: RowKey, limit: int) -> list[RowKey]:
        """Returns the keys of up to `limit` object rows that have open multipart uploads."""
        ...

    def totals(self, buckets: Sequence[BucketId], tags: Sequence[int] = (0,)) -> list[Counts]:
        """Returns the sum of the counts of each bucket's rows with these tags, in order. It does not read the rows."""
        ...

    def sizes_by_tag(self) -> dict[int, tuple[int, int]]:
        """Returns for each tag the bytes that count towards quotas and are not on a tier, and the number of versions.

        Delete markers and uploads count as versions. It reads all totals.
        """
        ...

    def shard(self, data_id: DataId, position: int) -> ShardRow | None:
        """Returns the row of a durable shard, or None."""
        ...

    def shards_of(self, data_id: DataId) -> list[ShardRow]:
        """Returns all shards of a body that this drive holds. There is normally one."""
        ...

    def shards_after(self, after: DataId, limit: int) -> list[ShardRow]:
        """Returns the shards of the next `limit` bodies, in order of data id."""
        ...

    def unchecked_bodies(self, after: DataId, last: DataId) -> dict[DataId, RowKey]:
        """Returns the owner row of each body in (after, last] that has a shard here.

        Bodies that are garbage, or have an OWN reference check, are left out.
        """
        ...

    def checked_bytes(self, until_ms: int, above_rank: bytes) -> int:
        """Returns the size of the shards whose OWN check is due by `until_ms` and ranks higher, without garbage."""
        ...

    def hints_after(
        self, after: RowKey, stop: RowKey | None, limit: int
    ) -> list[tuple[RowKey, int]]:
        """Returns the hints for rows in (after, stop), each with a bitmap of the drives that missed the row."""
        ...

    def hints_of(self, rows: Sequence[RowKey]) -> dict[RowKey, int]:
        """Returns, for each given row that has a hint, the bitmap of the drives that missed it."""
        ...

    def due_garbage(self, now_ms: int, limit: int, after_ms: int = -1) -> list[tuple[DataId, int]]:
        """Returns the bodies whose grace period has ended since `after_ms`, with their due times, oldest first."""
        ...

    def due_checks(self, kind: int, now_ms: int, limit: int) -> list[bytes]:
        """Returns up to `limit` encoded reference checks of one kind that are due, oldest first."""
        ...

    def due_without_shard(self, until_ms: int, limit: int) -> list[DataId]:
        """Returns up to `limit` bodies that have no shard here and whose OWN check is due by `until_ms`."""
        ...

    def checks_after(self, kind: int, after: DataId, limit: int) -> list[bytes]:
        """Returns up to `limit` encoded reference checks of one kind, in order of data id."""
        ...

    def missing_shards_after(self, after: DataId, limit: int) -> list[tuple[DataId, int, RowKey]]:
        """Returns a page of the repair queue in order of data id, as (data id, position, owner)."""
        ...

    def lacking(self, data: Sequence[DataId]) -> list[DataId]:
        """Returns those of the given bodies whose shard is absent or queued for repair."""
        ...

    def count_missing_shards(self, without: Collection[DataId]) -> int:
        """Returns the length of the repair queue, not counting the bodies in `without`."""
        ...

    def backlog(self, without: Collection[DataId]) -> Backlog:
        """Returns the age of the hints and the number of moves, ignoring system rows and the bodies in `without`."""
        ...

    def value(self, name: str) -> bytes | None:
        """Returns one control value, or None if it is not set."""
        ...

    def spare_bytes(self) -> int:
        """Returns the bytes on the database's free list, whether or not they still take space on the disk."""
        ...

    def count(self, table: str) -> int:
        """Returns the number of rows in a table. This scans the table, so it must not be used in hot paths."""
        ...


def unpack_control(
    values: Mapping[str, bytes], fences: Iterable[tuple[bytes, int, bool]]
) -> Control:
    """Decodes the acceptor's durable state from the control values and the (bucket, epoch, dead) fence rows."""
    control = Control(
        epoch=int(values.get("epoch", b"1")),
        layout=values.get("layout", b""),
        holdings=values.get("holdings", b""),
        ceiling_ms=int(values.get("ceiling_ms", b"0")),
        clock_ms=int(values.get("clock_ms", b"0")),
        gc_floor=Ballot.unpack(values["gc_floor"]) if "gc_floor" in values else BALLOT_ZERO,
    )
    for bucket, epoch, is_dead in fences:
        control.fences[BucketId(bucket)] = epoch
        if is_dead:
            control.dead.add(BucketId(bucket))
    return control


def body_crc(rowid: int, data: bytes) -> int:
    """Returns the CRC32C of a body row. It covers the rowid, so that data from another row fails the check."""
    return crc32c.crc32c(data, crc32c.crc32c(rowid.to_bytes(8, "big")), gil_release_mode=0)
