"""Finds how many cores and how much memory the node may use, and how many workers suit that.

Containers and systemd set limits through cgroups. Those of every cgroup above the node's own count, too.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

_WORKER_BYTES = 2 << 30  # of memory, with which a worker has room for the page cache, too
_MOST_WORKERS = 16  # unless operators ask for more: one storage process cannot keep more busy
_ROOT = Path("/")


def memory_bytes(root: Path = _ROOT) -> int:
    """Finds how much memory this process and its children may use."""
    total = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    names = ("memory.max", "memory.high", "memory.limit_in_bytes")
    for cgroup in _find_cgroups(root, "memory"):
        total = min([total, *_read_numbers(cgroup, *names)])
    return total


def usable_cores(root: Path = _ROOT) -> int:
    """Finds how many cores this process and its children may keep busy."""
    cores = len(os.sched_getaffinity(0))
    for cgroup in _find_cgroups(root, "cpu"):
        match _read_numbers(cgroup, "cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"):
            case [quota, period]:
                cores = min(cores, max(1, quota // period))
    return cores


def fitting_workers(cores: int, memory: int) -> int:
    """Computes how many workers suit a machine. From three cores on, the storage process gets one for itself."""
    return max(1, min(cores if cores <= 2 else cores - 1, memory // _WORKER_BYTES, _MOST_WORKERS))


def _find_cgroups(root: Path, controller: str) -> Iterator[Path]:
    """Finds the directories of this process's cgroup and of those above it, in both versions of cgroups."""
    with suppress(OSError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            if not controllers or controller in controllers.split(","):
                own = Path(path.lstrip("/"))
                for cgroup in (own, *own.parents):
                    yield root / "sys/fs/cgroup" / controllers / cgroup


def _read_numbers(cgroup: Path, *names: str) -> list[int]:
    """Reads the numbers in those of the files that exist. "max" and -1 stand for no limit, and are left out."""
    words = []
    for name in names:
        with suppress(OSError):
            words += (cgroup / name).read_text().split()
    return [int(word) for word in words if word.isdecimal()]
