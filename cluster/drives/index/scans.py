"""Bulk reads of head rows, with verification of each row's checksum.

A thread releases the GIL for every row that SQLite returns, so during a listing or a bulk delete the reader threads
would contend for it thousands of times. To avoid that, SQLite concatenates the rows into a single result.
"""

from collections.abc import Sequence
from contextlib import closing
from typing import Any, TypeAlias

import apsw
import crc32c
import msgspec

from cluster.base.clock import Ballot
from cluster.base.ids import RowKey
from cluster.drives.index.rows import HeadRow
from cluster.register.messages import ScanRow

MAX_JOINED_BYTES = 2 << 20  # the result is held three times and copied under the GIL
_ALL = "head WHERE"
_JOIN = """
SELECT CAST(group_concat(row || ballot || state || bodies, '') AS BLOB),
       json_group_array(json_array(
           octet_length(row), octet_length(ballot), octet_length(state), octet_length(bodies), flags, crc))
"""
_Shape: TypeAlias = tuple[int, int, int, int, int, int]
_shapes_decoder = msgspec.json.Decoder(list[_Shape])
# The columns of a row without its checksum. A row that fails the checksum has no ballot.
_Checked: TypeAlias = tuple[RowKey, bytes | None, int, bytes, bytes]


def read_page(
    db: apsw.Connection, condition: str, arguments: Sequence[Any], limit: int, source: str = _ALL
) -> list[ScanRow]:
    """Returns the first `limit` rows that match the SQL condition. A row that fails its checksum has no ballot."""
    rows = _read_checked(db, f"{condition} ORDER BY row LIMIT ?", (*arguments, limit), source)
    return [ScanRow(row, ballot, flags, state) for row, ballot, flags, state, _ in rows]


def read_heads(
    db: apsw.Connection, condition: str, arguments: Sequence[Any]
) -> dict[RowKey, HeadRow | None]:
    """Returns the complete rows that match the SQL condition. A row that fails its checksum maps to None."""
    return {
        row: None if ballot is None else HeadRow(row, Ballot.unpack(ballot), flags, state, bodies)
        for row, ballot, flags, state, bodies in _read_checked(db, condition, arguments)
    }


def _read_checked(
    db: apsw.Connection, condition: str, arguments: Sequence[Any], source: str = _ALL
) -> list[_Checked]:
    query = f"SELECT row, ballot, flags, state, bodies, crc FROM {source} {condition}"
    joined = _join(db, query, arguments)
    if joined is not None:
        return _split(*joined)
    rows: list[Any] = db.execute(query, arguments).fetchall()
    return [
        (row, ballot if crc32c.crc32c(row + ballot + state + bodies) == crc else None, flags, state, bodies)
        for row, ballot, flags, state, bodies, crc in rows
    ]  # fmt: skip


def _join(
    db: apsw.Connection, query: str, arguments: Sequence[Any]
) -> tuple[Any, list[_Shape]] | None:
    """Runs a query in one step. Returns None if the result is too large or a corrupt row has a non-numeric checksum."""
    usual = db.limit(apsw.SQLITE_LIMIT_LENGTH, MAX_JOINED_BYTES)
    try:
        with closing(db.execute(f"{_JOIN} FROM ({query})", arguments)) as cursor:
            found: Any = next(cursor)  # skip the second step, which would only report the end
        return found[0], _shapes_decoder.decode(found[1])
    except (apsw.TooBigError, apsw.SQLError, msgspec.DecodeError):
        return None
    finally:
        db.limit(apsw.SQLITE_LIMIT_LENGTH, usual)


def _split(joined: Any, shapes: list[_Shape]) -> list[_Checked]:
    rows, end = [], 0
    for of_row, of_ballot, of_state, of_bodies, flags, crc in shapes:
        start = end
        ballot_at = start + of_row
        state_at = ballot_at + of_ballot
        bodies_at = state_at + of_state
        end = bodies_at + of_bodies
        ballot = joined[ballot_at:state_at] if crc32c.crc32c(joined[start:end]) == crc else None
        state, bodies = joined[state_at:bodies_at], joined[bodies_at:end]
        rows.append((joined[start:ballot_at], ballot, flags, state, bodies))
    return rows
