"""Benchmarks of rebuilding a lost drive, of catching up after an absence, and of changing the erasure code."""

import concurrent.futures
import itertools
import os
import tempfile
import threading
import time
from pathlib import Path
from statistics import mean

import attrs

from cli.client import send_request
from cluster.admin.api.drives import ListDrives
from cluster.admin.api.status import GetClusterStatus
from tests.bench.core import KIB, MIB, coded
from tests.bench.report import Row
from tests.support.e2e.node import lose_directory
from tests.support.e2e.process_usage import cpu_seconds, forget_pages

DATA_SHARDS = 4
MEMORY = Path("/dev/shm")
AWAY_SECONDS = 15.0
_LOOK_SECONDS = 0.25
_LIMIT_SECONDS = 600.0


def rebuild(bench):
    """Measures the rebuild of uncached objects of 1 to 64 MiB. Each size has an equal share of the bytes.

    Real drives have a disk each. One disk for all has to read four bytes for each that it writes; so the case also runs
    with the other drives in memory.
    """
    share = (256 if bench.quick else 1024) * MIB
    sizes = (MIB, 4 * MIB, 16 * MIB, 64 * MIB)
    mib = share * len(sizes) / DATA_SHARDS / MIB
    for name, others in (("shared-disk", bench.scratch), ("own-disk", MEMORY)):
        with (
            attrs.evolve(bench, scratch=others).fresh_node(
                needed_bytes=coded(share * len(sizes))
            ) as node,
            tempfile.TemporaryDirectory(dir=bench.scratch) as disk,
        ):
            for number, size in itertools.product(range(share // max(sizes)), sizes):
                node.put_many(f"{number}-{size}-", max(sizes) // size, size, 4)
            data, parity = Path(disk, "data"), Path(disk, "parity")
            changes = [
                (node.node.drive(6), parity),
                (parity, parity),
                (node.node.drive(1), data),
                (data, data),
            ]
            times, cpu = zip(*(_replace(node, *change) for change in changes), strict=True)
            node.node.kill()
        bench.add(
            Row(
                row=f"rebuild.{name}", case=f"a drive with {mib:.0f} MiB; CPU for each MiB",
                mib_s=round(mib / mean(times), 1), cpu_us=round(mean(cpu) / mib * 1e6),
                note=f"MiB/s, twice parity and twice data: {[round(mib / seconds) for seconds in times]}",
            )
        )  # fmt: skip


def rebuild_small(bench):
    """Measures the rebuild of inline objects, and of objects whose shards are in the index."""
    count = 3000 if bench.quick else 10_000
    for kib in (4, 32):
        with bench.fresh_node() as node:
            node.put_many("small-", count, kib * KIB)
            seconds, cpu = _replace(node, node.node.drive(1), node.node.drive(1))
            bench.add(
                Row(
                    row=f"rebuild-small.{kib}k", case=f"a drive with {count} objects of {kib} KiB",
                    ops=round(count / seconds), cpu_us=round(cpu / count * 1e6), seconds=round(seconds, 1),
                )
            )  # fmt: skip


def recode(bench):
    """Recodes the objects of `rebuild` from 5+1 to 4+2. The rate is that of the written shards."""
    share = (256 if bench.quick else 1024) * MIB
    sizes = (MIB, 4 * MIB, 16 * MIB, 64 * MIB)
    mib = share * len(sizes) / MIB
    with bench.fresh_node(needed_bytes=2 * coded(share * len(sizes))) as node:
        for number, size in itertools.product(range(share // max(sizes)), sizes):
            node.put_many(f"{number}-{size}-", max(sizes) // size, size, 4)
        _change_code(node, "5+1")
        seconds, cpu, twice = _change_code(node, "4+2")
        peak, drive = _peak_mib(node), node.node.drive(1)
        rebuild_seconds, _ = _replace(node, drive, drive)
        written = mib * 6 / DATA_SHARDS
        bench.add(
            Row(
                row="recode", case=f"{mib:.0f} MiB of objects; CPU for each MiB that is written",
                mib_s=round(written / seconds, 1), cpu_us=round(cpu / written * 1e6),
                note=f"{mib / seconds:.0f} MiB/s of objects, and {mib / rebuild_seconds:.0f} in a rebuild; "
                f"at most {twice} objects were stored twice; the node's peak is {peak} MiB",
            )
        )  # fmt: skip


def _change_code(loaded, code):
    """Returns the seconds until all objects have the code, the node's CPU, and the most extra bodies."""
    node, counts = loaded.node, []

    def is_over():
        counts.append(sum(len(files) for *_, files in os.walk(node.drive(1) / "shards")))
        return send_request(node.state, GetClusterStatus()).code_change is None

    is_over()
    forget_pages(loaded.directory)
    reported = node.storectl("layout", "code", code, "--yes", "--no-wait")
    assert reported.returncode == 0, reported.stderr
    cpu = cpu_seconds(node.process.pid)
    seconds = _time_until(is_over)
    return seconds, cpu_seconds(node.process.pid) - cpu, max(counts) - min(counts)


def _peak_mib(loaded):
    status = Path(f"/proc/{loaded.node.process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) // KIB


def _replace(loaded, old, new):
    """Replaces a drive. Returns the seconds from the command until the new one is complete, and the node's CPU."""
    node = loaded.node
    lose_directory(old)
    new.mkdir()
    forget_pages(loaded.directory)
    node.storectl("cluster", "status")  # finds that the drive has gone
    reported = node.storectl(
        "drive", "replace", str(old), str(new), "--force", "--yes", "--no-wait"
    )
    assert reported.returncode == 0, reported.stderr
    cpu = cpu_seconds(node.process.pid)
    seconds = _time_until(
        lambda: all(drive.is_complete for drive in send_request(node.state, ListDrives()))
    )
    return seconds, cpu_seconds(node.process.pid) - cpu


def drive_returns(bench):
    """Measures how long a returning drive takes to catch up, both idle and under constant load."""
    with bench.fresh_node(needed_bytes=8192 * MIB) as node:
        seconds = _take_away(node, lambda: node.put_many("missed-", 200, MIB, 4))
        bench.add(Row(row="return.idle", case="200 objects of 1 MiB missed", seconds=seconds))
        is_over = threading.Event()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            clients = [pool.submit(_write_and_read, node, n, is_over) for n in range(4)]
            try:
                rounds = range(1 if bench.quick else 3)
                found = [_take_away(node, lambda: time.sleep(AWAY_SECONDS)) for _ in rounds]
            finally:
                is_over.set()
        written = sum(client.result() for client in clients)
        bench.add(
            Row(
                row="return.loaded", case=f"away for {AWAY_SECONDS:.0f} s, 4 clients; the longest time",
                seconds=max(found), note=f"seconds: {found}; {written} objects were written",
            )
        )  # fmt: skip


def _write_and_read(node, client, is_over):
    """Returns the number of objects."""
    bodies = [os.urandom(size) for size in (KIB, 32 * KIB, 300 * KIB, MIB)]
    count = 0
    for body in itertools.takewhile(lambda _: not is_over.is_set(), itertools.cycle(bodies)):
        count += 1
        node.ask("PUT", f"/bench/{client}-{count}", body)
        assert node.ask("GET", f"/bench/{client}-{count}") == body
    return count


def _take_away(loaded, meanwhile):
    """Returns the seconds from the return of the drive's directory until no drive lacks anything."""
    node, away = loaded.node, loaded.directory / "away"

    def is_whole():
        status = send_request(node.state, GetClusterStatus())
        return status.missing_shards == 0 and not status.catching_up

    node.drive(1).rename(away)
    _time_until(lambda: not is_whole())
    meanwhile()
    away.rename(node.drive(1))
    return round(_time_until(is_whole), 1)


def _time_until(condition):
    begun = time.monotonic()
    while not condition():
        assert time.monotonic() - begun < _LIMIT_SECONDS, "the repair does not end"
        time.sleep(_LOOK_SECONDS)
    return time.monotonic() - begun
