"""Finds the age of a drive's hints and of its repair queue, at a bounded cost."""

from collections.abc import Collection

from cluster.base.clock import Ballot
from cluster.base.ids import DataId, data_id_hlc
from cluster.drives.drive import Backlog
from cluster.engine.index.rows import NOT_STAGED, ROWS_PASSED
from cluster.engine.index.schema import SqlConnection
from cluster.register.keys import AFTER_SYSTEM

_HINTS = """
SELECT count(*) OVER (), ballot FROM (SELECT row FROM hint WHERE row > ? LIMIT ?) AS hinted LEFT JOIN head USING (row)
ORDER BY ballot NULLS LAST LIMIT 1"""
_REPAIRS = (
    "SELECT count(*), count(nullif(reason, ?)) FROM (SELECT reason FROM heal LIMIT ?) AS queued"
)


def read_backlog(db: SqlConnection, without: Collection[DataId]) -> Backlog:
    """See IndexReads.backlog."""
    ((hints, ballot),) = db.execute(_HINTS, (AFTER_SYSTEM, ROWS_PASSED)).fetchall() or [(0, None)]
    hint_ms = Ballot.unpack(ballot).hlc if ballot is not None and hints < ROWS_PASSED else 0
    ((repairs, is_damaged),) = db.execute(_REPAIRS, (NOT_STAGED, ROWS_PASSED)).fetchall()
    if is_damaged or repairs == ROWS_PASSED:
        return Backlog(hints, hint_ms, 0)
    sql = "SELECT DISTINCT data_id FROM heal ORDER BY data_id LIMIT ?"
    first = db.execute(sql, (len(without) + 1,)).fetchall()
    oldest = (data_id_hlc(data_id) for (data_id,) in first if data_id not in without)
    return Backlog(hints, hint_ms, next(oldest, 0))
