"""Tells from the times of a few files whether MinIO has run on a volume, or still runs. Everything here blocks.

MinIO takes no lock, and may be in another container. It was observed to replace its directory for temporary files at
each start, to pass each change through it, and to test the drive there every 15 seconds.
"""

import os
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from cluster.base.errors import ConfigError
from cluster.base.presence import may_exist
from cluster.engine.local.file_system.directory_calls import call_for_directories
from ext.minio.launch.volumes import MINIO_DIRECTORY

DISCARDED_DIRECTORY = f"{MINIO_DIRECTORY}.removed"
LOST_VOLUME = "unreadable"  # the value of `import.ignored_changes` that gives up the files
_TEMPORARY = Path(MINIO_DIRECTORY, "tmp")
_WRITTEN_AT_STOP = f"{MINIO_DIRECTORY}/buckets/.heal/mrf/list.bin"  # on one of the drives
_QUIET_SECONDS = 17.0
_POLL_SECONDS = 0.25


def may_have_files(volumes: Sequence[Path]) -> bool:
    """Returns False if all disks answer, and none has anything of MinIO's left to import or to remove."""
    names = MINIO_DIRECTORY, DISCARDED_DIRECTORY
    has_files = call_for_directories(
        lambda volume: any(may_exist(volume / name) for name in names), volumes
    )
    return any(has_files.get(volume, True) for volume in volumes)


def are_given_up() -> bool:
    """Returns whether the operator wants volumes that cannot be opened to count as empty."""
    return os.environ.get("STORECTL_IMPORT_IGNORED_CHANGES") == LOST_VOLUME


def read_activity(volumes: Sequence[Path]) -> frozenset[int]:
    """Returns when MinIO last used each volume, in nanoseconds since 1970. Failed and empty disks are left out."""
    return frozenset(filter(None, call_for_directories(_last_use_ns, volumes).values()))


def require_unused(volumes: Sequence[Path], activity: frozenset[int]) -> None:
    """Raises ConfigError if MinIO has used a volume since `activity` was read."""
    if not read_activity(volumes) <= activity:
        raise ConfigError(f"MinIO is still running on {volumes[0]}: stop it, and try again")


def require_stopped(volumes: Sequence[Path], activity: frozenset[int]) -> None:
    """Like `require_unused`, but first gives an idle MinIO up to 17 seconds to show itself, unless it has shut down."""
    last_ns = max(activity, default=0)
    stops = call_for_directories(lambda volume: _mtime_ns(volume / _WRITTEN_AT_STOP), volumes)
    has_shut_down = max(stops.values(), default=0) >= last_ns
    if not has_shut_down:
        age_seconds = max(0.0, time.time() - last_ns / 1e9)  # noqa: TID251 - it is compared with the time of a file
        for _ in range(int((_QUIET_SECONDS - age_seconds) / _POLL_SECONDS)):
            require_unused(volumes, activity)
            time.sleep(_POLL_SECONDS)  # noqa: TID251 - no event loop runs
    require_unused(volumes, activity)


def _last_use_ns(volume: Path) -> int:
    paths = [volume / MINIO_DIRECTORY, volume / _TEMPORARY]
    with suppress(OSError):
        paths += (volume / _TEMPORARY).iterdir()
    return max(map(_mtime_ns, paths))


def _mtime_ns(path: Path) -> int:
    """Returns a file's mtime, or 0 if it cannot be found. An mtime of 0, which archives may set, is returned as 1."""
    try:
        return max(1, path.lstat().st_mtime_ns)
    except OSError:
        return 0
