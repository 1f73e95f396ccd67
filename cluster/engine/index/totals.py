"""The totals of an index: the usage of each bucket (see cluster.register.counts), and the length of the repair queue.

Triggers on the tables `head` and `heal` maintain them, so no write can change a row without changing the total. A
bucket has a total for each tag of its rows. Its key is the bucket's id, followed by the tag in decimal unless that is
0.

A bucket cannot have both snapshots and versions on a tier. So the columns for tiered bytes also hold the bytes that
only snapshots keep, as a negative number.
"""

from collections.abc import Sequence
from contextlib import closing
from typing import Any

import apsw
import msgspec
from msgspec.structs import replace

from cluster.base.ids import BucketId
from cluster.engine.index.rows import MOVING
from cluster.register.counts import Counts
from cluster.register.holdings import TAG_SHIFT

TOTAL_COLUMNS = tuple(name for name in Counts.__struct_fields__ if name != "kept_bytes")
# `concat` stands for the way in which a dialect appends a number's digits to bytes.
_KEY = f"CASE WHEN {{0}}.flags >> {TAG_SHIFT} = 0 THEN substr({{0}}.row, 1, 16) ELSE {{concat}} END"
SQLITE_CONCAT = "CAST({bucket} || ({tag}) AS BLOB)"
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
_INCREMENTS = ", ".join(f"{total} = usage.{total} + excluded.{total}" for total in TOTAL_COLUMNS)
_DECREMENTS = ", ".join(map("{0} = {0} - {1}".format, TOTAL_COLUMNS, _OF_A_ROW, strict=False))


def total_statements(concat: str) -> tuple[str, str]:
    """Returns the SQL that adds the row `new` to its total, and the SQL that subtracts the row `old`.

    `concat` is an expression that appends the decimal digits of `{tag}` to the bytes `{bucket}`.
    """

    def key(row: str) -> str:
        joined = concat.format(
            bucket=f"substr({row}.row, 1, 16)", tag=f"{row}.flags >> {TAG_SHIFT}"
        )
        return _KEY.format(row, concat=joined)

    add = f"""
INSERT INTO usage VALUES ({key("new")}, {", ".join(_OF_A_ROW).format("new")})
ON CONFLICT(bucket) DO UPDATE SET {_INCREMENTS};
"""
    subtract = f"""
UPDATE usage SET {_DECREMENTS.format("old")} WHERE bucket = {key("old")};
DELETE FROM usage WHERE bucket = {key("old")} AND versions + delete_markers + uploads = 0 AND tiered_bytes = 0;
"""
    return add, subtract


_TO_ADD, _TO_SUBTRACT = total_statements(SQLITE_CONCAT)
_ADD = f"CREATE TEMP TRIGGER add_counts AFTER INSERT ON main.head WHEN new.numbers OR new.tiered BEGIN {_TO_ADD} END"
_SUBTRACT = f"""
CREATE TEMP TRIGGER subtract_counts AFTER DELETE ON main.head WHEN old.numbers OR old.tiered BEGIN {_TO_SUBTRACT} END"""
QUEUED_REPAIRS = "queued_repairs"  # control value: the number of rows in `heal`
QUEUED_MOVES = "queued_moves"  # control value: how many of them have the reason MOVING
_COUNT_REPAIRS = """
CREATE TEMP TRIGGER count_{name}_{event} AFTER {event} ON main.heal WHEN {condition} BEGIN
INSERT INTO ctl VALUES ('{name}', CAST(max({step}, 0) AS BLOB))
ON CONFLICT(name) DO UPDATE SET value = CAST(max(CAST(value AS INTEGER) + {step}, 0) AS BLOB);
END"""
# One step returns all totals, because a thread has to compete for the GIL after each step.
_SUMS = ", ".join(f"ifnull(sum({total}), 0)" for total in TOTAL_COLUMNS)
_READ = f"""
SELECT json_group_array(json(counts) ORDER BY number) FROM (
    SELECT buckets.key AS number, json_array({_SUMS}) AS counts
    FROM json_each(?) AS buckets CROSS JOIN json_each(?) AS tags
    LEFT JOIN usage ON bucket = unhex(buckets.value || tags.value) GROUP BY buckets.key)"""
COMPARE_TOTALS = f"""
SELECT (SELECT {", ".join(f"sum({total})" for total in TOTAL_COLUMNS)} FROM usage)
    IS (SELECT {", ".join(f"sum({term})" for term in _OF_A_ROW).format("head")} FROM head WHERE numbers OR tiered)"""
_decoder = msgspec.json.Decoder(list[Counts])


def create_total_triggers(db: apsw.Connection) -> None:
    """Makes the writes of this connection maintain the totals."""
    # Otherwise REPLACE would fire no DELETE trigger.
    db.execute("PRAGMA recursive_triggers=ON", can_cache=False)
    db.execute(_ADD, can_cache=False)
    db.execute(_SUBTRACT, can_cache=False)
    for event, row, step in ("INSERT", "new", 1), ("DELETE", "old", -1):
        for name, condition in (
            (QUEUED_REPAIRS, "true"),
            (QUEUED_MOVES, f"{row}.reason = '{MOVING}'"),
        ):
            sql = _COUNT_REPAIRS.format(name=name, event=event, condition=condition, step=step)
            db.execute(sql, can_cache=False)


def pack_counts(counts: Counts) -> tuple[int, int, int, int]:
    """Returns the columns `numbers`, `bytes`, `surplus` and `tiered` of a head row of at most 10,000 versions.

    From its lowest bit, `numbers` has one bit for the object, 16 bits each for the versions and the delete markers, and
    then the uploads. `surplus` is what counts towards quotas beyond `bytes`.
    """
    numbers = (
        counts.objects | counts.versions << 1 | counts.delete_markers << 17 | counts.uploads << 33
    )
    surplus = counts.quota_bytes - counts.bytes
    return numbers, counts.bytes, surplus, counts.tiered_bytes - counts.kept_bytes


def unpack_total(stored: Counts) -> Counts:
    """Returns the counts for a sum of rows of the table `usage`."""
    if stored.tiered_bytes >= 0:
        return stored
    return replace(stored, tiered_bytes=0, kept_bytes=-stored.tiered_bytes)


def total_suffix(tag: int) -> bytes:
    """Returns what follows the id of a bucket in the key of its total for a tag, which is given as among the flags."""
    return b"%d" % (tag >> TAG_SHIFT) if tag else b""


def read_totals(
    db: apsw.Connection, buckets: Sequence[BucketId], tags: Sequence[int]
) -> list[Counts]:
    """Returns the sum of each bucket's totals for these tags, of which there is at least one, in the same order."""
    buckets_json = msgspec.json.encode([bucket.hex() for bucket in buckets]).decode()
    suffixes_json = msgspec.json.encode([total_suffix(tag).hex() for tag in tags]).decode()
    with closing(db.execute(_READ, (buckets_json, suffixes_json))) as cursor:
        result: Any = next(cursor)
    return [unpack_total(stored) for stored in _decoder.decode(result[0])]
