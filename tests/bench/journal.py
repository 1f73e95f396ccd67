"""Measures the journal of a store of one drive: `python -m tests.bench.journal [OBJECTS]`. See docs/scale.md."""

import shutil
import sys
import tempfile
import time
from pathlib import Path

from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.index_damage.journal.entries import JOURNAL_FILE
from tests.bench.heavy import fill_stopped
from tests.support.disks.fill import body_of, key_of
from tests.support.e2e.client import ask
from tests.support.e2e.node import running_node
from tests.support.e2e.process_usage import cpu_seconds, peak_rss_mib
from tests.support.waiting import block_until


def measure_start(node, title, count):
    begun, drive = time.monotonic(), node.drive(1)
    node.start(wait=False)
    block_until(
        lambda: (node.state / "endpoint.json").exists() and (drive / JOURNAL_FILE).exists(), 3600
    )
    for number in 0, count // 2, count - 1:
        assert ask(node, "GET", f"/bench/{key_of(number).decode()}") == (
            200,
            body_of(number, sharded=True),
        )
    pid = node.process.pid
    sizes = [
        f"{name} {(drive / name).stat().st_size >> 20} MiB" for name in (INDEX_FILE, JOURNAL_FILE)
    ]
    print(
        f"{title}: {time.monotonic() - begun:.0f} s, {cpu_seconds(pid):.0f} s of CPU time, "
        f"{peak_rss_mib(pid):.0f} MiB of memory; {', '.join(sizes)}",
        flush=True,
    )


def main(count=1_000_000):
    with (
        tempfile.TemporaryDirectory() as scratch,
        running_node(Path(scratch, "store"), drives=1) as node,
    ):
        ask(node, "PUT", "/bench")
        node.stop()
        fill_stopped(node, "bench", count, "--sharded")
        measure_start(node, "first journal", count)
        node.stop()
        (node.drive(1) / INDEX_FILE).unlink()
        measure_start(node, "deleted index", count)
        node.kill()
        shutil.copytree(node.drive(1).rename(Path(scratch, "original")), node.drive(1))
        measure_start(node, "restored copy", count)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
