"""Notices pages of an index that are old or in the wrong place, by the order of their keys (ADR 109).

A lost or misdirected write leaves a page with a valid checksum. SQLite compares keys only while it searches, so a scan
that steps into such a page returns rows out of order, and even rows that its condition excludes.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from operator import lt
from typing import Any

import apsw

from cluster.engine.os_errors import DamagedIndexError

# It is true if stepping over some rows and searching for them disagree, or if a neighbour is of another table.
# This also finds a page that only hides rows.
ROUND_TRIP = """
SELECT behind < ?1
    OR (SELECT {key} FROM {table} WHERE {key} < behind ORDER BY {key} DESC LIMIT 1 OFFSET ?2) >= ?1
    OR (SELECT {key} FROM {table} WHERE {key} > before ORDER BY {key} LIMIT 1) < ?1
    OR before >= ?1
    OR (SELECT typeof({blob}) FROM {table} WHERE {key} >= ?1 ORDER BY {key} LIMIT 1) <> 'blob'
    OR (SELECT typeof({blob}) FROM {table} WHERE {key} < ?1 ORDER BY {key} DESC LIMIT 1) <> 'blob'
FROM (SELECT (SELECT {key} FROM {table} WHERE {key} >= ?1 ORDER BY {key} LIMIT 1 OFFSET ?2) AS behind,
             (SELECT {key} FROM {table} WHERE {key} < ?1 ORDER BY {key} DESC LIMIT 1) AS before)"""


class MisplacedPageError(DamagedIndexError):
    """A tree has rows where they cannot belong. Which other writes the disk has lost is unknown."""

    # Zeros at the end of a long key have the same effect, so the repair of pages has to look for those first.
    extendedresult = apsw.SQLITE_CORRUPT

    def __init__(self, tree: str) -> None:
        super().__init__(
            f"its table `{tree}` has rows that are out of place, so the disk has lost or misdirected a write"
        )


def check_matches(tree: str, keys: Iterable[Any], wanted: Iterable[Any]) -> None:
    """Raises MisplacedPageError if a lookup of the `wanted` keys has also returned others."""
    if not set(wanted).issuperset(keys):
        raise MisplacedPageError(tree)


def check_order(tree: str, keys: Sequence[Any], start: Any = None) -> None:
    """Raises MisplacedPageError unless the keys increase strictly, and none is below `start`."""
    if not keys:
        return
    with suppress(TypeError):  # keys of another table cannot be compared with these
        if (start is None or start <= keys[0]) and all(map(lt, keys, keys[1:], strict=False)):
            return
    raise MisplacedPageError(tree)
