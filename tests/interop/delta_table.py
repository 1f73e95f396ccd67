"""Works on a Delta table with delta-rs, in its own environment. The AWS_* variables name the store.

Usage: delta_table.py create | append WRITER COUNT | compact | read. It prints its result as JSON.
"""

import json
import sys

from arro3.core import Array, DataType, Table
from deltalake import CommitProperties, DeltaTable, QueryBuilder, write_deltalake

URL = "s3://lake/events"


def rows(*names: str) -> Table:
    return Table.from_pydict({"name": Array(list(names), DataType.string())})


def create() -> None:
    write_deltalake(URL, rows("first"), configuration={"delta.checkpointInterval": "10"})


def append(writer: str, count: str) -> None:
    """Makes each row a commit. The table is opened before the signal to start, so the first commits must collide."""
    table = DeltaTable(URL)
    print("ready", flush=True)
    sys.stdin.read()
    for number in range(int(count)):
        patience = CommitProperties(max_commit_retries=200)
        write_deltalake(
            table, rows(f"{writer}-{number}"), mode="append", commit_properties=patience
        )


def compact() -> list[str]:
    table = DeltaTable(URL)
    table.optimize.compact()
    return table.vacuum(retention_hours=0, enforce_retention_duration=False, dry_run=False)


def read() -> dict[str, object]:
    table = DeltaTable(URL)
    found = QueryBuilder().register("events", table).execute("select name from events").read_all()
    return {"version": table.version(), "names": found["name"].to_pylist()}


if __name__ == "__main__":
    step = {"create": create, "append": append, "compact": compact, "read": read}[sys.argv[1]]
    print(json.dumps(step(*sys.argv[2:])))
