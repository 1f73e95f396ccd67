"""Groups drives by disk: each worker of a node has one there, and a command that names the disk means all."""

from pathlib import Path

import attrs

from cli.asking import ask
from cluster.state.config import WORKER_PREFIX


@attrs.frozen
class DiskWorker:
    """A worker, which answers for its own drives."""

    state: Path | None  # its state folder
    number: int

    def part_of(self, disk: str) -> str:
        """Names the worker's drive on a disk. An id stays as it is, and so does an empty name."""
        return f"{disk}/{WORKER_PREFIX}{self.number}" if self.number and "/" in disk else disk


def workers_of(state: Path | None) -> list[DiskWorker]:
    """The workers of a node; one for a node that runs as a single process."""
    found = [DiskWorker(state, 0)]
    while state is not None and (part := state / f"{WORKER_PREFIX}{len(found)}").is_dir():
        found.append(DiskWorker(part, len(found)))
    return found


def name_disk(text: str, workers: list[DiskWorker]) -> str:
    """The whole path of a disk, or the id of a drive. With several workers an id stands for the disk that it is on."""
    if "/" in text or (text and Path(text).is_dir()):
        return str(Path(text).absolute())
    if text and len(workers) > 1:
        for row in ask(workers[0].state, "/drives"):
            folder, _, last = row["path"].rpartition("/")
            if row["drive"].startswith(text.lower()) and folder:
                return folder if last.startswith(WORKER_PREFIX) else str(row["path"])
    return text
