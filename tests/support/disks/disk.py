"""A real file system on a model of a hard disk, and the faults that it can have. Any server can run on it."""

import contextlib
import ctypes
import errno
import fcntl
import mmap
import os
import re
import shutil
import struct
import subprocess
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Literal

import attrs

from cluster.base.memory_files import create_memory_file
from tests.support.disks.model import Control, Defect, DefectKind, model_device
from tests.support.disks.namespace import mount, unmount
from tests.support.programs import require
from tests.support.waiting import block_until

type FileSystem = Literal["xfs", "ext4", "btrfs"]
type Snapshot = dict[int, bytes]  # the parts of an image that are not holes, by their offset

KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30
SECTOR_BYTES = 4 * KIB
_MKFS_OPTIONS = {
    "xfs": ["-qfK"],
    "ext4": ["-qF", "-b4096", "-Enodiscard,assume_storage_prezeroed=1"],
    "btrfs": ["-qfK"],
}
_BLKFLSBUF = 0x1261
_FS_IOC_FIEMAP, _FIEMAP_FLAG_SYNC, _FIEMAP_EXTENT_NOT_ALIGNED = 0xC020660B, 1, 0x100
_FIEMAP_REQUEST = struct.Struct("QQI4xI60x")  # offset, length, flags, number of extents
_FIEMAP_ANSWER = struct.Struct("20xI8xQQ24xI12x")  # number of extents, offset, address, flags


@attrs.frozen
class Counters:
    """What a disk has done. Only the difference of two readings has a meaning."""

    reads: int
    read_bytes: int
    writes: int
    written_bytes: int
    flushes: int
    seeks: int
    busy_seconds: float

    def __sub__(self, earlier: Counters) -> Counters:
        pairs = zip(attrs.astuple(self), attrs.astuple(earlier), strict=True)
        return Counters(*(now - then for now, then in pairs))


class Disk:
    """A disk that is mounted at `path`. It answers at once until `control.slowness` is set.

    Names of files are absolute, or relative to `path`. Defects lie below the page cache, as on a real disk.
    """

    def __init__(self, path: Path, file_system: FileSystem, size_bytes: int) -> None:
        self.path, self.file_system, self.size_bytes = path, file_system, size_bytes
        self._image, self._shared = create_memory_file("image"), create_memory_file("control")
        os.ftruncate(self._image, size_bytes)
        os.ftruncate(self._shared, ctypes.sizeof(Control))
        self.control = Control.from_buffer(mmap.mmap(self._shared, 0))
        self._is_mounted = False
        self._replaced: dict[int, bytes] = {}  # by `corrupt`
        self._stack = contextlib.ExitStack()
        self._stack.callback(os.close, self._image)
        self._stack.callback(os.close, self._shared)
        file = path.with_name(f".{path.name}.model")
        self.device = self._stack.enter_context(model_device(file, self._image, self._shared))

    def close(self) -> None:
        """Releases the device and the image, as soon as no process has a file open."""
        self.control.slowness = self.control.stall_until = self.control.defect_count = 0
        with self._stack:
            if self._is_mounted:
                unmount(self.path, lazily=True)

    def format(self) -> None:
        """Makes the disk a new one with an empty file system."""
        program = require(f"mkfs.{self.file_system}")
        with self.unmounted():
            self._load({})
            subprocess.run(
                [program, *_MKFS_OPTIONS[self.file_system], self.device],
                check=True,
                stdout=subprocess.DEVNULL,
            )

    @contextlib.contextmanager
    def unmounted(self) -> Iterator[None]:
        """Unmounts the disk for a while, which empties its caches. It waits until no file is open."""
        slowness, self.control.slowness = self.control.slowness, 0
        if self._is_mounted:
            block_until(self._try_unmount)
        yield
        self._drop_buffers()
        mount(str(self.device), self.path, self.file_system, "nodiscard")
        self._is_mounted, self.control.slowness = True, slowness

    def remount(self) -> None:
        """Empties the caches of the disk, and restores its power after a cut."""
        with self.unmounted():
            self.control.cut_at = 0
            self.control.is_off = False

    def sync(self) -> None:
        """Writes what the file system has cached."""
        subprocess.run(["sync", "--file-system", self.path], check=True)

    def evict(self, files: Iterable[Path]) -> None:
        """Drops these files and the device's buffers from the page cache, as a shortage of memory would."""
        for path in (*files, self.device):
            with contextlib.suppress(FileNotFoundError), path.open("rb", 0) as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def snapshot(self) -> Snapshot:
        """Returns the content of the disk, for `restore`."""
        parts, end = {}, 0
        with self.unmounted(), _until_error(errno.ENXIO):
            while True:
                start = os.lseek(self._image, end, os.SEEK_DATA)
                end = os.lseek(self._image, start, os.SEEK_HOLE)
                parts[start] = os.pread(self._image, end - start, start)
        return parts

    def restore(self, snapshot: Snapshot) -> None:
        """Gives the disk an earlier content, without defects and with empty caches."""
        self.control.defect_count = 0
        with self.unmounted():
            self._load(snapshot)

    def counters(self) -> Counters:
        """Returns the counters of the kernel and of the model."""
        stat = [
            int(word) for word in Path("/sys/block", self.device.name, "stat").read_text().split()
        ]
        return Counters(
            reads=stat[0],
            read_bytes=stat[2] * 512,
            writes=stat[4],
            written_bytes=stat[6] * 512,
            flushes=stat[15],
            seeks=self.control.seeks,
            busy_seconds=self.control.busy_seconds,
        )

    def stall(self, seconds: float) -> None:
        """Stops the head from now on, as while a disk spins up."""
        self.control.stall_until = time.monotonic() + seconds

    def make_unreadable(self, name: str | Path, offset: int = 0) -> Defect:
        """Makes reads of the sector with this byte of a file fail, until the sector is written."""
        return self.add_defect(DefectKind.UNREADABLE, self.sector_of(name, offset))

    def make_unwritable(self, name: str | Path, offset: int = 0) -> Defect:
        """Makes writes of the sector with this byte of a file fail, until the defect's kind is set to GONE."""
        return self.add_defect(DefectKind.UNWRITABLE, self.sector_of(name, offset))

    def corrupt(self, name: str | Path, offset: int, content: bytes) -> Defect:
        """Silently replaces the sector with this byte of a file."""
        assert len(content) == SECTOR_BYTES
        address = self.sector_of(name, offset)
        self._replaced[address] = os.pread(self._image, SECTOR_BYTES, address)
        os.pwrite(self._image, content, address)
        return self.add_defect(DefectKind.CORRUPT, address)

    def end_defect(self, defect: Defect) -> None:
        """Lets a fault pass. A corrupt sector gets its content back, unless it has been written since."""
        if defect.kind == DefectKind.CORRUPT:
            os.pwrite(self._image, self._replaced[defect.start], defect.start)
        defect.kind = DefectKind.GONE

    def add_defect(
        self, kind: DefectKind, address: int, length: int = SECTOR_BYTES, pattern: bytes = b""
    ) -> Defect:
        """Returns a new defect, whose fields the model keeps up to date until `format` or `restore`.

        It affects only requests whose data contains `pattern`. That selects a file which has no address yet.
        """
        number = self.control.defect_count
        self.control.defects[number] = Defect(
            address, address + length, kind, 0, len(pattern), tuple(pattern)
        )
        self.control.defect_count += 1
        return self.control.defects[number]

    def sector_of(self, name: str | Path, offset: int) -> int:
        """Returns the address of the sector with this byte of a file. Raises LookupError if it has none of its own."""
        offset -= offset % SECTOR_BYTES
        request = _FIEMAP_REQUEST.pack(offset, SECTOR_BYTES, _FIEMAP_FLAG_SYNC, 1)
        with (self.path / name).open("rb", 0) as file:
            count, start, address, flags = _FIEMAP_ANSWER.unpack(
                fcntl.ioctl(file, _FS_IOC_FIEMAP, request)
            )
        if not count or flags & _FIEMAP_EXTENT_NOT_ALIGNED:
            raise LookupError(f"byte {offset} of {name} is in a hole, or stored with the inode")
        address += offset - start
        return self._resolve_btrfs_address(address) if self.file_system == "btrfs" else address

    def fill(self, leaving_bytes: int = 0) -> None:
        """Takes the free space, as another program might."""
        with (self.path / "foreign").open("ab", 0) as file:
            # The file system may refuse a request for less than its free space, because of its reserves.
            most = 1 << 50
            while (
                bulk := min(most, shutil.disk_usage(self.path).free - (leaving_bytes or 16 * MIB))
            ) > MIB:
                with _until_error(errno.ENOSPC):
                    os.posix_fallocate(file.fileno(), file.seek(0, os.SEEK_END), bulk)
                most = bulk // 2
            if leaving_bytes:
                return
            # A sync releases what the file system has reserved for delayed writes.
            for length in MIB, 64 * KIB, SECTOR_BYTES, SECTOR_BYTES:
                with _until_error(errno.ENOSPC):
                    while True:
                        file.write(bytes(length))
                self.sync()

    def free(self) -> None:
        """Releases the space that `fill` has taken."""
        (self.path / "foreign").unlink()
        self.sync()

    def _try_unmount(self) -> bool:
        with _until_error(errno.EBUSY):
            unmount(self.path)
            self._is_mounted = False
        return not self._is_mounted

    def _drop_buffers(self) -> None:
        with self.device.open("rb", 0) as device:
            fcntl.ioctl(device, _BLKFLSBUF)

    def _load(self, snapshot: Snapshot) -> None:
        self._drop_buffers()
        self.control.cut_at = self.control.is_off = self.control.defect_count = 0
        os.ftruncate(self._image, 0)
        os.ftruncate(self._image, self.size_bytes)
        for offset, content in snapshot.items():
            os.pwrite(self._image, content, offset)

    def _resolve_btrfs_address(self, logical: int) -> int:
        """Translates an address of btrfs, which has its own address space above the devices."""
        self.sync()
        self._drop_buffers()
        command = [require("btrfs"), "inspect-internal", "dump-tree", "-t", "chunk", self.device]
        tree = subprocess.check_output(command, text=True)
        for chunk in re.findall(
            r"(?s)CHUNK_ITEM (\d+).*?length (\d+).*?devid \d+ offset (\d+)", tree
        ):
            start, length, physical = map(int, chunk)
            if start <= logical < start + length:
                return physical + logical - start
        raise LookupError(f"no chunk has the address {logical}")


@contextlib.contextmanager
def mounted_disk(
    path: Path, file_system: FileSystem = "xfs", size_bytes: int = 64 * GIB
) -> Iterator[Disk]:
    """Yields a new disk. Its image is in memory, and takes as much as has been written to it."""
    path.mkdir(parents=True, exist_ok=True)
    with contextlib.closing(Disk(path, file_system, size_bytes)) as disk:
        disk.format()
        yield disk


@contextlib.contextmanager
def _until_error(number: int) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno != number:
            raise
