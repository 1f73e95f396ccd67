"""Writes the history of deletions and changes, which each node keeps in its state directory.

The history has three parts, each with its own files and its own bound, so that the records of one cannot push out those
of another. It is written like the audit log, and only when there is a record.
"""

import errno
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec

from cluster.admin.api.feed import LostRecord
from cluster.admin.api.history import HISTORY_PARTS, HistoryPart
from cluster.base.presence import exists
from cluster.base.supervision import Emit
from cluster.node.queries import ProcessQuery
from ext.audit.log import AuditQueue, encode_line, loss_line
from ext.audit.targets import AuditFile

BEGUN_FILE = "begun"  # holds the time at which this node began its history
_RUNNING_FILE = "running"  # exists while the node may hold records that it has not written
ROTATED_FILES = 15  # of each part, beside its current file
_SHARES: Mapping[HistoryPart, float] = {"deletions": 3 / 4, "buckets": 1 / 8, "admin": 1 / 8}
_TOTAL_BYTES = 64 << 20
_VOLUME_SHARE = 0.01  # the most that the history takes of its volume
_LEAST_FREE_BYTES = 16 << 20  # below this, the volume is left to the drive that may share it
_BUFFER_BYTES = 4 << 20
_UNWRITTEN = timedelta(minutes=1)  # how long a record may wait in a queue and in the page cache


class HistoryState(msgspec.Struct, frozen=True):
    """Whether a process has written all its records, and why it cannot, if that is so."""

    is_settled: bool
    problem: str


class CheckHistory(ProcessQuery[HistoryState], frozen=True):
    """Asks for the state of a process's history."""


def list_files(directory: Path, part: HistoryPart) -> list[Path]:
    """Returns the names that the files of a part can have, from the newest to the oldest."""
    current = directory / f"{part}.jsonl"
    return [current, *(Path(f"{current}.{number}") for number in range(1, ROTATED_FILES + 1))]


class HistoryFile:
    """The AuditTarget for one part of the history."""

    name = "history"

    def __init__(self, directory: Path, part: HistoryPart, total_bytes: int) -> None:
        self._directory = directory
        self._part = part
        self._total_bytes = total_bytes
        self._file: AuditFile | None = None
        self._file_bytes = 0

    def write(self, lines: bytes) -> None:
        """See AuditTarget."""
        self._directory.mkdir(0o700, exist_ok=True)
        space = os.statvfs(self._directory)
        if space.f_blocks and space.f_bavail * space.f_frsize < _LEAST_FREE_BYTES:
            raise OSError(errno.ENOSPC, "the volume of the state directory is almost full")
        if self._file is None:
            self._file = self._open(space.f_blocks * space.f_frsize)
        # A file is rotated only between two writes, so these must be small beside it.
        start = 0
        while start < len(lines):
            end = lines.find(b"\n", start + self._file_bytes // 16) + 1 or len(lines)
            self._file.write(lines[start:end])
            start = end

    def close(self) -> None:
        """See AuditTarget."""
        if self._file is not None:
            self._file.close()

    def _open(self, volume_bytes: int) -> AuditFile:
        """`volume_bytes` is 0 on a file system that reports no size."""
        total_bytes = min(self._total_bytes, _VOLUME_SHARE * volume_bytes or self._total_bytes)
        self._file_bytes = max(1, int(total_bytes * _SHARES[self._part] / (ROTATED_FILES + 2)))
        current, *_ = list_files(self._directory, self._part)
        return AuditFile(current, self._file_bytes, ROTATED_FILES)


class History:
    """The queues of one process. `emit` and `now` must be thread-safe. Records are dropped until `open` is called."""

    def __init__(self, emit: Emit, now: Callable[[], datetime]) -> None:
        self._emit = emit
        self._now = now
        self._node_name = ""
        self._queues: dict[HistoryPart, AuditQueue] = {}  # each starts with its first record
        self.directory: Path | None = None

    def open(self, directory: Path, node_name: str) -> None:
        """Begins to keep records. The parent of `directory` must exist."""
        self.directory = directory
        self._node_name = node_name

    def put(self, part: HistoryPart, record: object) -> None:
        """Queues a record. It never blocks."""
        queue = self._queues.get(part)
        if queue is None:
            if self.directory is None:
                return
            target = HistoryFile(self.directory, part, _TOTAL_BYTES)
            queue = AuditQueue(
                target, self._emit, self._now, self._loss_line, capacity=_BUFFER_BYTES
            )
            self._queues[part] = queue
        queue.put(encode_line(record))

    def note_crash(self, last_alive: datetime) -> None:
        """Records in each part that a process has ended after `last_alive`, and before it could write all records."""
        now = self._now()
        since = min(last_alive, now) - _UNWRITTEN
        record = LostRecord(time=now, node_name=self._node_name, records=None, since=since)
        for part in HISTORY_PARTS:
            self.put(part, record)

    @property
    def is_written(self) -> bool:
        """Whether the files have every record."""
        return all(queue.is_settled for queue in self._queues.values())

    def check(self) -> HistoryState:
        """See CheckHistory. A queue that cannot write counts as settled, because waiting for it is in vain."""
        queues = self._queues.values()
        return HistoryState(
            is_settled=all(queue.is_settled or queue.problem for queue in queues),
            problem=max((queue.problem for queue in queues), default=""),
        )

    def stop(self) -> list[AuditQueue]:
        """Makes the threads end when they have written everything, and returns their queues."""
        for queue in self._queues.values():
            queue.stop()
        return list(self._queues.values())

    def _loss_line(self, records: int, since: datetime) -> bytes:
        return loss_line(self._now(), self._node_name, records, since)


def begin_history(directory: Path, now: datetime) -> datetime | None:
    """Notes that the node runs, and when its history began.

    If its last run has crashed, this returns the last time at which that is known to have run.

    Blocking. Raises OSError.
    """
    path = directory / BEGUN_FILE
    if not exists(path):
        directory.mkdir(0o700, exist_ok=True)
        path.touch(0o600)
        path.write_bytes(msgspec.json.encode(now))
    last_alive = _find_last_write(directory) if exists(directory / _RUNNING_FILE) else None
    (directory / _RUNNING_FILE).touch(0o600)
    return last_alive


def _find_last_write(directory: Path) -> datetime:
    seconds = (directory / _RUNNING_FILE).stat().st_mtime
    for part in HISTORY_PARTS:
        current, *_ = list_files(directory, part)
        with suppress(FileNotFoundError):
            seconds = max(seconds, current.stat().st_mtime)
    return datetime.fromtimestamp(seconds, UTC)


def end_history(directory: Path) -> None:
    """Notes that the node has written all its records. Blocking. Raises OSError."""
    (directory / _RUNNING_FILE).unlink(missing_ok=True)
