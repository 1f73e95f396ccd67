"""Finds the age of a drive's hints and of its repair queue, at a bounded cost."""

from collections.abc import Collection, Iterable

from cluster.base.clock import Ballot
from cluster.base.ids import DataId, data_id_hlc
from cluster.drives.drive import Backlog
from cluster.engine.index.rows import MOVING, NOT_STAGED, ROWS_PASSED
from cluster.engine.index.schema import SqlConnection
from cluster.register.keys import AFTER_SYSTEM

_HINTED = "(SELECT row FROM hint WHERE row > ? ORDER BY row LIMIT ?) AS hinted"
_HINTS = f"SELECT count(*) FROM {_HINTED}"
_OLDEST_HINT = f"""
SELECT first_value(row) OVER (ORDER BY row DESC), ballot FROM {_HINTED} LEFT JOIN head USING (row)
ORDER BY ballot NULLS LAST LIMIT 1"""
# Late writes are at the end of the queue, behind any number of shards that are moving.
_NEWEST = (
    "(SELECT data_id, reason FROM heal ORDER BY data_id DESC LIMIT ?) AS queued WHERE reason <> ?"
)
_REPAIRS = f"SELECT count(*), count(nullif(reason, ?)) FROM {_NEWEST}"
_OLDEST = f"SELECT DISTINCT data_id FROM {_NEWEST} ORDER BY data_id LIMIT ?"
_MOVES = "SELECT count(*) FROM heal WHERE data_id = ? AND reason = ?"


def read_backlog(
    db: SqlConnection, steps: Iterable[int], without: Collection[DataId], queued: int, moving: int
) -> Backlog:
    """See IndexReads.backlog. The repair queue has `queued` entries, of which `moving` have the reason MOVING."""
    ((hints,),) = db.execute(_HINTS, (AFTER_SYSTEM, ROWS_PASSED)).fetchall()
    hint_ms = _date_hints(db, steps, hints) if 0 < hints < ROWS_PASSED else 0
    repair_ms = _date_repairs(db, without, queued - moving) if queued > moving else 0
    for data_id in without if moving else ():
        moving -= db.execute(_MOVES, (data_id, MOVING)).fetchall()[0][0]
    return Backlog(hints, hint_ms, repair_ms, moving=moving)


def _date_hints(db: SqlConnection, steps: Iterable[int], count: int) -> int:
    """Looks up the rows of so many hints in each step, which may cost a seek each. Returns 0 if the steps end first."""
    after, times = AFTER_SYSTEM, []
    for step in steps:
        for last, ballot in db.execute(_OLDEST_HINT, (after, step)).fetchall():
            after = last
            if ballot is not None:
                times.append(Ballot.unpack(ballot).hlc)
        count -= step
        if count <= 0:
            return min(times, default=0)
    return 0


def _date_repairs(db: SqlConnection, without: Collection[DataId], count: int) -> int:
    ((seen, is_damaged),) = db.execute(_REPAIRS, (NOT_STAGED, ROWS_PASSED, MOVING)).fetchall()
    if is_damaged or seen < count or seen == ROWS_PASSED:
        return 0
    first = db.execute(_OLDEST, (ROWS_PASSED, MOVING, len(without) + 1)).fetchall()
    return next((data_id_hlc(data_id) for (data_id,) in first if data_id not in without), 0)
