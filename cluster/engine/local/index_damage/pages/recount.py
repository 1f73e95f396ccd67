"""Counts the totals of some buckets again, in steps between the commits of the writer's connection. All calls block.

The new totals grow in a temporary table. Triggers apply each change of a row that has been counted to that table as
well, so that it is exact when the last row has been counted. The old totals stay in use until then.
"""

import apsw

from cluster.base.ids import RowKey
from cluster.engine.index.totals import SQLITE_CONCAT, total_statements

_ADD, _SUBTRACT = (sql.replace("usage", "recounted") for sql in total_statements(SQLITE_CONCAT))
_IS_COUNTED = (
    "({0}.numbers OR {0}.tiered) AND (SELECT {0}.row >= start AND {0}.row < stop FROM counted)"
)
_COLUMNS = "row, flags, numbers, bytes, surplus, tiered"
_CREATE = f"""
CREATE TEMP TABLE counted(start, stop);
CREATE TEMP TABLE recounted AS SELECT * FROM usage LIMIT 0;
CREATE UNIQUE INDEX temp.recounted_bucket ON recounted(bucket);
CREATE TEMP VIEW to_count AS SELECT {_COLUMNS} FROM head;
CREATE TEMP TRIGGER recount_row INSTEAD OF INSERT ON to_count BEGIN {_ADD} END;
CREATE TEMP TRIGGER recount_new AFTER INSERT ON main.head WHEN {_IS_COUNTED.format("new")} BEGIN {_ADD} END;
CREATE TEMP TRIGGER recount_old AFTER DELETE ON main.head WHEN {_IS_COUNTED.format("old")} BEGIN {_SUBTRACT} END;
INSERT INTO counted VALUES (:start, :start);
"""
_DROP = """
DROP TRIGGER IF EXISTS temp.recount_new; DROP TRIGGER IF EXISTS temp.recount_old; DROP VIEW IF EXISTS temp.to_count;
DROP TABLE IF EXISTS temp.recounted; DROP TABLE IF EXISTS temp.counted;
"""
_ADVANCE = f"""
INSERT INTO to_count SELECT {_COLUMNS} FROM head WHERE row >= (SELECT stop FROM counted) AND row < :stop
AND (numbers OR tiered);
UPDATE counted SET stop=:stop;
"""
_REPLACE = """
DELETE FROM usage WHERE bucket >= (SELECT start FROM counted) AND bucket < (SELECT stop FROM counted);
INSERT INTO usage SELECT * FROM recounted;
"""


def begin(db: apsw.Connection, start: RowKey) -> None:
    """Begins a count before the first row of a bucket, and abandons any earlier one."""
    db.execute(_DROP + _CREATE, {"start": start}, can_cache=False)


def advance(db: apsw.Connection, stop: RowKey) -> None:
    """Counts the rows up to `stop`, which is excluded."""
    db.execute(_ADVANCE, {"stop": stop})


def finish(db: apsw.Connection) -> None:
    """Replaces the totals. The count must have reached the end of a bucket, and a transaction must be open."""
    db.execute(_REPLACE + _DROP, can_cache=False)
