"""Makes reads of a file fail at given offsets."""

import errno
import os
from pathlib import Path

from cluster.engine.index.sqlite import INDEX_FILE, PAGE_BYTES
from cluster.engine.local.file_system.file_ops import FileOps


class BadSectors(FileOps):
    """Fails the reads that touch an offset of a file, and the changes of some directories."""

    def __init__(self):
        self.offsets: dict[Path, int] = {}
        self.directories: set[Path] = set()

    def read(self, fd, buffers, offset):
        bad = self.offsets.get(Path(f"/proc/self/fd/{fd}").readlink(), -1)
        self._fail_if(offset <= bad < offset + sum(map(len, buffers)))
        return super().read(fd, buffers, offset)

    def create(self, path):
        self._fail_if(path.parent in self.directories)
        return super().create(path)

    def unlink(self, path):
        self._fail_if(path.parent in self.directories)
        super().unlink(path)

    def _fail_if(self, is_bad):
        if is_bad:
            raise OSError(errno.EIO, os.strerror(errno.EIO))


def lose_index(root):
    for log in root.glob(f"{INDEX_FILE}-*"):
        log.unlink()
    with (root / INDEX_FILE).open("r+b") as file:
        file.write(bytes(PAGE_BYTES))
