"""Names the folders of a node's workers, and counts the workers by them."""

from itertools import count
from pathlib import Path

from cluster.config import WORKER_PREFIX, Config, expand_drives
from cluster.drives.local.folder_calls import call_for_folders
from cluster.state_folder import CERTIFICATE_KEY_FILE, NODE_FILE


def worker_folder(folder: Path, worker: int) -> Path:
    """Names the part of a drive's folder, or of the state folder, that a worker has."""
    return folder / f"{WORKER_PREFIX}{worker}" if worker else folder


def disk_of(path: str) -> str:
    """Names the folder of which a worker's drive is a part."""
    folder, _, last = path.rpartition("/")
    is_part = last.startswith(WORKER_PREFIX) and last.removeprefix(WORKER_PREFIX).isdecimal()
    return folder if is_part else path


def count_workers(config: Config, state: Path) -> int:
    """Counts the workers of a store; 1 where there is none. Blocking."""
    if (state / NODE_FILE).exists() or (state / CERTIFICATE_KEY_FILE).exists():
        return next(
            n for n in count(1) if not (worker_folder(state, n) / CERTIFICATE_KEY_FILE).exists()
        )
    # The state folder is new, or was lost. Then the drives know.
    found = call_for_folders(_count_parts, expand_drives(config.drives))
    return max(found.values(), default=1)


def _count_parts(drive: Path) -> int:
    return next(n for n in count(1) if not worker_folder(drive, n).exists())
