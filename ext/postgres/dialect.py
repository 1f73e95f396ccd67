"""Translates the tables, writes and reads of a drive's index from SQLite's dialect to PostgreSQL's. Pure.

The index is defined once, in cluster.engine.index, so a new table or queue needs no code here as long as its SQL keeps
to the forms below. A test applies random batches to both databases and compares all reads.
"""

import functools
import itertools
import re
from contextlib import closing
from typing import Any

import apsw
from psycopg import sql

from cluster.engine.index.rows import Batch
from cluster.engine.index.schema import INDEX_SCHEMA
from cluster.engine.index.writes import CHANGE_STATEMENTS, list_changes

_TYPES = {"BLOB": "bytea", "INTEGER": "bigint", "TEXT": 'text COLLATE "C"', "WITHOUT ROWID": ""}
_INSERT_OR = re.compile(r"INSERT OR (REPLACE|IGNORE) INTO (\w+) (.*)", re.DOTALL)
_ARGUMENT = re.compile(r"\bnew\.([a-z])\b")
_NULLS = ("NULL",) * 26  # a change leaves out its last arguments if they are NULL


def translate_tables() -> str:
    """Returns the statements that create the tables of the index."""
    return re.sub(rf"\b({'|'.join(_TYPES)})\b", lambda word: _TYPES[word[0]], INDEX_SCHEMA)


@functools.lru_cache(maxsize=256)
def translate_query(query: str) -> str:
    """Replaces the question marks of a query with $1, $2 and so on, and removes hints for the planner."""
    numbers = itertools.count(1)
    return re.sub(r"\?", lambda _: f"${next(numbers)}", re.sub(r" INDEXED BY \w+", "", query))


def translate_batch(batch: Batch) -> list[str]:
    """Returns the statements that write a batch.

    The values are literals, so that all statements fit into one message. Parameters would need a call of psycopg for
    each statement, after which the writer thread would have to compete for the GIL again.
    """
    return [
        _translate_change(kind).format(*map(render_literal, arguments), *_NULLS)
        for kind, *arguments in list_changes(batch)
    ]


def render_literal(value: Any) -> str:
    """Returns bytes, an integer, a string or None as an SQL literal. As in SQLite, a boolean is an integer."""
    if isinstance(value, bytes | bytearray | memoryview):
        return f"'\\x{value.hex()}'::bytea"
    if isinstance(value, int):
        return f"({value:d})"
    return sql.quote(value)


@functools.cache
def _translate_change(kind: int) -> str:
    """Returns the statements of a kind of change as a format string."""
    statements = "; ".join(map(_translate_insert, CHANGE_STATEMENTS[kind].split("; ")))
    return _ARGUMENT.sub(lambda name: f"{{{ord(name[1]) - ord('a')}}}", statements)


def _translate_insert(statement: str) -> str:
    insert = _INSERT_OR.fullmatch(statement)
    if insert is None:
        return statement
    action, table, rest = insert.groups()
    keys, others = _find_columns(table)
    if action == "IGNORE" or not others:
        return f"INSERT INTO {table} {rest} ON CONFLICT DO NOTHING"
    updates = ", ".join(f"{column} = excluded.{column}" for column in others)
    return f"INSERT INTO {table} {rest} ON CONFLICT ({', '.join(keys)}) DO UPDATE SET {updates}"


def _find_columns(table: str) -> tuple[list[str], list[str]]:
    """Returns the columns of a table's primary key, and its other columns."""
    with closing(apsw.Connection(":memory:")) as db:
        db.execute(INDEX_SCHEMA)
        columns: list[Any] = db.execute(
            "SELECT name, pk FROM pragma_table_info(?)", (table,)
        ).fetchall()
    return [name for name, key in columns if key], [name for name, key in columns if not key]
