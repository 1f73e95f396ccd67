"""Compares one drive in PostgreSQL with one drive in a directory, with the database on the same machine."""

from tests.bench.core import KIB, MIB
from tests.support.postgres.server import new_schema, running_postgres

LOADS = (
    ("4k", 4 * KIB, 3000, 16),
    ("64k", 64 * KIB, 1000, 16),
    ("1m", MIB, 200, 8),
    ("16m", 16 * MIB, 16, 4),
)


def postgres(bench):
    """Measures PUTs and GETs of four sizes. The CPU time includes that of the database."""
    # The server's user may be unable to enter the scratch directory, and /tmp may be in memory.
    with running_postgres("/var/tmp") as server:
        server.configure("autovacuum", "off")  # its processes would end while they are measured
        for name, size, count, clients in LOADS:
            for kind in ("directory", "postgresql"):
                url = server.url(new_schema()) if kind == "postgresql" else None
                with bench.fresh_node(needed_bytes=count * size, drives=1, url=url) as node:
                    node.database_pid = server.process.pid if url else None
                    node.put_many("first-", clients, size, clients)  # opens the connections
                    loads = node.put_and_get("key-", count, size, clients)
                for method, measured in zip(("PUT", "GET"), loads, strict=True):
                    title = f"{method} {size // KIB} KiB, {clients} clients, {kind}"
                    bench.report(
                        f"postgres.{kind}-{method.lower()}-{name}", title, measured, size=size
                    )
