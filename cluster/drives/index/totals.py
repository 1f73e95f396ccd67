"""The totals of an index: the usage of each bucket (see cluster.register.counts), and the length of the repair queue.

Triggers on the tables `head` and `heal` maintain them, so no write can change a row without changing the total.
"""

from collections.abc import Sequence
from contextlib import closing
from typing import Any

import apsw
import msgspec

from cluster.base.ids import BucketId
from cluster.register.counts import Counts

_TOTALS = Counts.__struct_fields__
_BUCKET = "substr({0}.row, 1, 16)"
# The totals in terms of the columns of a head row. See pack_counts.
_OF_A_ROW = (
    "({0}.numbers & 1)",
    "({0}.numbers >> 1 & 65535)",
    "({0}.numbers >> 17 & 65535)",
    "({0}.numbers >> 33)",
    "{0}.bytes",
    "({0}.bytes + {0}.surplus)",
    "{0}.tiered",
)
# The bodies of the two triggers, which PostgreSQL runs, too.
ADD_TO_TOTALS = f"""
INSERT INTO usage VALUES ({", ".join((_BUCKET, *_OF_A_ROW)).format("new")})
ON CONFLICT(bucket) DO UPDATE SET {", ".join(f"{one} = usage.{one} + excluded.{one}" for one in _TOTALS)};
"""
_DECREMENTS = ", ".join(map("{0} = {0} - {1}".format, _TOTALS, _OF_A_ROW))
SUBTRACT_FROM_TOTALS = f"""
UPDATE usage SET {_DECREMENTS} WHERE bucket = {_BUCKET};
DELETE FROM usage WHERE bucket = {_BUCKET} AND versions + delete_markers + uploads = 0;
""".format("old")
_ADD = f"CREATE TEMP TRIGGER add_counts AFTER INSERT ON main.head WHEN new.numbers BEGIN {ADD_TO_TOTALS} END"
_SUBTRACT = (
    "CREATE TEMP TRIGGER subtract_counts AFTER DELETE ON main.head WHEN old.numbers "
    f"BEGIN {SUBTRACT_FROM_TOTALS} END"
)
QUEUED_REPAIRS = "queued_repairs"  # control value: the number of rows in `heal`
_COUNT_REPAIRS = f"""
CREATE TEMP TRIGGER count_repairs_{{event}} AFTER {{event}} ON main.heal BEGIN
INSERT INTO ctl VALUES ('{QUEUED_REPAIRS}', CAST(max({{step}}, 0) AS BLOB))
ON CONFLICT(name) DO UPDATE SET value = CAST(max(CAST(value AS INTEGER) + {{step}}, 0) AS BLOB);
END"""
# One step returns all totals, because a thread has to compete for the GIL after each step.
_READ = f"""
SELECT json_group_array(json_array({", ".join(f"ifnull({one}, 0)" for one in _TOTALS)}) ORDER BY key)
FROM json_each(?) LEFT JOIN usage ON bucket = unhex(value)"""
_decoder = msgspec.json.Decoder(list[Counts])


def create_total_triggers(db: apsw.Connection) -> None:
    """Makes the writes of this connection maintain the totals."""
    # Otherwise REPLACE would fire no DELETE trigger.
    db.execute("PRAGMA recursive_triggers=ON", can_cache=False)
    db.execute(_ADD, can_cache=False)
    db.execute(_SUBTRACT, can_cache=False)
    for event, step in (("INSERT", 1), ("DELETE", -1)):
        db.execute(_COUNT_REPAIRS.format(event=event, step=step), can_cache=False)


def pack_counts(counts: Counts) -> tuple[int, int, int, int]:
    """Returns the columns `numbers`, `bytes`, `surplus` and `tiered` of a head row of at most 10,000 versions."""
    numbers = (
        counts.objects | counts.versions << 1 | counts.delete_markers << 17 | counts.uploads << 33
    )
    return numbers, counts.bytes, counts.quota_bytes - counts.bytes, counts.tiered_bytes


def read_totals(db: apsw.Connection, buckets: Sequence[BucketId]) -> list[Counts]:
    """Returns the totals of these buckets, in the same order."""
    ids = msgspec.json.encode([bucket.hex() for bucket in buckets]).decode()
    with closing(db.execute(_READ, (ids,))) as cursor:
        found: Any = next(cursor)
    return _decoder.decode(found[0])
