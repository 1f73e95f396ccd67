"""Names the folders of a node's workers, and tells by them whether there is a store, and of how many workers."""

import shutil
from collections.abc import Sequence
from itertools import count
from pathlib import Path
from statistics import median_low

from cluster.drives.local.directory_calls import call_for_folders
from cluster.drives.local.format import FolderContent
from cluster.drives.slots.start_plan import inspect_folders
from cluster.state.config import WORKER_PREFIX, Config, expand_drives
from cluster.state.directory import CERTIFICATE_KEY_FILE, FORMING_FILE, NODE_FILE, StateFolder

_FAILED_START = "failed-start"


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
    on_drives = list(call_for_folders(_count_parts, expand_drives(config.drives)).values()) or [1]
    if not ((state / NODE_FILE).exists() or (state / CERTIFICATE_KEY_FILE).exists()):
        return max(on_drives)  # the state folder is new, or was lost
    known = next(
        n for n in count(1) if not (worker_folder(state, n) / CERTIFICATE_KEY_FILE).exists()
    )
    # A part of it may be lost. Most drives must agree then, because one of them may belong to another store.
    return max(known, median_low(on_drives))


def is_new_store(config: Config, state: Path, *, bootstrap: bool) -> bool:
    """Whether neither the state folder nor any drive has been used. Blocking.

    `bootstrap`: the operator wants a new store in the place of the one that the state folder belongs to.
    """
    folder = StateFolder(state)
    has_store = not bootstrap and (folder.has_key or folder.read_record() is not None)
    return not (has_store or folder.is_joining) and are_drives_unused(expand_drives(config.drives))


def undo_failed_first_start(config: Config, state: Path) -> None:
    """Sets aside what a first start of several workers has prepared, if it ended before it used a drive. Blocking.

    So the next one may have other drives, another code or another number of workers.
    """
    marker = state / FORMING_FILE
    if (
        marker.exists()
        and not (state / NODE_FILE).exists()
        and are_drives_unused(expand_drives(config.drives))
    ):
        # Only the last one is kept: a service manager may try again every second.
        shutil.rmtree(state / _FAILED_START, ignore_errors=True)
        StateFolder(state).archive_former_store(_FAILED_START)
        marker.unlink()


def are_drives_unused(paths: Sequence[Path]) -> bool:
    """Whether all these directories are empty or absent, and no worker has a part of one. Blocking."""

    def has_parts(drive: Path) -> bool:
        return any(drive.glob(f"{WORKER_PREFIX}*"))

    contents = {found.content for found in inspect_folders(paths)}
    is_empty = contents <= {FolderContent.EMPTY, FolderContent.ABSENT}
    return is_empty and not any(call_for_folders(has_parts, paths).values())


def _count_parts(drive: Path) -> int:
    return next(n for n in count(1) if not worker_folder(drive, n).exists())
