"""The rows of a drive's index, the batch of changes that one commit writes, and the reads that every index offers."""

import enum
import struct
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import starmap
from typing import Protocol

import attrs
import crc32c
import msgspec

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.ids import BucketId, DataId, RowKey
from cluster.register.acceptor import Control
from cluster.register.anti_entropy import RowAt
from cluster.register.keys import is_object
from cluster.register.messages import ScanRow, Skip
from cluster.register.records import BodyId

_BODY = struct.Struct(">16sQ")  # its id, and its rowid
ROWS_PASSED = 16_384  # that one read may skip: other reads wait for it


class HeadRow(msgspec.Struct, frozen=True, gc=False):
    """A row of the table `head`: one register, as stored. `bodies`: packed pairs of body id and rowid."""

    row: RowKey
    ballot: Ballot
    flags: int
    state: bytes
    bodies: bytes

    @property
    def crc(self) -> int:
        """CRC32C of everything but the flags, which LEARN changes in place. Each page has a checksum as well."""
        return crc32c.crc32c(self.row + self.ballot.pack() + self.state + self.bodies)


class ShardRow(msgspec.Struct, frozen=True, kw_only=True):
    """A durable shard: a file, or, where it is small, a body row."""

    data_id: DataId
    position: int
    owner: RowKey
    payload_bytes: int
    digests: bytes | None = None
    body: int | None = None  # rowid of a small shard
    home: int | None = None  # the set of its register, where that is another one (see ShardHeader)


class CheckKind(enum.IntEnum):
    """Where a reference check waits: the body lies in another set than its register."""

    OUTGOING = 1  # on a drive of the register: to be told to drives of the body
    OWN = 2  # on a drive of the body, for as long as it has that: the register is to be asked


class CheckRow(msgspec.Struct, frozen=True):
    """A reference check, as stored. Of two checks of one body the higher rank stays."""

    due_ms: int
    rank: bytes
    packed: bytes


@attrs.define
class Batch:
    """All changes of one transaction: collected on the Trio thread, written by the writer."""

    heads: dict[RowKey, HeadRow | None] = attrs.field(factory=dict)  # None: delete
    chosen: set[RowKey] = attrs.field(factory=set)  # set the flag of rows that are not in heads
    bodies: dict[int, bytes] = attrs.field(factory=dict)
    drop_bodies: set[int] = attrs.field(factory=set)
    uploads: dict[RowKey, bool] = attrs.field(factory=dict)
    shards: list[ShardRow] = attrs.field(factory=list)
    drop_shards: list[tuple[DataId, int]] = attrs.field(factory=list)
    heal: dict[tuple[DataId, int], tuple[RowKey, str] | None] = attrs.field(
        factory=dict
    )  # None: healed
    debt: dict[tuple[DataId, int], RowKey] = attrs.field(
        factory=dict
    )  # heal, unless the shard is here all the same
    hints: dict[RowKey, int] = attrs.field(factory=dict)  # 0: delete
    garbage: dict[DataId, int] = attrs.field(factory=dict)
    drop_garbage: list[DataId] = attrs.field(factory=list)
    # After all other changes, each body that has a reference check leaves the garbage, and its check becomes due.
    recheck_garbage: bool = False
    fences: dict[BucketId, tuple[int, bool] | None] = attrs.field(factory=dict)  # None: delete
    checks: dict[tuple[int, DataId], CheckRow] = attrs.field(factory=dict)  # by kind and body
    # What a note was when it was dealt with, and what is left of it. Written before `notes`.
    replaced_checks: dict[tuple[int, DataId], tuple[bytes, CheckRow | None]] = attrs.field(
        factory=dict
    )
    ctl: dict[str, bytes] = attrs.field(factory=dict)
    done: list[Callable[[bool], None]] = attrs.field(
        factory=list
    )  # called with whether the batch is durable
    operations: int = 0
    begun: float = 0.0  # when its commit began, in Trio's time
    is_written: bool = False  # set by the writer's thread: the batch is durable

    @property
    def brings_work(self) -> bool:
        """Whether the batch may add heal debt, garbage or reference checks."""
        return bool(self.debt or self.heal or self.garbage or self.checks)

    def delete_head(self, row: RowKey) -> None:
        """Delete a register's row, and what other tables say of it."""
        self.heads[row] = None
        self.chosen.discard(row)
        self.hints[row] = 0
        if is_object(row):
            self.uploads[row] = False


def pack_bodies(bodies: Iterable[tuple[BodyId, int]]) -> bytes:
    """Encode head.bodies: for each body 16 bytes of id and 8 of rowid."""
    return b"".join(starmap(_BODY.pack, bodies))


def unpack_bodies(packed: bytes) -> dict[BodyId, int]:
    """Inverse of pack_bodies. Of a damaged row it leaves out an incomplete pair."""
    return dict(_BODY.iter_unpack(packed[: len(packed) - len(packed) % _BODY.size]))


def newest_body(head: HeadRow) -> int:
    """The rowid of the body that was added last."""
    return int.from_bytes(head.bodies[-8:], "big")


class IndexReads(Protocol):
    """Reads of durable rows. Synchronous; SQLite raises apsw.Error."""

    def heads(self, rows: Sequence[RowKey]) -> dict[RowKey, HeadRow | None]:
        """The stored rows among those asked for; None for one that fails its checksum."""
        ...

    def neighbours(self, row: RowKey) -> tuple[RowKey | None, RowKey | None]:
        """The last row before this one, and the first behind it."""
        ...

    def body(self, rowid: int) -> bytes | None:
        """A body row; None: it is not there, or fails its checksum."""
        ...

    def small_bodies(self, rowids: Sequence[int]) -> dict[int, bytes]:
        """The body rows among these that are small objects, as far as `body` would return them."""
        ...

    def scan(self, start: RowKey, stop: RowKey | None, limit: int) -> list[ScanRow]:
        """Rows start <= row < stop, at most limit, still encoded."""
        ...

    def scan_past(
        self, start: RowKey, stop: RowKey | None, limit: int, skip: Skip
    ) -> tuple[list[ScanRow], RowKey | None]:
        """Scan without the rows that `skip` leaves out. Also returns where to go on; None: `stop` is reached.

        A page may be short although there is more: a long run of skipped rows takes several reads.
        """
        ...

    def tombstones(
        self, start: RowKey, stop: RowKey | None, before_ms: int, limit: int
    ) -> tuple[list[RowAt], RowKey | None]:
        """Chosen tombstones with ballots before `before_ms`, at most limit, and where to go on (see scan_past)."""
        ...

    def scan_heads(self, start: RowKey, stop: RowKey | None, limit: int) -> list[HeadRow]:
        """Rows start <= row < stop, at most limit, as stored, unchecked: for dropping them."""
        ...

    def scan_flags(
        self, start: RowKey, stop: RowKey | None, limit: int
    ) -> list[tuple[RowKey, Ballot, int]]:
        """Ballots and flags of the rows start <= row < stop, at most limit, unchecked."""
        ...

    def checked_heads(
        self, start: RowKey, stop: RowKey | None, limit: int
    ) -> list[tuple[RowKey, HeadRow | None]]:
        """Rows start <= row < stop, at most limit; None for one that fails its checksum."""
        ...

    def uploads(self, start: RowKey, stop: RowKey, limit: int) -> list[RowKey]:
        """Object rows with open uploads."""
        ...

    def shard(self, data_id: DataId, position: int) -> ShardRow | None:
        """The row of a durable shard."""
        ...

    def shards_of(self, data_id: DataId) -> list[ShardRow]:
        """All positions of a body that this drive holds: normally one."""
        ...

    def unchecked_bodies(self, after: DataId, last: DataId) -> dict[DataId, RowKey]:
        """Bodies, after < data_id <= last, with shards here and without an own reference check; and their owners."""
        ...

    def hints_after(
        self, after: RowKey, stop: RowKey | None, limit: int
    ) -> list[tuple[RowKey, int]]:
        """Rows after < row < stop that some drives missed, and a bitmap of these drives. `stop` None: to the end."""
        ...

    def hints_of(self, rows: Sequence[RowKey]) -> dict[RowKey, int]:
        """For each of these rows that has a hint: a bitmap of the drives that missed it."""
        ...

    def due_garbage(self, now_ms: int, limit: int) -> list[tuple[DataId, int]]:
        """Bodies whose grace is over, and when it was, in ms; the oldest first."""
        ...

    def due_checks(self, kind: int, now_ms: int, limit: int) -> list[bytes]:
        """Reference checks of a kind that are due, the oldest first, at most limit, as stored."""
        ...

    def due_without_shard(self, until_ms: int, limit: int) -> list[DataId]:
        """Bodies whose own check is due by then, and which have no shard here; at most limit."""
        ...

    def checks_after(self, kind: int, after: DataId, limit: int) -> list[bytes]:
        """Reference checks of a kind for the bodies after this one, in order, at most limit, as stored."""
        ...

    def debts_after(self, after: DataId, limit: int) -> list[tuple[DataId, RowKey, bytes | None]]:
        """Heal debt for the bodies after this one, in order: body, owner, and the body's own check, if it has one."""
        ...

    def lacking(self, data: Sequence[DataId]) -> list[DataId]:
        """Those of these bodies that have no shard here, or heal debt."""
        ...

    def count_debt(self, without: Collection[DataId]) -> int:
        """How many shards are owed, but for those of some bodies."""
        ...

    def spare_bytes(self) -> int:
        """Bytes of the index that deleted rows left free for new ones: they are not given back to the file system."""
        ...

    def count(self, table: str) -> int:
        """Rows of a table: for status, not for hot paths."""
        ...


def unpack_control(
    values: Mapping[str, bytes], fences: Iterable[tuple[bytes, int, bool]]
) -> Control:
    """Decode the acceptor's durable values, from the control values and the fences (bucket, epoch, dead)."""
    control = Control(
        epoch=int(values.get("epoch", b"1")),
        layout=values.get("layout", b""),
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
    """CRC32C of a body row. The rowid comes first, so that another row's bytes do not pass."""
    return crc32c.crc32c(data, crc32c.crc32c(rowid.to_bytes(8, "big")))
