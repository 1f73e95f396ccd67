"""The audit log of one process, which delivers records to a file and a webhook without ever delaying a request.

Each target has a bounded buffer and a thread. A batch that fails is retried until it succeeds, so a record may arrive
twice. Records that do not fit into the buffer are dropped and counted. The target gets that count when it works again.
"""

import threading
from collections.abc import Callable
from datetime import datetime

import msgspec

from cluster.admin.api.feed import AdminRecord, DeletionRecord, LostRecord, RequestRecord
from cluster.base.meters import CounterMeter
from cluster.base.printable_json import printable_json
from cluster.base.supervision import Emit
from cluster.node.queries import ProcessQuery
from cluster.state.config import Config
from ext.audit.targets import AuditTarget, BatchRefusedError, configured_targets

AUDIT_RECORDS = CounterMeter(
    "audit_records_total", "Audit records that were delivered, or lost.", "target", "result"
)

_BUFFER_BYTES = 16 << 20  # about 30,000 records
_BATCH_BYTES = 512 << 10
_LINGER_SECONDS = 0.1  # to let a batch grow, because each one takes the GIL from the event loop
_FIRST_RETRY_SECONDS = 0.25
_LAST_RETRY_SECONDS = 10.0


class AuditTargetFails(msgspec.Struct, frozen=True):
    """Event: a target of the audit log does not accept records. They are buffered, and delivery is retried."""

    target: str  # "file", "webhook" or "history"
    reason: str


class AuditTargetWorks(msgspec.Struct, frozen=True):
    """Event: a target of the audit log accepts records again."""

    target: str


class AuditRecordsLost(msgspec.Struct, frozen=True):
    """Event: records never reached a target of the audit log."""

    target: str
    records: int


class CheckAuditLog(ProcessQuery[list[str]], frozen=True):
    """Asks for the present problems of a process's audit log, in sentences for an operator."""


class AuditQueue:
    """The buffer of one target, and the thread that empties it.

    `emit` and `now` must be thread-safe. `target` may be replaced at any time, and then gets the records that are still
    waiting. `loss_line` gets a number of lost records, and the time at which the first of them was dropped.
    """

    def __init__(
        self,
        target: AuditTarget,
        emit: Emit,
        now: Callable[[], datetime],
        loss_line: Callable[[int, datetime], bytes],
        *,
        capacity: int = _BUFFER_BYTES,
    ) -> None:
        self.target = target
        self.problem = ""  # why the last attempt has failed
        self.lost = 0  # records, since the start
        self._emit = emit
        self._now = now
        self._loss_line = loss_line
        self._capacity = capacity
        self._lock = threading.Lock()
        self._waiting: list[bytes] = []  # including the batch that is being written
        self._size = 0
        # How many of the lost records have been reported to the node's log, and to the target.
        self._lost_in_log = 0
        self._lost_in_target = 0
        self._gap_began = (
            now()  # the time of the first loss that the target does not know of
        )
        self._has_work = threading.Event()
        self._is_closing = threading.Event()
        self._thread = threading.Thread(target=self._run, name="audit", daemon=True)
        self._thread.start()

    def put(self, line: bytes) -> None:
        """Queues a line, or counts it as lost. It never blocks or raises."""
        with self._lock:
            if self._size + len(line) > self._capacity:
                self._count_lost(1)
            else:
                self._waiting.append(line)
                self._size += len(line)
        if not self._has_work.is_set():
            self._has_work.set()

    @property
    def is_settled(self) -> bool:
        """Whether no record is waiting, and the target has been told of all that were lost."""
        return not self._waiting and self.lost == self._lost_in_target

    def stop(self) -> None:
        """Makes the thread end when it has delivered everything, or at its next failure."""
        self._is_closing.set()
        self._has_work.set()

    def join(self, seconds: float) -> None:
        """Waits for the thread after `stop`, and reports what it could not deliver within `seconds` as lost."""
        self._thread.join(seconds)
        self._drop_all()

    def _run(self) -> None:
        target = self.target
        delay = _FIRST_RETRY_SECONDS
        while self._waiting or not self._is_closing.is_set():
            self._has_work.wait()
            self._is_closing.wait(_LINGER_SECONDS)
            if target is not self.target:
                target.close()
                target = self.target
            is_last = self._is_closing.is_set()
            try:
                self._deliver_all(target)
                delay = _FIRST_RETRY_SECONDS
            except OSError as error:
                if not self.problem:
                    self._emit(AuditTargetFails(target.name, str(error)))
                self.problem = str(error) or type(error).__name__
                if is_last:
                    break
                self._log_losses()
                self._is_closing.wait(delay)
                delay = min(2 * delay, _LAST_RETRY_SECONDS)
        self._drop_all()
        target.close()

    def _deliver_all(self, target: AuditTarget) -> None:
        """Writes batches until less than one is waiting. Raises OSError."""
        while True:
            with self._lock:
                batch = _first_batch(self._waiting)
                lost = self.lost
                is_all = len(batch) == len(self._waiting)
                if not batch and lost == self._lost_in_target:
                    self._has_work.clear()
                    if self._is_closing.is_set():
                        self._has_work.set()
                    return
            unreported = lost - self._lost_in_target
            note = self._loss_line(unreported, self._gap_began) if unreported > 0 else b""
            try:
                target.write(b"".join(batch) + note)
            except BatchRefusedError as error:
                self._emit(AuditTargetFails(target.name, str(error)))
                self._remove(batch, is_lost=True)
                if not batch:  # the note itself was refused, so it must not be repeated
                    self._lost_in_target = lost
            else:
                self._remove(batch, is_lost=False)
                self._lost_in_target = lost
                if self.problem:
                    self.problem = ""
                    self._emit(AuditTargetWorks(target.name))
            self._log_losses()
            if is_all:
                return

    def _remove(self, batch: list[bytes], *, is_lost: bool) -> None:
        with self._lock:
            del self._waiting[: len(batch)]
            self._size -= sum(map(len, batch))
            if is_lost:
                self._count_lost(len(batch))
            else:
                AUDIT_RECORDS.add(len(batch), (self.target.name, "delivered"))

    def _drop_all(self) -> None:
        self._remove(self._waiting.copy(), is_lost=True)
        self._log_losses()

    def _count_lost(self, records: int) -> None:
        if self.lost == self._lost_in_target:
            self._gap_began = self._now()
        self.lost += records
        AUDIT_RECORDS.add(records, (self.target.name, "lost"))

    def _log_losses(self) -> None:
        with self._lock:
            new = self.lost - self._lost_in_log
            self._lost_in_log = self.lost
        if new:
            self._emit(AuditRecordsLost(self.target.name, new))


class AuditLog:
    """The queues of the configured targets. `emit` and `now` must be thread-safe."""

    def __init__(self, emit: Emit, now: Callable[[], datetime]) -> None:
        self._emit = emit
        self._now = now
        self._node_name = ""
        self._queues: dict[str, AuditQueue] = {}
        self.is_on = False

    def configure(self, config: Config, node_name: str) -> None:
        """Starts, stops or redirects each queue. A target is opened again even if its settings are the same."""
        self._node_name = node_name
        former = self._queues
        self._queues = {}
        for target in configured_targets(config):
            queue = former.pop(target.name, None) or AuditQueue(
                target, self._emit, self._now, self._loss_line
            )
            queue.target = target
            self._queues[target.name] = queue
        for queue in former.values():
            queue.stop()
        self.is_on = bool(self._queues)

    def put(self, record: RequestRecord | DeletionRecord | AdminRecord) -> None:
        """Queues a record for each target."""
        if self.is_on:
            line = encode_line(record)
            for queue in self._queues.values():
                queue.put(line)

    @property
    def is_settled(self) -> bool:
        """Whether the end of this process would withhold nothing from a target."""
        return all(queue.is_settled for queue in self._queues.values())

    def list_problems(self) -> list[str]:
        """See CheckAuditLog."""
        return [
            f"the audit {name} does not accept records: {queue.problem}"
            for name, queue in self._queues.items()
            if queue.problem
        ]

    def stop(self) -> list[AuditQueue]:
        """Makes the threads end when they have delivered everything, and returns their queues."""
        for queue in self._queues.values():
            queue.stop()
        return list(self._queues.values())

    def _loss_line(self, records: int, since: datetime) -> bytes:
        return loss_line(self._now(), self._node_name, records, since)


def encode_line(record: object) -> bytes:
    """Returns the line for a record."""
    return printable_json(record).encode() + b"\n"


def loss_line(now: datetime, node_name: str, records: int, since: datetime) -> bytes:
    """Returns the line that tells a target how many records it has missed, and since when."""
    return encode_line(LostRecord(time=now, node_name=node_name, records=records, since=since))


def _first_batch(lines: list[bytes]) -> list[bytes]:
    size = 0
    for count, line in enumerate(lines, 1):
        size += len(line)
        if size >= _BATCH_BYTES:
            return lines[:count]
    return lines.copy()
