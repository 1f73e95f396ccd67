"""What the loss of rows means for each table, and how the other tables are made to agree with it. All calls block.

head                  a lost range, which the other drives refill; the totals are counted again
usage                 counted again from `head`
upload, SQL indexes   built again from their tables, at once
shard                 restored from the shard files; the scrub finds the shards that were in the index
body                  the scrub finds the rows and shards that refer to them, and has them repaired
heal, note, garbage   the scrub finds the missing shards and the unreferenced ones
hint                  other drives have the same hints, and anti-entropy needs none
ctl, fence            they concern every row, so the whole index is lost
"""

from collections.abc import Sequence

import apsw
import msgspec
from msgspec.structs import replace

from cluster.engine.index.losses import Losses
from cluster.engine.index.rows import MOVING, CheckKind
from cluster.engine.index.sqlite import FIND_LAST_BODY, LAST_BODY
from cluster.engine.index.totals import QUEUED_MOVES, QUEUED_REPAIRS
from cluster.engine.local.index_damage.pages.cuts import Cut
from cluster.register.anti_entropy import FIRST_ROW
from cluster.register.keys import AFTER_ALL

SQL_INDEXES = frozenset({"gone", "outbox", "garbage_due", "note_due"})
ESSENTIAL = frozenset({"ctl", "fence"})
# If one of these is lost as a whole, a new index is as good as the rest of the old one.
LARGE = frozenset({"head", "body", "shard"})
# A new position counts as complete when these have no entries for it (I32).
QUEUES_OF_MOVES = frozenset({"heal", "note"})
FOUND_BY_SCRUB = frozenset({"shard", "body", "heal", "note", "garbage"})

_SET_VALUE = "INSERT OR REPLACE INTO ctl SELECT '{}', CAST({} AS BLOB) FROM {};"
_FOLLOW_UPS = {
    **{name: f"REINDEX {name}" for name in SQL_INDEXES},
    "garbage": "REINDEX garbage_due",
    "note": "REINDEX note_due",
    "upload": "INSERT OR IGNORE INTO upload SELECT row FROM head WHERE row >= :start AND row < :stop AND numbers >> 33",
    # If no row of this drive refers to a body, only its check finds the shard missing.
    "shard": (
        f"UPDATE note SET due_ms=0 WHERE kind={CheckKind.OWN:d} "
        "AND data_id >= substr(:start, 1, 16) AND data_id <= :stop"
    ),
    # Rows still name the lost rowids, so no new body may get one. Far fewer than 2**40 are ever given out.
    "body": _SET_VALUE.format(LAST_BODY, "last + (1 << 40)", f"({FIND_LAST_BODY})"),
    "heal": _SET_VALUE.format(QUEUED_REPAIRS, "count(*)", "heal")
    + _SET_VALUE.format(QUEUED_MOVES, "count(*)", f"heal WHERE reason='{MOVING}'"),
}


def complete_cuts(db: apsw.Connection, cuts: Sequence[tuple[str, Cut]]) -> None:
    """Finishes the cuts of the named trees, in the transaction that has replaced their pages. Raises apsw.Error."""
    for name, cut in cuts:
        for row in cut.rows:
            db.execute(f"INSERT INTO {name} VALUES ({','.join('?' * len(row))})", row)
    for name, cut in cuts:
        if name in _FOLLOW_UPS:
            db.execute(_FOLLOW_UPS[name], {"start": cut.start, "stop": cut.stop})


def add_losses(losses: Losses, name: str, cut: Cut, ceiling_ms: int) -> Losses:
    """Returns the losses after a cut of the named tree. `ceiling_ms` is the durable ceiling of the drive."""
    if name == "head":
        losses = losses.with_range(cut.start, cut.stop, ceiling_ms)
        return losses.with_miscounted(cut.start, cut.stop)
    if name == "usage":
        return replace(losses, miscounted=(FIRST_ROW, AFTER_ALL), lacks_totals=True)
    return losses


def store_value(db: apsw.Connection, name: str, value: object) -> None:
    """Writes a control value as MessagePack in the open transaction."""
    db.execute("INSERT OR REPLACE INTO ctl VALUES (?, ?)", (name, msgspec.msgpack.encode(value)))
