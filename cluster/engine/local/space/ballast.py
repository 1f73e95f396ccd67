"""The ballast file, which reserves disk space and is deleted when the index runs out, so that deletes still work."""

import os
from collections.abc import Iterable
from contextlib import suppress
from itertools import chain
from pathlib import Path

from cluster.base.presence import exists, is_mount
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.file_system.file_ops import FileOps

BALLAST_FILE = "ballast"
_OWN_BYTES = 256 << 20
_SHARED_BYTES = 8 << 20  # about two thousand index pages


def ballast_bytes(roots: Iterable[Path]) -> int:
    """Returns the ballast size for a node's drives, which is large only if each has its own file system. Blocks."""

    def find_device(root: Path) -> list[int | None]:
        """Returns the device of a mount point, None for another directory, and nothing for a missing one."""
        with suppress(OSError):
            device = root.stat().st_dev
            return [device if is_mount(root) else None]
        return []

    devices = list(chain.from_iterable(call_for_directories(find_device, roots).values()))
    is_own = None not in devices and len(set(devices)) == len(devices)
    return _OWN_BYTES if is_own else _SHARED_BYTES


class Ballast:
    """The ballast file of one drive. All methods block."""

    def __init__(self, root: Path, files: FileOps, wanted_bytes: int) -> None:
        self._path = root / BALLAST_FILE
        self._root = root
        self._files = files
        self._wanted = wanted_bytes
        self.is_released = False  # also true if there was too little space to create it

    def restore(self) -> None:
        """Creates the file if ten times its size is free. A file system without fallocate gets no ballast."""
        total, free = self._files.free_bytes(self._root)
        size = min(self._wanted, total // 100)
        is_wanted = size >= 4096 and not exists(self._path)
        self.is_released = is_wanted and free < 10 * size
        if not is_wanted or self.is_released:
            return
        fd = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.posix_fallocate(fd, 0, size)
        except OSError:
            self._files.unlink(self._path)
        finally:
            os.close(fd)

    def release(self) -> None:
        """Deletes the file."""
        self.is_released = True
        self._files.unlink(self._path)
