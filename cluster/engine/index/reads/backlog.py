"""Finds the age of a drive's hints, and the moves in its repair queue, at a bounded cost."""

from collections.abc import Collection, Iterable

from cluster.base.clock import Ballot
from cluster.base.ids import DataId
from cluster.drives.drive import Backlog
from cluster.engine.index.rows import MOVING, ROWS_PASSED
from cluster.engine.index.schema import SqlConnection
from cluster.register.keys import AFTER_SYSTEM

_HINTED = "(SELECT row FROM hint WHERE row > ? ORDER BY row LIMIT ?) AS hinted"
_HINTS = f"SELECT count(*) FROM {_HINTED}"
_OLDEST_HINT = f"""
SELECT first_value(row) OVER (ORDER BY row DESC), ballot FROM {_HINTED} LEFT JOIN head USING (row)
ORDER BY ballot NULLS LAST LIMIT 1"""
_MOVES = "SELECT count(*) FROM heal WHERE data_id = ? AND reason = ?"


def read_backlog(
    db: SqlConnection, steps: Iterable[int], without: Collection[DataId], moving: int
) -> Backlog:
    """Returns the number and the age of the hints, and the number of the shards that are moving to the drive.

    `moving` is the number of such entries in the repair queue, from which those of the bodies in `without` are
    subtracted. `steps` limits the search for the oldest hint; see `_date_hints`.
    """
    ((hints,),) = db.execute(_HINTS, (AFTER_SYSTEM, ROWS_PASSED)).fetchall()
    hint_ms = _date_hints(db, steps, hints) if 0 < hints < ROWS_PASSED else 0
    if moving:
        for data_id in without:
            ((ignored,),) = db.execute(_MOVES, (data_id, MOVING)).fetchall()
            moving -= ignored
    return Backlog(hints, hint_ms, moving=moving)


def _date_hints(db: SqlConnection, steps: Iterable[int], count: int) -> int:
    """Returns the hybrid time of the oldest row that has one of the `count` hints, or 0 if the steps end first.

    Each step gives the number of rows to look up next, each of which may cost a seek.
    """
    after = AFTER_SYSTEM
    times = []
    for step in steps:
        for last, ballot in db.execute(_OLDEST_HINT, (after, step)).fetchall():
            after = last
            if ballot is not None:
                times.append(Ballot.unpack(ballot).hlc)
        count -= step
        if count <= 0:
            return min(times, default=0)
    return 0
