"""An index in dictionaries, for the simulator. It has the interface of the index over SQLite."""

from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Collection, Iterator, Sequence

import attrs
from msgspec.structs import replace

from cluster.base.clock import Ballot
from cluster.base.ids import BucketId, DataId, RowKey
from cluster.base.path_sizes import INLINE_LIMIT
from cluster.drives.drive import Backlog
from cluster.engine.index.losses import NO_LOSSES, Losses
from cluster.engine.index.rows import (
    MOVING,
    NOT_STAGED,
    ROWS_PASSED,
    Batch,
    CheckKind,
    CheckRow,
    HeadRow,
    ShardRow,
    unpack_bodies,
    unpack_control,
)
from cluster.register.acceptor import Control
from cluster.register.anti_entropy import FIRST_ROW, RowAt
from cluster.register.counts import NO_COUNTS, Counts, add_counts
from cluster.register.keys import AFTER_ALL, AFTER_SYSTEM, bucket_of
from cluster.register.messages import CHOSEN, ScanRow, Skip

MAX_POSITIONS = 32  # of a set


@attrs.define
class MemoryIndex:
    """See cluster.engine.index.rows.IndexReads. `apply` writes a batch as a whole."""

    rows: dict[RowKey, HeadRow] = attrs.field(factory=dict)
    corrupt: set[RowKey] = attrs.field(factory=set)  # rows that fail their checksum
    shards: dict[tuple[DataId, int], ShardRow] = attrs.field(factory=dict)
    heal: dict[tuple[DataId, int], tuple[RowKey, str]] = attrs.field(factory=dict)
    hints: dict[RowKey, int] = attrs.field(factory=dict)
    garbage: dict[DataId, int] = attrs.field(factory=dict)
    checks: dict[tuple[int, DataId], CheckRow] = attrs.field(factory=dict)
    ctl: dict[str, bytes] = attrs.field(factory=dict)
    losses: Losses = NO_LOSSES
    lost_bodies: set[int] = attrs.field(factory=set)  # rowids to which lost rows referred
    _keys: list[RowKey] = attrs.field(factory=list)  # of rows, in order
    _bodies: dict[int, bytes] = attrs.field(factory=dict)
    _counts: dict[RowKey, Counts] = attrs.field(factory=dict)
    _open_uploads: set[RowKey] = attrs.field(factory=set)
    _fences: dict[BucketId, tuple[int, bool]] = attrs.field(factory=dict)

    # -- writing

    def apply(self, batch: Batch) -> None:
        """Writes a batch."""
        for row in batch.states.keys() & self.rows.keys():
            assert batch.states[row].ballot == self.rows[row].ballot
            self.rows[row] = batch.states[row]
            self.corrupt.discard(row)
        for row, head in batch.heads.items():
            self._put_head(row, head)
        for row in batch.chosen & self.rows.keys():
            head = self.rows[row]
            self.rows[row] = replace(head, flags=head.flags | CHOSEN)
        assert not batch.bodies.keys() & self._bodies.keys(), "a rowid was given twice"
        self._bodies |= batch.bodies
        for rowid in batch.drop_bodies:
            self._bodies.pop(rowid, None)
        for row, is_open in batch.uploads.items():
            (self._open_uploads.add if is_open else self._open_uploads.discard)(row)
        self._apply_shards(batch)
        self.hints |= batch.hints
        for row in [row for row, missed in batch.hints.items() if not missed]:
            del self.hints[row]
        self.garbage = batch.garbage | self.garbage
        for data_id in batch.drop_garbage:
            self.garbage.pop(data_id, None)
            for position in range(MAX_POSITIONS):
                self.heal.pop((data_id, position), None)
            self.checks.pop((CheckKind.OWN, data_id), None)
        self._apply_notes(batch)
        for bucket, fence in batch.fences.items():
            if fence is None:
                self._fences.pop(bucket, None)
            else:
                self._fences[bucket] = fence
        self.ctl |= batch.ctl
        if batch.refilled:
            self.losses = self.losses.after_refill(batch.refilled)

    def lose(self, rows: Sequence[RowKey]) -> None:
        """Loses adjacent rows, as an index does whose leaf with these rows is cut out."""
        before, behind = self.neighbours(rows[0])[0], self.neighbours(rows[-1])[1]
        start = FIRST_ROW if before is None else RowKey(before + b"\0")
        self.losses = self.losses.with_range(start, behind or AFTER_ALL, self.control().ceiling_ms)
        for row in rows:
            self.lost_bodies.update(unpack_bodies(self.rows[row].bodies).values())
            self._put_head(row, None)

    def _put_head(self, row: RowKey, head: HeadRow | None) -> None:
        self.corrupt.discard(row)
        if head is not None and head.is_corrupt:
            self.corrupt.add(row)
        self._counts.pop(row, None)
        if head is None:
            if self.rows.pop(row, None) is not None:
                del self._keys[bisect_left(self._keys, row)]
        else:
            if row not in self.rows:
                insort(self._keys, row)
            self.rows[row], self._counts[row] = replace(head, counts=NO_COUNTS), head.counts

    def _apply_shards(self, batch: Batch) -> None:
        for shard in batch.shards:
            if (old := self.shards.get((shard.data_id, shard.position))) is not None:
                self._bodies.pop(old.body, None)
            self.shards[shard.data_id, shard.position] = shard
        for key in batch.drop_shards:
            self.shards.pop(key, None)
        for key, owner in batch.repair_if_absent.items():
            if key not in self.shards:
                self.heal.setdefault(key, (owner, MOVING if key in batch.moving else NOT_STAGED))
        for key, why in batch.repair_entries.items():
            if why is None:
                self.heal.pop(key, None)
            else:
                self.heal[key] = why

    def _apply_notes(self, batch: Batch) -> None:
        for key, (was, row) in batch.replaced_checks.items():
            if key in self.checks and self.checks[key].packed == was:
                del self.checks[key]
                if row is not None:
                    self.checks[key] = row
        for key, row in batch.checks.items():
            if key not in self.checks or row.rank >= self.checks[key].rank:
                self.checks[key] = row
        for data_id in list(self.garbage) if batch.recheck_garbage else ():
            if (check := self.checks.get((CheckKind.OWN, data_id))) is not None:
                self.checks[CheckKind.OWN, data_id] = replace(check, due_ms=0)
                del self.garbage[data_id]

    # -- reading

    def value(self, name: str) -> bytes | None:
        """See IndexReads."""
        return self.ctl.get(name)

    def due_checks(self, kind: int, now_ms: int, limit: int) -> list[bytes]:
        """See IndexReads."""
        due = sorted(
            (row.due_ms, key[1], row.packed)
            for key, row in self.checks.items()
            if key[0] == kind and row.due_ms <= now_ms
        )
        return [packed for _, _, packed in due[:limit]]

    def due_without_shard(self, until_ms: int, limit: int) -> list[DataId]:
        """See IndexReads."""
        checks = self.checks.items()
        due = {key[1] for key, row in checks if key[0] == CheckKind.OWN and row.due_ms <= until_ms}
        return sorted(due - {data_id for data_id, _ in self.shards})[:limit]

    def checks_after(self, kind: int, after: DataId, limit: int) -> list[bytes]:
        """See IndexReads."""
        found = sorted(
            (key[1], row.packed)
            for key, row in self.checks.items()
            if key[0] == kind and key[1] > after
        )
        return [packed for _, packed in found[:limit]]

    def heads(self, rows: Sequence[RowKey]) -> dict[RowKey, HeadRow | None]:
        """See IndexReads."""
        return {
            row: None if row in self.corrupt else self.rows[row] for row in rows if row in self.rows
        }

    def flags_of(self, rows: Sequence[RowKey]) -> dict[RowKey, int]:
        """See IndexReads."""
        return {row: self.rows[row].flags for row in rows if row in self.rows}

    def neighbours(self, row: RowKey) -> tuple[RowKey | None, RowKey | None]:
        """See IndexReads."""
        keys, at = self._keys, bisect_left(self._keys, row)
        behind = at + (keys[at : at + 1] == [row])
        return keys[at - 1] if at else None, keys[behind] if behind < len(keys) else None

    def body(self, rowid: int) -> bytes | None:
        """See IndexReads."""
        return self._bodies.get(rowid)

    def small_shards(self, data: Sequence[DataId]) -> dict[DataId, dict[int, bytes]]:
        """See IndexReads."""
        found: dict[DataId, dict[int, bytes]] = {}
        for shard in (shard for data_id in data for shard in self.shards_of(data_id)):
            if shard.body in self._bodies:
                found.setdefault(shard.data_id, {})[shard.position] = self._bodies[shard.body]
        return found

    def small_bodies(self, rowids: Sequence[int]) -> dict[int, bytes]:
        """See IndexReads."""
        found = {rowid: self._bodies.get(rowid) for rowid in rowids}
        return {
            rowid: data
            for rowid, data in found.items()
            if data is not None and len(data) <= INLINE_LIMIT
        }

    def last_body(self) -> int:
        """The highest rowid in use."""
        return max(self._bodies, default=0)

    def has_changes(self) -> bool:
        """Returns whether any row holds changes for subscribers."""
        return any(not Skip.NO_CHANGES.hides(head.flags) for head in self.rows.values())

    def _between(self, start: RowKey, stop: RowKey | None, limit: int) -> Iterator[HeadRow]:
        first = bisect_left(self._keys, start)
        last = len(self._keys) if stop is None else bisect_left(self._keys, stop)
        return (self.rows[row] for row in self._keys[first : min(last, first + limit)])

    def scan(self, start: RowKey, stop: RowKey | None, limit: int) -> list[ScanRow]:
        """See IndexReads."""
        return [self._show(head) for head in self._between(start, stop, limit)]

    def _show(self, head: HeadRow) -> ScanRow:
        ballot = None if head.row in self.corrupt else head.ballot.pack()
        return ScanRow(head.row, ballot, head.flags, head.state)

    def scan_past(
        self, start: RowKey, stop: RowKey | None, limit: int, skip: Skip
    ) -> tuple[list[ScanRow], RowKey | None]:
        """See IndexReads."""
        heads = list(self._between(start, stop, limit + ROWS_PASSED))
        shown = [self._show(head) for head in heads if not skip.hides(head.flags)]
        if len(shown) > limit:
            return shown[:limit], shown[limit].row
        is_cut = len(heads) == limit + ROWS_PASSED
        return shown, RowKey(heads[-1].row + b"\0") if is_cut else None

    def tombstones(
        self, start: RowKey, stop: RowKey | None, before_ms: int, limit: int
    ) -> tuple[list[RowAt], RowKey | None]:
        """See IndexReads."""
        heads = list(self._between(start, stop, len(self._keys)))
        found = [
            RowAt(head.row, head.ballot)
            for head in heads
            if Skip.GONE.hides(head.flags) and head.ballot.hlc < before_ms
        ]
        more = RowKey(found[limit - 1].row + b"\0") if len(found) > limit else None
        return found[:limit], more

    def find_unchosen(self, start: RowKey, count: int) -> tuple[list[RowAt], RowKey | None]:
        """See IndexReads."""
        heads = list(self._between(start, None, count + 1))
        found = [RowAt(head.row, head.ballot) for head in heads[:count] if not head.flags & CHOSEN]
        return found, heads[count].row if len(heads) > count else None

    def scan_heads(self, start: RowKey, stop: RowKey | None, limit: int) -> list[HeadRow]:
        """See IndexReads."""
        return list(self._between(start, stop, limit))

    def scan_flags(
        self, start: RowKey, stop: RowKey | None, limit: int
    ) -> list[tuple[RowKey, Ballot, int]]:
        """See IndexReads."""
        return [(head.row, head.ballot, head.flags) for head in self._between(start, stop, limit)]

    def checked_heads(
        self, start: RowKey, stop: RowKey | None, limit: int
    ) -> list[tuple[RowKey, HeadRow | None]]:
        """See IndexReads."""
        return [
            (head.row, None if head.row in self.corrupt else head)
            for head in self._between(start, stop, limit)
        ]

    def uploads(self, start: RowKey, stop: RowKey, limit: int) -> list[RowKey]:
        """See IndexReads."""
        return sorted(row for row in self._open_uploads if start <= row < stop)[:limit]

    def totals(self, buckets: Sequence[BucketId], tags: Sequence[int] = (0,)) -> list[Counts]:
        """See IndexReads."""
        rows = [
            (row, one) for row, one in self._counts.items() if self.rows[row].flags & ~255 in tags
        ]
        return [add_counts(one for row, one in rows if bucket_of(row) == b) for b in buckets]

    def sizes_by_tag(self) -> dict[int, tuple[int, int]]:
        """See IndexReads."""
        sizes, versions = Counter[int](), Counter[int]()
        for row, one in self._counts.items():
            if one != NO_COUNTS:
                tag = self.rows[row].flags & ~255
                sizes[tag] += one.quota_bytes - one.tiered_bytes
                versions[tag] += one.versions + one.delete_markers + one.uploads
        return {tag: (size, versions[tag]) for tag, size in sizes.items()}

    def shards_after(self, after: DataId, limit: int) -> list[ShardRow]:
        """See IndexReads."""
        bodies = sorted({data_id for data_id, _ in self.shards if data_id > after})[:limit]
        return [shard for data_id in bodies for shard in self.shards_of(data_id)]

    def shard(self, data_id: DataId, position: int) -> ShardRow | None:
        """See IndexReads."""
        return self.shards.get((data_id, position))

    def shards_of(self, data_id: DataId) -> list[ShardRow]:
        """See IndexReads."""
        return [shard for key, shard in sorted(self.shards.items()) if key[0] == data_id]

    def unchecked_bodies(self, after: DataId, last: DataId) -> dict[DataId, RowKey]:
        """See IndexReads."""
        return {
            data_id: shard.owner
            for (data_id, _), shard in self.shards.items()
            if after < data_id <= last and (CheckKind.OWN, data_id) not in self.checks
            if data_id not in self.garbage
        }

    def checked_bytes(self, until_ms: int, above_rank: bytes) -> int:
        """See IndexReads."""
        doubted = {
            data_id
            for (kind, data_id), check in self.checks.items()
            if kind == CheckKind.OWN and check.due_ms <= until_ms and check.rank > above_rank
        }
        doubted -= self.garbage.keys()
        return sum(
            shard.payload_bytes for shard in self.shards.values() if shard.data_id in doubted
        )

    def hints_after(
        self, after: RowKey, stop: RowKey | None, limit: int
    ) -> list[tuple[RowKey, int]]:
        """See IndexReads."""
        inside = (row for row in self.hints if row > after and (stop is None or row < stop))
        return [(row, self.hints[row]) for row in sorted(inside)[:limit]]

    def hints_of(self, rows: Sequence[RowKey]) -> dict[RowKey, int]:
        """See IndexReads."""
        return {row: self.hints[row] for row in rows if row in self.hints}

    def due_garbage(self, now_ms: int, limit: int, after_ms: int = -1) -> list[tuple[DataId, int]]:
        """See IndexReads."""
        due = sorted((at, data_id) for data_id, at in self.garbage.items() if at > after_ms)
        return [(data_id, due_ms) for due_ms, data_id in due[:limit] if due_ms <= now_ms]

    def missing_shards_after(self, after: DataId, limit: int) -> list[tuple[DataId, int, RowKey]]:
        """See IndexReads."""
        found = sorted((*shard, owner) for shard, (owner, _) in self.heal.items())
        return [entry for entry in found if entry[0] > after][:limit]

    def lacking(self, data: Sequence[DataId]) -> list[DataId]:
        """See IndexReads."""
        sound = {data_id for data_id, _ in self.shards} - {data_id for data_id, _ in self.heal}
        return [data_id for data_id in data if data_id not in sound]

    def count_missing_shards(self, without: Collection[DataId]) -> int:
        """See IndexReads."""
        return sum(data_id not in without for data_id, _ in self.heal)

    def backlog(self, without: Collection[DataId]) -> Backlog:
        """See IndexReads."""
        hinted = [row for row in self.hints if row > AFTER_SYSTEM]
        written = [self.rows[row].ballot.hlc for row in hinted if row in self.rows]
        reasons = [why for key, (_, why) in self.heal.items() if key[0] not in without]
        return Backlog(len(hinted), min(written, default=0), moving=reasons.count(MOVING))

    def spare_bytes(self) -> int:
        """See IndexReads. Dictionaries keep no space of deleted rows."""
        return 0

    def count(self, table: str) -> int:
        """See IndexReads."""
        return {"heal": len(self.heal), "hint": len(self.hints), "garbage": len(self.garbage)}[
            table
        ]

    def control(self) -> Control:
        """The durable values of the acceptor."""
        fences = ((bucket, epoch, dead) for bucket, (epoch, dead) in self._fences.items())
        return unpack_control(self.ctl, fences)
