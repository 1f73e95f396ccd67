"""Bulk reads of head rows, with verification of each row's checksum.

A thread releases the GIL for every row that SQLite returns, so during a listing or a bulk delete the reader threads
would contend for it thousands of times. To avoid that, SQLite concatenates the rows into a single result.
"""

from collections.abc import Sequence
from contextlib import closing
from typing import Any

import apsw
import crc32c
import msgspec

from cluster.base.ids import RowKey
from cluster.engine.index.schema import SqlConnection

MAX_JOINED_BYTES = 2 << 20  # the result is held three times and copied under the GIL
_QUERY = "SELECT row, ballot, flags, state, bodies, crc FROM"
_JOIN = """
SELECT CAST(group_concat(row || ballot || state || bodies, '') AS BLOB),
       json_group_array(json_array(
           octet_length(row), octet_length(ballot), octet_length(state), octet_length(bodies), flags, crc))
"""
type _Shape = tuple[int, int, int, int, int, int]
_shapes_decoder = msgspec.json.Decoder(list[_Shape])
# The columns of a row without its checksum. A row that fails the checksum has no ballot.
type CheckedRow = tuple[RowKey, bytes | None, int, bytes, bytes]


def read_joined(
    db: apsw.Connection, source: str, arguments: Sequence[Any]
) -> list[CheckedRow] | None:
    """Returns the rows of `source`, which is the SQL after FROM, or None if the caller must use `read_each`."""
    joined = _join(db, f"{_QUERY} {source}", arguments)
    return None if joined is None else _split(*joined)


def read_each(db: SqlConnection, source: str, arguments: Sequence[Any]) -> list[CheckedRow]:
    """Like `read_joined`, but the database returns the rows one by one."""
    rows = db.execute(f"{_QUERY} {source}", arguments).fetchall()
    return [
        (
            row,
            ballot if crc32c.crc32c(row + ballot + state + bodies) == crc else None,
            flags,
            state,
            bodies,
        )
        for row, ballot, flags, state, bodies, crc in rows
    ]


def _join(
    db: apsw.Connection, query: str, arguments: Sequence[Any]
) -> tuple[Any, list[_Shape]] | None:
    """Runs a query in one step. Returns None if the result is too large or a corrupt row has a non-numeric checksum."""
    usual = db.limit(apsw.SQLITE_LIMIT_LENGTH, MAX_JOINED_BYTES)
    try:
        with closing(db.execute(f"{_JOIN} FROM ({query})", arguments)) as cursor:
            result: Any = next(cursor)  # skip the second step, which would only report the end
        joined, shapes = result
        return joined, _shapes_decoder.decode(shapes)
    except apsw.TooBigError, apsw.SQLError, msgspec.DecodeError:
        return None
    finally:
        db.limit(apsw.SQLITE_LIMIT_LENGTH, usual)


def _split(joined: Any, shapes: list[_Shape]) -> list[CheckedRow]:
    """Cuts the concatenated columns of `_join` into rows, by the lengths in `shapes`, and verifies their checksums."""
    rows = []
    end = 0
    for row_bytes, ballot_bytes, state_bytes, bodies_bytes, flags, crc in shapes:
        start = end
        ballot_at = start + row_bytes
        state_at = ballot_at + ballot_bytes
        bodies_at = state_at + state_bytes
        end = bodies_at + bodies_bytes
        ballot = joined[ballot_at:state_at] if crc32c.crc32c(joined[start:end]) == crc else None
        state = joined[state_at:bodies_at]
        bodies = joined[bodies_at:end]
        rows.append((joined[start:ballot_at], ballot, flags, state, bodies))
    return rows
