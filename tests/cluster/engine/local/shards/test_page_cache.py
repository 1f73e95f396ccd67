"""CachedFileOps reads what the kernel has in memory, and refuses everything for which it might have to wait."""

import contextlib
import os
import tempfile
from pathlib import Path

import pytest

from cluster.engine.local.file_system.mount_table import find_mount, read_mounts
from cluster.engine.local.shards.page_cache import CachedFileOps
from tests.support.checkout import ROOT


def read(files, path):
    buffer, fd = bytearray(4096), files.open_read(path)
    try:
        return buffer[: files.read(fd, [buffer], 0)]
    finally:
        files.close(fd)


@pytest.fixture
def cached(tmp_path):
    path, files = tmp_path / "file", CachedFileOps()
    path.write_bytes(b"x" * 4096)
    with contextlib.suppress(OSError):
        assert read(files, path) == b"x" * 4096
        return files, path
    pytest.skip("this kernel or file system cannot read from its caches alone")


def test_a_name_that_is_not_in_the_cache_is_not_looked_up(cached):
    files, path = cached
    with pytest.raises(BlockingIOError):
        read(files, path.with_name("never asked for"))


def test_a_cached_read_does_not_write_the_access_time(cached):
    files, path = cached
    os.utime(path, (1, 2))
    read(files, path)
    assert path.stat().st_atime == 1


def test_a_disk_is_read_from_the_cache_in_every_build_of_python():
    """The temporary directories of tests may be in memory, where a read needs no flag."""
    with tempfile.NamedTemporaryFile(dir=ROOT) as file:
        path, files = Path(file.name), CachedFileOps()
        mount = find_mount(read_mounts(), path)
        if mount.kind not in {"ext4", "xfs", "btrfs"}:
            pytest.skip("the checkout is not on a local disk")
        path.write_bytes(b"abc" * 4096)
        first, second = bytearray(2), memoryview(bytearray(3))
        fd = files.open_read(path)
        assert files.read(fd, [first, bytearray(), second], 1) == 5
        files.close(fd)
        assert (first, bytes(second)) == (b"bc", b"abc")


def test_a_file_system_that_is_not_known_to_be_local_is_refused():
    path = Path("/proc/version")
    assert path.read_bytes()
    with pytest.raises(OSError, match=r"may block|from the cache"):
        CachedFileOps().open_read(path)
