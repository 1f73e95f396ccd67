"""The figures about hardware, and the advice that follows from them for a node. This module performs no I/O.

`make docs` puts the same figures into docs/reference/hardware.md. Those of disks were measured on models.
"""

import math
from collections.abc import Iterator, Sequence

import attrs

from cluster.admin.api.diagnosis import CheckResult

CACHE_BYTES_PER_ROW = 30  # of page cache, with which a lookup takes two reads (ADR 92)
CACHE_SHARE = 0.5  # of a node's memory; the rest is for processes and file systems
# Of one hard disk in a single node, by the size of the objects.
REBUILD_MB_PER_SECOND = {"16 MiB": 67.0, "1 MiB": 27.0}
# Written to each index for a lone PUT of 4 KiB.
SMALL_PUT_KIB = {"xfs": 42, "ext4": 44, "btrfs": 148}
PUTS_PER_SECOND = 10  # the load for which wear is stated
# The share of a core from which a storage process limits its node. All its threads count, because they share Python's
# global interpreter lock: the event loop of a saturated process may get only a third of a core.
# deploy/monitoring/alerts.yml has the same figure.
STORAGE_LOAD_LIMIT = 0.8
FILE_SYSTEM_ADVICE = (
    f"Prefer XFS or ext4. For small objects, Btrfs writes {SMALL_PUT_KIB['btrfs'] / SMALL_PUT_KIB['xfs']:.1f} times as "
    "much. ZFS has not been tested."
)


@attrs.frozen(kw_only=True)
class DriveHardware:
    """A drive in service. The file system is that of its index."""

    rows: int
    stored_bytes: int
    file_system: str
    is_rotational: bool
    is_index_rotational: bool
    index_directory: str = ""  # empty if the index is on the drive


def estimate_rebuild(size_bytes: float, objects: str) -> str:
    """Returns how long the rebuild of a hard disk takes, for a key of REBUILD_MB_PER_SECOND."""
    hours = size_bytes / (REBUILD_MB_PER_SECOND[objects] * 1e6) / 3600
    if hours < 1:
        return f"{math.ceil(hours * 60)} min"
    return f"{hours:.1f} hours" if hours < 48 else f"{hours / 24:.1f} days"


def estimate_wear(file_system: str, indexes: int = 1) -> float:
    """Returns the TB that PUTS_PER_SECOND write to the disk of so many indexes in a year."""
    return SMALL_PUT_KIB[file_system] * 1024 * PUTS_PER_SECOND * indexes * 365 * 86_400 / 1e12


def check_hardware(
    drives: Sequence[DriveHardware], memory_bytes: int, index_directories: Sequence[str]
) -> Iterator[CheckResult]:
    """Yields the warnings and the estimates for one node."""
    rows = sum(drive.rows for drive in drives if drive.is_index_rotational)
    needed = rows * CACHE_BYTES_PER_ROW / CACHE_SHARE
    if needed > memory_bytes:
        problem = (
            f"the indexes on hard disks have {rows:,} rows, for which the node should have {needed / 1e9:.1f} GB of "
            f"memory instead of {memory_bytes / 1e9:.1f}: add memory, or move them to SSDs"
        )
        yield CheckResult("hardware", "warning", problem)
    unmoved = sum(drive.is_rotational and not drive.index_directory for drive in drives)
    if index_directories and unmoved:
        problem = (
            f"node.index_directories is set, but {unmoved} of the node's hard disks hold their own index: run "
            "`storectl drive move-index`"
        )
        yield CheckResult("hardware", "warning", problem)
    for advice in _advise(drives):
        yield CheckResult("hardware", "ok", advice)


def check_storage_load(load: float) -> Iterator[CheckResult]:
    """Yields a warning if the storage process limits its node. `load` is its share of a core over a minute."""
    if load > STORAGE_LOAD_LIMIT:
        problem = (
            f"the storage process limits this node, because it used {load:.0%} of a core in the last minute. "
            "If the machine has idle cores, run more nodes on it (see docs/reference/hardware.md), or raise "
            "node.workers if that is 1"
        )
        yield CheckResult("hardware", "warning", problem)


def _advise(drives: Sequence[DriveHardware]) -> Iterator[str]:
    discouraged = {drive.file_system for drive in drives} & {"btrfs", "zfs"}
    if discouraged:
        yield f"some indexes are on {' and '.join(sorted(discouraged))}. {FILE_SYSTEM_ADVICE}"
    fullest_bytes = max((drive.stored_bytes for drive in drives if drive.is_rotational), default=0)
    if fullest_bytes:
        times = (
            f"{estimate_rebuild(fullest_bytes, size)} with objects of {size}"
            for size in REBUILD_MB_PER_SECOND
        )
        yield f"a rebuild of the fullest hard disk takes about {' or '.join(times)}, according to model disks"
    for directory in sorted({drive.index_directory for drive in drives if drive.index_directory}):
        sharing = [drive for drive in drives if drive.index_directory == directory]
        file_system = sharing[0].file_system
        if file_system in SMALL_PUT_KIB:
            terabytes = estimate_wear(file_system, len(sharing))
            yield (
                f"{PUTS_PER_SECOND} small PUTs a second write up to {terabytes:.0f} TB a year to {directory}: "
                "compare that with the rated endurance of its SSD"
            )
