"""Reads a page of head rows for a listing, and checks each row's checksum.

A thread gives up the GIL for each row that SQLite returns, and the drives of a listing would fight for it thousands of
times. So SQLite joins the rows of a page to one result.
"""

from collections.abc import Sequence
from contextlib import closing
from typing import Any

import apsw
import crc32c
import msgspec

from cluster.register.messages import ScanRow

MAX_JOINED_BYTES = 2 << 20  # more would be in memory three times, and be copied under the GIL
_JOIN = """
SELECT CAST(group_concat(row || ballot || state || bodies, '') AS BLOB),
       json_group_array(json_array(
           octet_length(row), octet_length(ballot), octet_length(state), octet_length(bodies), flags, crc))
"""
_shapes_decoder = msgspec.json.Decoder(list[tuple[int, int, int, int, int, int]])


def read_page(
    db: apsw.Connection, condition: str, arguments: Sequence[Any], limit: int
) -> list[ScanRow]:
    """The first rows that meet the condition, in order. One that fails its checksum has no ballot."""
    page = f"SELECT row, ballot, flags, state, bodies, crc FROM head WHERE {condition} ORDER BY row LIMIT ?"
    usual = db.limit(apsw.SQLITE_LIMIT_LENGTH, MAX_JOINED_BYTES)
    try:
        with closing(db.execute(f"{_JOIN} FROM ({page})", (*arguments, limit))) as cursor:
            joined: Any = next(cursor)  # no second step, which would only tell that this was all
        return _split(*joined)
    except (apsw.TooBigError, msgspec.DecodeError):
        pass  # large rows, or a damaged one whose checksum is no number: one by one
    finally:
        db.limit(apsw.SQLITE_LIMIT_LENGTH, usual)
    rows: list[Any] = db.execute(page, (*arguments, limit)).fetchall()
    return [
        ScanRow(
            row,
            ballot if crc32c.crc32c(row + ballot + state + bodies) == crc else None,
            flags,
            state,
        )
        for row, ballot, flags, state, bodies, crc in rows
    ]


def _split(joined: Any, shapes: str) -> list[ScanRow]:
    rows, end = [], 0
    for of_row, of_ballot, of_state, of_bodies, flags, crc in _shapes_decoder.decode(shapes):
        start = end
        ballot_at = start + of_row
        state_at = ballot_at + of_ballot
        bodies_at = state_at + of_state
        end = bodies_at + of_bodies
        ballot = joined[ballot_at:state_at] if crc32c.crc32c(joined[start:end]) == crc else None
        rows.append(ScanRow(joined[start:ballot_at], ballot, flags, joined[state_at:bodies_at]))
    return rows
