"""Determines the cores and memory that the node may use, and a suitable number of workers.

Containers and systemd set limits through cgroups. The limits of all ancestor cgroups apply too.
"""

import functools
import math
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from cluster.base.errors import ConfigError

REQUIRED_BYTES = 256 << 20  # for each worker to serve ordinary clients
_WORKER_BYTES = 2 << 30  # memory per worker, including page cache
_MAX_DEFAULT_WORKERS = 16  # for the default: one storage process cannot keep more busy
_RESIDENT_BYTES = 96 << 20  # of a node at rest, with room for one command
_LEAST_WORKING_BYTES = 16 << 20
_AMPLE_BYTES = 512 << 20  # the least memory for which the fixed budgets are meant
_ARGON2_LIMIT_BYTES = 192 << 20  # a busy node, and the 64 MiB of one hash
_MEMORY_LIMITS = ("memory.max", "memory.high", "memory.limit_in_bytes")
_ROOT = Path("/")


def memory_bytes(root: Path = _ROOT) -> int:
    """Returns the memory that this process and its children may use."""
    total = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    for cgroup in _find_cgroups(root, "memory"):
        total = min([total, *_read_numbers(cgroup, *_MEMORY_LIMITS)])
    return total


def working_memory_bytes(limit_bytes: int | None = None) -> int:
    """Returns what a memory limit leaves for connections, buffers and caches.

    The default is the limit of this process at the first call.
    """
    if limit_bytes is None:
        limit_bytes = _first_memory_bytes()
    return max(_LEAST_WORKING_BYTES, limit_bytes - _RESIDENT_BYTES)


def memory_share(limit_bytes: int | None = None) -> float:
    """Returns the factor for a fixed budget. It is 1 from a limit of 512 MiB on, and 5/13 at 256 MiB.

    The default limit is that of `working_memory_bytes`.
    """
    return min(1.0, working_memory_bytes(limit_bytes) / (_AMPLE_BYTES - _RESIDENT_BYTES))


def spare_memory_bytes(root: Path = _ROOT) -> float:
    """Returns how much more this process can allocate within the limits of its cgroups, or infinity without any.

    The page cache counts as spare, because the kernel reclaims it.
    """
    spare = math.inf
    for cgroup in _find_cgroups(root, "memory"):
        for limit in _read_numbers(cgroup, *_MEMORY_LIMITS):
            spare = min(spare, limit - _read_unreclaimable(cgroup))
    return spare


def _read_unreclaimable(cgroup: Path) -> int:
    """Returns the bytes of a cgroup's memory that the kernel cannot simply drop, or 0 if that is unknown."""
    try:
        lines = (cgroup / "memory.stat").read_text().splitlines()
    except OSError:
        return 0
    counters = dict(line.split() for line in lines)
    names = ("anon", "shmem") if "anon" in counters else ("total_rss", "total_shmem")  # v2, or v1
    return sum(int(counters.get(name, 0)) for name in names)


def require_memory_for_argon2(purpose: str, instead: str) -> None:
    """Raises ConfigError if the memory limit at the first call is so low that a hash could end the process.

    The message names the `purpose` of the hash, and ends with `instead`, which is what else the operator can do.
    """
    if _first_memory_bytes() < _ARGON2_LIMIT_BYTES:
        raise ConfigError(
            f"{purpose} needs a memory limit of at least {_ARGON2_LIMIT_BYTES >> 20} MiB: restart the node with "
            f"more memory, or {instead}"
        )


@functools.cache
def _first_memory_bytes() -> int:
    """Returns the memory limit as it was at the first call."""
    return memory_bytes()


def usable_cores(root: Path = _ROOT) -> int:
    """Returns the number of cores that this process and its children may use."""
    cores = len(os.sched_getaffinity(0))
    for cgroup in _find_cgroups(root, "cpu"):
        match _read_numbers(cgroup, "cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"):
            case [quota, period]:
                cores = min(cores, max(1, quota // period))
    return cores


def fitting_workers(cores: int, memory: int) -> int:
    """Returns the default number of workers. `memory` is in bytes, and each worker needs _WORKER_BYTES of it."""
    by_memory = memory // _WORKER_BYTES
    return max(1, min(cores, by_memory, _MAX_DEFAULT_WORKERS))


def _find_cgroups(root: Path, controller: str) -> Iterator[Path]:
    """Yields the directories of this process's cgroup and its ancestors, for cgroup v1 and v2."""
    with suppress(OSError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            if not controllers or controller in controllers.split(","):
                own = Path(path.lstrip("/"))
                for cgroup in (own, *own.parents):
                    yield root / "sys/fs/cgroup" / controllers / cgroup


def _read_numbers(cgroup: Path, *names: str) -> list[int]:
    """Reads the numbers in those files that exist. "max" and -1 mean no limit, and are skipped."""
    words = []
    for name in names:
        with suppress(OSError):
            words += (cgroup / name).read_text().split()
    return [int(word) for word in words if word.isdecimal()]
