"""Direct I/O writes the same file for any sizes of writes, even if the file system does not support it."""

import errno
import os
from collections.abc import Sequence
from pathlib import Path

import pytest

from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.shards.direct_io import DIRECT_WRITE_BYTES, DISK_PAGE, WholePages

SIZES = [
    [[5]],
    [[DISK_PAGE]],
    [[128, 65536, 4, 65536, 4], [65536, 4], [40]],
    [[DIRECT_WRITE_BYTES - 1], [1], [1]],
    [[3 * DIRECT_WRITE_BYTES + 7], [], [DISK_PAGE - 7]],
]


class Refusing(FileOps):
    """A file system without direct I/O. If `late` is set, the error occurs only on a write."""

    def __init__(self, *, late: bool) -> None:
        self.late, self.is_on = late, False

    def bypass_cache(self, fd: int, *, on: bool) -> bool:
        self.is_on = on
        return self.late

    def append(
        self, fd: int, offset: int, buffers: Sequence[bytes | bytearray | memoryview]
    ) -> int:
        if self.late and self.is_on:
            raise OSError(errno.EINVAL, "Invalid argument")
        return super().append(fd, offset, buffers)


@pytest.mark.parametrize("files", [FileOps(), Refusing(late=False), Refusing(late=True)])
@pytest.mark.parametrize("sizes", SIZES)
def test_pieces_become_one_file(tmp_path: Path, sizes: list[list[int]], files: FileOps) -> None:
    calls = [[os.urandom(size) for size in call] for call in sizes]
    fd = files.create(tmp_path / "file")
    pages = WholePages(fd, files)
    for call in calls:
        pages.append(call)
    pages.finish()
    files.close(fd)
    assert (tmp_path / "file").read_bytes() == b"".join(b"".join(call) for call in calls)


def test_other_errors_propagate_to_the_caller(tmp_path: Path) -> None:
    files = FileOps()
    path = tmp_path / "file"
    path.touch()
    fd = files.open_read(path)
    try:
        with pytest.raises(OSError, match="Bad file descriptor"):
            WholePages(fd, files).append([bytes(DISK_PAGE)])
    finally:
        files.close(fd)
