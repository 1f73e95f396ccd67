"""Records the writes, truncations and syncs of a drive, and builds the states that a power cut may leave.

SIGKILL proves nothing about fsync, because the page cache survives it. Here the index runs on a recording VFS below the
checksum VFS, and shard files go through a recording FileOps. A state after a cut holds all synced writes, and none,
all, or a random subset of the others, torn at 512 bytes. A new file whose directory was not synced may be missing. If a
sync is made to fail, the real file represents the page cache, and the log represents the disk.
"""

import errno
import os
import shutil
from collections import deque
from functools import cache
from pathlib import Path
from random import Random

import apsw
import attrs
import xxhash

from cluster.engine.local.file_system.file_ops import FileOps

# More than one, because the last may be of background work, which acknowledges nothing.
FORGOTTEN_SYNCS = 4
SECTOR = 512


@attrs.frozen
class Io:
    """A log entry for a write, truncate, sync, failed-sync, create, sync-dir, unlink, or ack to a client."""

    kind: str
    path: str = ""
    offset: int = 0
    data: bytes = b""
    fault: SyncFault | None = None


@attrs.frozen
class SyncFault:
    """A failure of the syncs of files with `suffix`. The share `landed` of the writes persists."""

    suffix: str
    landed: float = 0.0
    forgets: bool = False  # the disk also loses what the last few syncs had made durable


class Log:
    """The recorded I/O operations, in order."""

    def __init__(self):
        self.entries: list[Io] = []
        self.root = ""
        self.fault: SyncFault | None = None

    def sync(self, path):
        """Records a sync. Returns whether it succeeds."""
        fault = self.fault
        if fault is None or not path.endswith(fault.suffix):
            self.add("sync", path)
            return True
        self.entries.append(Io("failed-sync", path, fault=fault))
        return False

    def add(self, kind, path="", offset=0, data=b""):
        if not path or path.startswith(self.root):
            self.entries.append(Io(kind, path, offset, bytes(data)))


class RecordingFiles(FileOps):
    """FileOps that records its operations in a log."""

    def __init__(self, log):
        self.log = log
        self.paths = {}

    def create(self, path):
        fd = super().create(path)
        self.paths[fd] = str(path)
        self.log.add("create", str(path))
        return fd

    def append(self, fd, offset, buffers):
        count = super().append(fd, offset, buffers)
        self.log.add("write", self.paths[fd], offset, b"".join(buffers))
        return count

    def open_update(self, path):
        fd = super().open_update(path)
        self.paths[fd] = str(path)
        return fd

    def punch_hole(self, fd, offset, length):
        super().punch_hole(fd, offset, length)
        self.log.add("write", self.paths[fd], offset, bytes(length))

    def sync_file(self, fd):
        if not self.log.sync(self.paths[fd]):
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    def evict(self, path):
        """Replaces the real file with its durable content, as eviction from the page cache does."""
        if any(io.path == str(path) for io in self.log.entries):  # not the log's second name
            self.log.add("sync", str(path))
        history = [io for io in self.log.entries if io.path == str(path)]
        if any(io.kind == "failed-sync" for io in history):
            file = _File()
            for io in history:
                file.record(io)
            path.write_bytes(file.durable)

    def sync_directory(self, path):
        self.log.add("sync-dir", str(path))

    def replace(self, old, new):
        super().replace(old, new)
        self.log.add("replace", str(new), data=str(old).encode())

    def unlink(self, path):
        super().unlink(path)
        self.log.add("unlink", str(path))


class RecordingVFS(apsw.VFS):
    """A VFS below the checksum VFS, which records the bytes that would reach the disk."""

    def __init__(self, log):
        self.log = log
        super().__init__("recorder", "unix-excl", makedefault=True)

    def xDelete(self, name, sync_directory):  # noqa: N802
        super().xDelete(name, sync_directory)
        self.log.add("unlink", name)

    def xOpen(self, name, flags):  # noqa: N802
        return RecordingFile(self.log, name, flags)


class RecordingFile(apsw.VFSFile):
    def __init__(self, log, name, flags):
        self.log = log
        self.path = name.filename() if isinstance(name, apsw.URIFilename) else (name or "")
        if self.path and not Path(self.path).exists():
            log.add("create", self.path)
        super().__init__("unix-excl", name, flags)

    def xWrite(self, data, offset):  # noqa: N802
        super().xWrite(data, offset)
        self.log.add("write", self.path, offset, data)

    def xTruncate(self, size):  # noqa: N802
        super().xTruncate(size)
        self.log.add("truncate", self.path, size)

    def xSync(self, flags):  # noqa: N802
        if not self.log.sync(self.path):
            raise apsw.IOError("disk I/O error")


@attrs.define
class _File:
    """The durable content and the pending writes of a file, while the log is replayed."""

    durable: bytearray = attrs.field(factory=bytearray)
    pending: list = attrs.field(factory=list)
    entry_durable: bool = False
    replaced: _File | None = None  # the file at this name until the directory is synced
    # What was durable before each of the last syncs.
    before_syncs: deque = attrs.field(factory=lambda: deque([b""], maxlen=FORGOTTEN_SYNCS))

    def record(self, io: Io):
        """Follows a write, a truncation or a sync."""
        if io.kind in {"write", "truncate"}:
            self.pending.append(io)
        elif io.kind in {"sync", "failed-sync"}:
            landed, self.pending = self.pending, []
            if io.fault is None:
                if landed:
                    self.before_syncs.append(bytes(self.durable))
            else:
                landed = landed[: int(len(landed) * io.fault.landed)]
                if io.fault.forgets:
                    self.durable = bytearray(self.before_syncs[0])
            for entry in landed:
                self.apply(entry)

    def apply(self, io: Io, rng: Random | None = None):
        if io.kind == "truncate":
            del self.durable[io.offset :]
            return
        pieces = [(io.offset, io.data)]
        if rng is not None:  # a torn write stores only some of its sectors
            pieces = [
                (at, io.data[at - io.offset : at - io.offset + SECTOR])
                for at in range(io.offset, io.offset + len(io.data), SECTOR)
                if rng.random() < 0.5
            ]
        for offset, data in pieces:
            if len(self.durable) < offset:
                self.durable.extend(bytes(offset - len(self.durable)))
            self.durable[offset : offset + len(data)] = data


def _list_files(root: Path) -> list[Path]:
    return sorted(Path(parent, name) for parent, _, names in os.walk(root) for name in names)


_list_base = cache(_list_files)


def _reset(base: Path, into: Path):
    """Makes `into` a copy of `base`. It reuses the hundreds of directories of an earlier copy."""
    if not into.exists():
        shutil.copytree(base, into)
        return
    for path in _list_files(into):
        path.unlink()
    for path in _list_base(base):
        shutil.copy2(path, into / path.relative_to(base))


def materialise(base: Path, log: Log, cut: int, into: Path, variant: str, rng: Random):
    """Builds a possible state of the directory after a power cut that follows `cut` entries.

    `base` is its state before the log began. Returns a fingerprint, which is equal only for equal states.
    """
    _reset(base, into)
    files: dict[str, _File] = {}

    def file_of(path):
        if path not in files:
            old = into / os.path.relpath(path, log.root)
            files[path] = _File(bytearray(old.read_bytes()), [], True) if old.exists() else _File()
        return files[path]

    for io in log.entries[:cut]:
        match io.kind:
            case "write" | "truncate" | "failed-sync":
                file_of(io.path).record(io)
            case "create":
                files[io.path] = _File()
            case "sync":
                file = file_of(io.path)
                file.record(io)
                if ".db" in io.path:
                    file.entry_durable = (
                        True  # SQLite syncs the directory of a file that it has created
                    )
            case "sync-dir":
                for path, file in files.items():
                    if str(Path(path).parent) == io.path:
                        file.entry_durable = True
            case "replace":
                old, new = file_of(io.path), files.pop(io.data.decode())
                files[io.path] = new
                new.entry_durable, new.replaced = False, old
            case "unlink":
                files.pop(io.path, None)
                (into / os.path.relpath(io.path, log.root)).unlink(missing_ok=True)
    for path, file in files.items():
        target = into / os.path.relpath(path, log.root)
        if not file.entry_durable and (
            variant == "nothing" or (variant == "some" and rng.random() < 0.5)
        ):
            target.unlink(missing_ok=True)
            if file.replaced is not None:
                target.write_bytes(file.replaced.durable)
            continue
        for entry in file.pending:
            if variant == "everything":
                file.apply(entry)
            elif variant == "some" and rng.random() < 0.7:
                file.apply(entry, rng if rng.random() < 0.5 else None)
        target.write_bytes(file.durable)
    paths = {into / path.relative_to(base) for path in _list_base(base)}
    paths |= {into / os.path.relpath(path, log.root) for path in files}
    return frozenset(
        (path, xxhash.xxh3_128_digest(path.read_bytes())) for path in paths if path.exists()
    )
