"""Samples the memory, descriptors, threads and disk use of the servers, and decides whether they are flat."""

import contextlib
import itertools
import json
import os
import statistics
import struct
import threading
import time
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

from cli.serve.supervisor import find_children
from cluster.drives.drive import UNLIMITED
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.index_damage.journal.entries import JOURNAL_FILE
from cluster.engine.local.index_damage.journal_tasks import is_too_long
from cluster.engine.local.shards.files import SET_ASIDE

MIB = 1 << 20
_INTERVAL_SECONDS = 10
# The output of the nodes, a constant that would dilute any growth, and a second name of the write-ahead log.
_NOT_COUNTED = ("log", "ballast", "meta.db-log")
# By how much each quantity may grow: a fraction of its earlier value, plus an amount.
_TOLERANCES = {
    "memory (MiB)": (0.03, 1),
    "descriptors": (0, 4),
    "threads": (0, 3),
    "shards (MiB)": (0.15, 0),  # deleted data and the shards of failed writes stay for a while
    "other files (MiB)": (0.05, 1),
    "their contents (MiB)": (0.05, 1),
}
# The page size, the number of pages and that of free pages. See "Database File Format" of SQLite, section 1.3.
_INDEX_HEADER = struct.Struct(">16xH10xI4xI")


class Trend(NamedTuple):
    """A quantity, with its median in each quarter of a period."""

    owner: str
    quantity: str
    quarters: list[float]
    peak: float

    @property
    def is_flat(self) -> bool:
        """Whether the last quarter is no higher than the third, within the tolerance. Caches fill in the first half."""
        fraction, amount = _TOLERANCES[self.quantity]
        return self.quarters[3] <= self.quarters[2] * (1 + fraction) + amount


def find_trend(owner: str, quantity: str, values: list[float]) -> Trend:
    """Summarizes at least four equally spaced samples."""
    bounds = [len(values) * quarter // 4 for quarter in range(5)]
    quarters = [statistics.median(values[a:b]) for a, b in itertools.pairwise(bounds)]
    return Trend(owner, quantity, quarters, max(values))


class Sample(NamedTuple):
    """The values of a process, or of some directories. The latter have no `pid`."""

    time: float
    owner: str
    pid: int | None
    values: dict[str, float]


class Sampler(threading.Thread):
    """Samples all nodes at intervals, and appends each sample to samples.jsonl."""

    def __init__(self, stores):
        super().__init__(name="soak-sampler", daemon=True)
        self._stores, self._ending = stores, threading.Event()
        self._samples: list[Sample] = []

    def run(self):
        with (self._stores.root / "samples.jsonl").open("w", buffering=1) as file:
            while not self._ending.wait(_INTERVAL_SECONDS):
                for sample in self._take():
                    self._samples.append(sample)
                    print(json.dumps(sample._asdict()), file=file)

    def end(self):
        self._ending.set()
        self.join()

    def _take(self):
        now, nodes = time.time(), self._stores.cluster.nodes
        for node in nodes:
            with contextlib.suppress(OSError):  # it is down
                pid = node.process.pid
                for name, member in {"supervisor": pid, **find_children(pid)}.items():
                    yield Sample(now, f"node{node.number} {name}", member, _measure(member))
        yield Sample(now, "cluster", None, disk_use(*(node.directory for node in nodes)))
        yield Sample(now, "remote", None, disk_use(self._stores.remote.root))

    def describe(self, node) -> str:
        """Returns the latest values of a node and of the cluster's disks, for the log."""
        latest = {sample.owner: sample.values for sample in self._samples[-30:]}
        return "; ".join(
            f"{owner} " + "/".join(f"{value:.0f}" for value in values.values())
            for owner, values in latest.items()
            if owner.startswith((f"node{node.number} storectl", "cluster"))
        )

    def trends(self, node, since: float) -> list[Trend]:
        """Returns the trends of a node's processes and of disk use, from the wall-clock time `since` on."""
        series = defaultdict(list)
        for sample in self._select(node, since):
            for quantity, value in sample.values.items():
                series[sample.owner, quantity].append(value)
        return [find_trend(*names, values) for names, values in series.items() if len(values) >= 4]

    def restarted(self, node, since: float) -> list[str]:
        """Returns the processes of a node that have not lived throughout."""
        pids = defaultdict(set)
        for sample in self._select(node, since):
            pids[sample.owner].add(sample.pid)
        return [owner for owner, found in pids.items() if len(found) > 1]

    def _select(self, node, since):
        return [
            sample
            for sample in self._samples
            if sample.time >= since
            and (sample.pid is None or sample.owner.startswith(f"node{node.number} "))
        ]


def _measure(pid):
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    status = dict(line.split(":", 1) for line in lines)
    if "VmRSS" not in status:
        raise ProcessLookupError(pid)  # a zombie
    return {
        "memory (MiB)": int(status["VmRSS"].split()[0]) / 1024,
        "descriptors": len(list(Path(f"/proc/{pid}/fd").iterdir())),
        "threads": int(status["Threads"]),
    }


def disk_use(*directories: Path) -> dict[str, float]:
    """Adds up the sizes of the shard files, and of the other files: indexes, state directories and audit logs.

    Shard files include the corrupt ones that were set aside. The contents of the other files exclude the space that is
    kept for reuse: write-ahead logs and free pages. A journal counts only if its rewrite is overdue, because one cycle
    of its growth lasts about as long as a soak.
    """
    sizes = {"shards (MiB)": 0.0, "other files (MiB)": 0.0, "their contents (MiB)": 0.0}
    for parent, _, names in itertools.chain(*map(os.walk, directories)):
        for path in (Path(parent, name) for name in names if not name.startswith(_NOT_COUNTED)):
            with contextlib.suppress(OSError):  # it was deleted meanwhile
                if "/shards/" in parent or path.parent.name == SET_ASIDE:
                    sizes["shards (MiB)"] += path.stat().st_size / MIB
                elif path.name != JOURNAL_FILE or _is_overdue(path):
                    sizes["other files (MiB)"] += path.stat().st_size / MIB
                    sizes["their contents (MiB)"] += _content_bytes(path) / MIB
    return sizes


def _is_overdue(journal):
    index_bytes = journal.with_name(INDEX_FILE).stat().st_size
    return is_too_long(journal.stat().st_size, index_bytes, UNLIMITED, is_short=False)


def _content_bytes(path):
    if path.name == f"{INDEX_FILE}-wal":
        return 0
    if path.name != INDEX_FILE:
        return path.stat().st_size
    # The header is as old as the last checkpoint. A connection would see more, but would take the node's locks.
    with path.open("rb") as file:
        header = file.read(_INDEX_HEADER.size).ljust(_INDEX_HEADER.size, b"\0")
    page_bytes, pages, free_pages = _INDEX_HEADER.unpack(header)
    return (pages - free_pages) * page_bytes
