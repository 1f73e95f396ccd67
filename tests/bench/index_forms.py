"""`python -m tests.bench.index_forms [ROWS]`: the pages that two forms of the table `head` read and write (ADR 92).

The keys are hashed, which is the worst case. The results are counts, so they do not depend on the machine.
"""

import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing
from hashlib import shake_128
from itertools import count
from random import Random

import apsw

FORMS = {"rows in key order": "WITHOUT ROWID", "keys apart from rows": ""}
KEY_BYTES, STATE_BYTES, PAGE_BYTES = 90, 330, 4096
CACHE_BYTES_PER_ROW = (10, 30, 100)  # 100 MB, 300 MB and 1 GB for ten million rows
READS, WRITES = apsw.SQLITE_DBSTATUS_CACHE_MISS, apsw.SQLITE_DBSTATUS_CACHE_WRITE
_INSERT = f"INSERT INTO head VALUES (?, zeroblob({STATE_BYTES}))"


def key_of(number: int) -> tuple[bytes]:
    return (shake_128(b"%d" % number).digest(KEY_BYTES),)


def measure(db: apsw.Connection, form: str, rows: int) -> Iterator[tuple[str, float]]:
    rng, new = Random(1), count(rows)

    def count_pages(counter: int, sql: str, number: Callable[[], int], times: int) -> float:
        db.status(counter, reset=True)
        for _ in range(times):
            db.execute(sql, key_of(number())).fetchall()
        return db.status(counter)[0] / times

    def stored() -> int:
        return rng.randrange(rows)

    db.execute(
        "PRAGMA journal_mode=OFF; PRAGMA synchronous=OFF; PRAGMA locking_mode=EXCLUSIVE"
    ).fetchall()
    db.execute(
        f"PRAGMA cache_size=-1000000; CREATE TABLE head(row BLOB PRIMARY KEY, state BLOB) {form}"
    )
    with db:
        db.executemany(_INSERT, map(key_of, range(rows)))
    levels = db.execute(
        "SELECT name, sum(pgsize) FROM dbstat WHERE pagetype='internal' GROUP BY name, length(path) ORDER BY "
        "length(path)"
    ).fetchall()
    inner, lowest = sum(size for _, size in levels), sum(dict(levels).values())
    yield "inner pages, bytes for each row", inner / rows
    yield "the same without their lowest level", (inner - lowest) / rows
    lookup = "SELECT state FROM head WHERE row=?"
    for size in CACHE_BYTES_PER_ROW:
        db.pragma("cache_size", size * rows // PAGE_BYTES)
        db.release_memory()
        for what, number in ("stored", stored), ("new", new.__next__):
            count_pages(READS, lookup, number, size * rows // PAGE_BYTES)
            yield (
                f"reads for a {what} key, LRU cache of {size} bytes a row",
                count_pages(READS, lookup, number, 5000),
            )
    listing = "SELECT state FROM head WHERE row >= ? ORDER BY row LIMIT 1000"
    yield "reads for a listing of 1,000 keys", count_pages(READS, listing, stored, 20)
    yield "writes for a new key", count_pages(WRITES, _INSERT, new.__next__, 2000)


def main(rows: str = "1000000") -> None:
    for name, form in FORMS.items():
        print(name)
        with tempfile.TemporaryDirectory() as root, closing(apsw.Connection(f"{root}/db")) as db:
            for what, value in measure(db, form, int(rows)):
                print(f"{value:10.2f}  {what}")


if __name__ == "__main__":
    main(*sys.argv[1:])
