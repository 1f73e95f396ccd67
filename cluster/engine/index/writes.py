"""Writes and commits a batch with a single step of a single SQL statement.

A thread releases the GIL when a step begins and must compete for it again when the step ends, which on a busy node
takes longer than the step itself. Each change is therefore encoded as a row, and one statement inserts many such rows
into the view `change`. An INSTEAD OF trigger for each kind of change then updates the real tables.
"""

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

import apsw

from cluster.base.ids import RowKey
from cluster.engine.index.rows import MOVING, NOT_STAGED, Batch, CheckKind, HeadRow, body_crc
from cluster.engine.index.totals import pack_counts
from cluster.register.messages import CHOSEN

# Journals store these numbers, and rely on what the statements do (docs/formats/journal.md).
(
    NO_CHANGE,
    _PUT_HEAD,
    _MARK_CHOSEN,
    _PUT_CONTROL,
    _DROP_BODY,
    _PUT_BODY,
    _DROP_HEAD,
    _OPEN_UPLOAD,
    _CLOSE_UPLOAD,
    _PUT_SHARD,
    _DROP_SHARD,
    _PUT_MISSING,
    _PUT_HEAL,
    _DROP_HEAL,
    _PUT_HINT,
    _DROP_HINT,
    _PUT_GARBAGE,
    _DROP_GARBAGE,
    _REPLACE_CHECK,
    _DROP_CHECK,
    _PUT_CHECK,
    _PUT_FENCE,
    _DROP_FENCE,
    _RECHECK_GARBAGE,
    _SET_STATE,
) = range(25)
_LAST_FREQUENT = _DROP_BODY  # small PUTs and DELETEs use only the kinds up to this one
# One change names up to 13 rows.
_EACH = (
    "IN (new.a, new.b, new.c, new.d, new.e, new.f, new.g, new.h, new.i, new.j, new.k, new.l, new.m)"
)
# The statements of each kind of change. ext/postgres translates them, so they should keep to the forms used here.
CHANGE_STATEMENTS = {
    _PUT_HEAD: (  # also inserts a body row, since most heads come with one
        "INSERT OR REPLACE INTO head VALUES (new.a, new.b, new.c, new.d, new.e, new.f, new.g, new.h, new.i, new.j); "
        "INSERT INTO body SELECT new.k, new.l, new.m WHERE new.k IS NOT NULL"
    ),
    _SET_STATE: "UPDATE head SET flags=new.b, state=new.c, bodies=new.d, crc=new.e WHERE row=new.a",
    _DROP_HEAD: "DELETE FROM head WHERE row=new.a",
    _MARK_CHOSEN: f"UPDATE head SET flags=flags|{CHOSEN} WHERE row {_EACH}",
    _PUT_BODY: "INSERT INTO body VALUES (new.a, new.b, new.c)",
    _DROP_BODY: f"DELETE FROM body WHERE id {_EACH}",
    _OPEN_UPLOAD: "INSERT OR IGNORE INTO upload VALUES (new.a)",
    _CLOSE_UPLOAD: "DELETE FROM upload WHERE row=new.a",
    _PUT_SHARD: (  # a repair may replace a small shard, to whose body row nothing else refers
        "DELETE FROM body WHERE id=(SELECT body FROM shard WHERE data_id=new.a AND position=new.b); "
        "INSERT OR REPLACE INTO shard VALUES (new.a, new.b, new.c, new.d, new.e, new.f)"
    ),
    _DROP_SHARD: "DELETE FROM shard WHERE data_id=new.a AND position=new.b",
    _PUT_MISSING: (
        "INSERT OR IGNORE INTO heal SELECT new.a, new.b, new.c, new.d "
        "WHERE NOT EXISTS (SELECT 1 FROM shard WHERE data_id=new.a AND position=new.b)"
    ),
    _PUT_HEAL: "INSERT OR REPLACE INTO heal VALUES (new.a, new.b, new.c, new.d)",
    _DROP_HEAL: "DELETE FROM heal WHERE data_id=new.a AND position=new.b",
    _PUT_HINT: "INSERT OR REPLACE INTO hint VALUES (new.a, new.b)",
    _DROP_HINT: "DELETE FROM hint WHERE row=new.a",
    _PUT_GARBAGE: "INSERT OR IGNORE INTO garbage VALUES (new.a, new.b)",
    _DROP_GARBAGE: (
        "DELETE FROM garbage WHERE data_id=new.a; DELETE FROM heal WHERE data_id=new.a; "
        f"DELETE FROM note WHERE kind={CheckKind.OWN:d} AND data_id=new.a"
    ),
    _RECHECK_GARBAGE: (
        f"UPDATE note SET due_ms=0 WHERE kind={CheckKind.OWN:d} AND data_id IN (SELECT data_id FROM garbage); "
        "DELETE FROM garbage WHERE EXISTS "
        f"(SELECT 1 FROM note WHERE kind={CheckKind.OWN:d} AND note.data_id=garbage.data_id)"
    ),
    _REPLACE_CHECK: (
        "UPDATE note SET due_ms=new.d, rank=new.e, packed=new.f "
        "WHERE kind=new.a AND data_id=new.b AND packed=new.c"
    ),
    _DROP_CHECK: "DELETE FROM note WHERE kind=new.a AND data_id=new.b AND packed=new.c",
    _PUT_CHECK: (
        "INSERT INTO note VALUES (new.a, new.b, new.c, new.d, new.e) "
        "ON CONFLICT(kind, data_id) DO UPDATE SET due_ms=excluded.due_ms, rank=excluded.rank, "
        "packed=excluded.packed WHERE excluded.rank >= note.rank"
    ),
    _PUT_FENCE: "INSERT OR REPLACE INTO fence VALUES (new.a, new.b, new.c)",
    _DROP_FENCE: "DELETE FROM fence WHERE bucket=new.a",
    _PUT_CONTROL: "INSERT OR REPLACE INTO ctl VALUES (new.a, new.b)",
}
# One statement is compiled for each size. A batch uses the smallest that fits and is padded with no-op rows.
_SIZES = (2, 3, 4, 6, 8, 12, 16, 24, 32, 48, 64, 128, 256)
_COLUMNS = 14
_STATEMENTS = {
    size: f"INSERT INTO change VALUES {','.join(['(?,?,?,?,?,?,?,?,?,?,?,?,?,?)'] * size)}"
    for size in _SIZES
}
_PADDING = [(None,) * (_COLUMNS - length) for length in range(_COLUMNS + 1)]

type Change = tuple[Any, ...]  # the kind, followed by the trigger's arguments


def create_triggers(db: apsw.Connection) -> None:
    """Creates the temporary views and triggers that `commit_changes` needs on this connection.

    SQLite evaluates every trigger of a view for every row, so the rare kinds of change have a separate view.
    """
    run = partial(db.execute, can_cache=False)
    run("PRAGMA temp_store=MEMORY")  # SQLite collects the rows before the triggers run
    run(
        "CREATE TEMP VIEW change(kind, a, b, c, d, e, f, g, h, i, j, k, l, m) "
        "AS SELECT 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0"
    )
    run("CREATE TEMP VIEW rare_change(kind, a, b, c, d, e, f) AS SELECT 0, 0, 0, 0, 0, 0, 0")
    for kind, sql in CHANGE_STATEMENTS.items():
        view = "change" if kind <= _LAST_FREQUENT else "rare_change"
        run(
            f"CREATE TEMP TRIGGER change_{kind} INSTEAD OF INSERT ON {view} WHEN new.kind={kind} BEGIN {sql}; END"
        )
    run(
        f"CREATE TEMP TRIGGER pass_on INSTEAD OF INSERT ON change WHEN new.kind>{_LAST_FREQUENT} "
        "BEGIN INSERT INTO rare_change VALUES (new.kind, new.a, new.b, new.c, new.d, new.e, new.f); END"
    )


def commit_changes(db: apsw.Connection, changes: Sequence[Change]) -> None:
    """Writes and commits the changes of a batch atomically. Raises apsw.Error."""
    if len(changes) <= _SIZES[-1]:
        _write(db, changes)
        return
    with transaction(db):
        write_many(db, changes)


def rehearse_batch(db: apsw.Connection, batch: Batch) -> None:
    """Writes a batch, and rolls it back. Raises apsw.Error."""
    with transaction(db, end="ROLLBACK"):
        write_many(db, list(list_changes(batch)))


def write_many(db: apsw.Connection, changes: Sequence[Change]) -> None:
    """Writes changes in the open transaction. Raises apsw.Error."""
    for start in range(0, len(changes), _SIZES[-1]):
        _write(db, changes[start : start + _SIZES[-1]])


@contextmanager
def transaction(db: apsw.Connection, *, end: str = "COMMIT") -> Iterator[None]:
    """Runs the block in a write transaction, which is rolled back if the block raises.

    `with db` is not used because it holds the GIL during the commit, so the whole process would wait for the disk.
    """
    db.execute("BEGIN IMMEDIATE")
    try:
        yield
        db.execute(end)
    except BaseException:
        if db.in_transaction:
            db.execute("ROLLBACK")
        raise


def _write(db: apsw.Connection, changes: Sequence[Change]) -> None:
    """Runs the smallest prepared statement that holds these changes, padded with NULLs and with empty changes."""
    size = next(size for size in _SIZES if size >= len(changes))
    values: list[Any] = []
    for change in changes:
        values += change
        if len(change) < _COLUMNS:
            values += _PADDING[len(change)]
    values += (NO_CHANGE, *_PADDING[1]) * (size - len(changes))
    db.execute(_STATEMENTS[size], values)


def list_changes(batch: Batch) -> Iterator[Change]:
    """Yields the changes in the order in which they must be applied."""
    yield from map(_set_state, batch.states.values())
    # Each head carries any one of the bodies along, which saves a change.
    bodies = iter(batch.bodies.items())
    for row, head in batch.heads.items():
        yield (_DROP_HEAD, row) if head is None else _put_head(head, next(bodies, None))
    if batch.chosen:
        yield from _for_each(_MARK_CHOSEN, batch.chosen)
    for rowid, data in bodies:
        yield _PUT_BODY, rowid, data, body_crc(rowid, data)
    if batch.drop_bodies:
        yield from _for_each(_DROP_BODY, batch.drop_bodies)
    for row, is_open in batch.uploads.items():
        yield _OPEN_UPLOAD if is_open else _CLOSE_UPLOAD, row
    yield from _list_shard_changes(batch)
    for row, missed in batch.hints.items():
        yield _PUT_HINT if missed else _DROP_HINT, row, missed
    for data_id, due_ms in batch.garbage.items():
        yield _PUT_GARBAGE, data_id, due_ms
    for data_id in batch.drop_garbage:
        yield _DROP_GARBAGE, data_id
    yield from _list_check_changes(batch)
    if batch.recheck_garbage:
        yield (_RECHECK_GARBAGE,)
    for bucket, fence in batch.fences.items():
        yield (_DROP_FENCE, bucket) if fence is None else (_PUT_FENCE, bucket, *fence)
    for name, value in batch.ctl.items():
        yield _PUT_CONTROL, name, value


def _for_each(kind: int, keys: Collection[RowKey] | Collection[int]) -> list[Change]:
    """Groups keys into changes in sorted order, because adjacent rows share pages."""
    ordered = sorted(keys)
    most = _COLUMNS - 1
    return [(kind, *ordered[start : start + most]) for start in range(0, len(ordered), most)]


def _set_state(head: HeadRow) -> Change:
    return _SET_STATE, head.row, head.flags, head.state, head.bodies, head.crc


def _put_head(head: HeadRow, body: tuple[int, bytes] | None) -> Change:
    """Returns the change that stores a head row, and with it any one body row, given as its rowid and data."""
    # A row that stands for an unknown state is stored with a wrong checksum on purpose.
    crc = head.crc ^ 1 if head.is_corrupt else head.crc
    stored = head.row, head.ballot.pack(), head.flags, head.state, head.bodies, crc
    change = _PUT_HEAD, *stored, *pack_counts(head.counts)
    return change if body is None else (*change, *body, body_crc(*body))


def _list_shard_changes(batch: Batch) -> Iterator[Change]:
    for row in batch.shards:
        yield (
            _PUT_SHARD,
            row.data_id,
            row.position,
            row.owner,
            row.payload_bytes,
            row.digests,
            row.body,
        )
    for data_id, position in batch.drop_shards:
        yield _DROP_SHARD, data_id, position
    for shard, owner in batch.repair_if_absent.items():
        reason = MOVING if shard in batch.moving else NOT_STAGED
        yield _PUT_MISSING, *shard, owner, reason
    for (data_id, position), owner_and_reason in batch.repair_entries.items():
        if owner_and_reason is None:
            yield _DROP_HEAL, data_id, position
        else:
            yield _PUT_HEAL, data_id, position, *owner_and_reason


def _list_check_changes(batch: Batch) -> Iterator[Change]:
    for (kind, data_id), (expected, row) in batch.replaced_checks.items():
        if row is None:
            yield _DROP_CHECK, kind, data_id, expected
        else:
            yield _REPLACE_CHECK, kind, data_id, expected, row.due_ms, row.rank, row.packed
    for (kind, data_id), row in batch.checks.items():
        yield _PUT_CHECK, kind, data_id, row.due_ms, row.rank, row.packed
