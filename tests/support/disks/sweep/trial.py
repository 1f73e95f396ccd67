"""Runs one cell of the sweep, and observes how the store falls short of the ideal."""

import contextlib
import enum
import json
import time
from collections.abc import Iterator

from cluster.admin.api.base import AdminError
from cluster.engine.index.sqlite import INDEX_FILE
from tests.support.disks.bucket import RequestFailedError, WrongAnswerError
from tests.support.disks.model import Defect, DefectKind
from tests.support.disks.sweep.inspection import (
    compare_indexes,
    find_damage,
    has_caught_up,
    keeps_pages,
    list_intact_shards,
)
from tests.support.disks.sweep.specimen import Specimen
from tests.support.disks.sweep.targets import (
    GARBAGE,
    LAST_COPY,
    PASSING_FAULTS,
    SHARD_FILES,
    SINGLE,
    WRITE_FAULTS,
    Fault,
    PageTarget,
    Target,
)
from tests.support.waiting import block_until

_WRITE_SECONDS = 60  # within which a busy node has written every file that it writes regularly
_START_SECONDS = 90
_SCAN_SECONDS = 150  # for two passes of anti-entropy
REPORTS = {
    "DiskErrorCounted", "IndexRebuilt", "DriveNotOpened", "DriveSpaceChanged", "DriveTakenOut",
    "ShardDamaged", "StateFileDamaged", "StateFileNotStored",
}  # fmt: skip


class Finding(enum.Enum):
    """A deviation from the ideal, in the words of the documented table."""

    WRONG_ANSWER = "wrong answer"
    DESTROYED = "last copy overwritten"
    INTERRUPTED = "requests fail for a while"
    REQUEST_FAILED = "request fails"
    PROCESS_ENDED = "process ends"
    CRASHED_TASK = "internal error"
    NO_START = "no start"
    NOT_REPAIRED = "not repaired"
    NOT_REPORTED = "not reported"
    INDEX_REBUILT = "index rebuilt"
    DRIVE_OUT = "drive out"
    NOT_HIT = "not accessed"


class Trial:
    """Starts a restored specimen with a fault and cold caches, sends requests, scrubs it, and inspects its disks."""

    def __init__(self, specimen: Specimen, target: Target) -> None:
        self._specimen, self._store, self._target = specimen, specimen.store, target
        self._findings: dict[Finding, str] = {}
        specimen.restore(target.moment)
        self._shards = {path: path.read_bytes() for path in specimen.drive.path.glob(SHARD_FILES)}
        is_last_copy = target.shape == LAST_COPY
        self._shard_rows = list_intact_shards(specimen.drive.path) if is_last_copy else set()

    def run(self, fault: Fault) -> dict[Finding, str]:
        """Returns the findings, each with its evidence."""
        store, disk = self._store, self._target.disk(self._specimen)
        defects = self._target.inject(self._specimen, fault)
        disk.remount()
        if self._target.shape in {SINGLE, LAST_COPY}:
            self._serve_last_copy(fault, defects)
        else:
            self._serve(fault, defects)
        if Finding.NO_START in self._findings:
            return self._findings
        with self._observing(Finding.NOT_REPAIRED):
            store.wait_healthy()
            store.scrub(self._specimen.drive)
            store.wait_healthy()
        with self._observing(Finding.REQUEST_FAILED):
            self._specimen.read()
        is_hit = any(defect.hits for defect in defects)
        with self._observing(Finding.NOT_REPAIRED):
            self._wait_for_index()
        with self._observing(Finding.PROCESS_ENDED):
            assert store.is_running()
            store.stop()
        store.kill()
        self._read_log(is_hit=is_hit)
        disk.remount()
        with self._observing(Finding.NOT_REPAIRED):
            self._inspect()
        return self._findings

    def _serve(self, fault: Fault, defects: list[Defect]) -> None:
        with self._observing(Finding.NO_START):
            self._store.start()
            self._send_requests()
            if fault in WRITE_FAULTS:
                self._write_until_hit(defects)
            if fault in WRITE_FAULTS + PASSING_FAULTS:
                self._end(defects)

    def _serve_last_copy(self, fault: Fault, defects: list[Defect]) -> None:
        """Reads while no other drive is there. Service must return when the fault passes, or the other drive does."""
        store, (node,), others = self._store, self._store.nodes, self._store.disks[1:]
        with contextlib.ExitStack() as stack:
            for other in others:
                stack.enter_context(other.unmounted())
            node.start(wait=False)
            with self._observing(Finding.NO_START):
                block_until(lambda: self._has_started() or not store.is_running(), _START_SECONDS)
            with self._observing(Finding.INTERRUPTED):
                block_until((node.state / "endpoint.json").exists, 15)
                node.storectl("cluster", "serve-reads")  # it fails while the drive is out
                self._specimen.read()
            with contextlib.suppress(
                AdminError, AssertionError, OSError
            ):  # the drive may be out of service
                store.scrub(self._specimen.drive, seconds=20)
            is_written = any(defect.kind == DefectKind.GONE for defect in defects)
            if others and is_written and not self._is_page_rebuilt():
                self._findings[Finding.DESTROYED] = "the sector was written"
            if fault in PASSING_FAULTS:
                self._end(defects)
                self._wait_for_service()
        self._wait_for_service()
        with self._observing(Finding.REQUEST_FAILED):
            store.wait_healthy()
            self._specimen.write()

    def _is_page_rebuilt(self) -> bool:
        """Returns whether the page has held rows of shards, and the drive has restored all of them from their files."""
        if not isinstance(self._target, PageTarget) or self._target.tree != "shard":
            return False
        return self._shard_rows <= list_intact_shards(self._specimen.drive.path)

    def _has_started(self) -> bool:
        is_held_up = any(text in self._store.log() for text in ("IndexPageLost", "NodeWaits"))
        return (self._store.nodes[0].state / "endpoint.json").exists() or is_held_up

    def _wait_for_service(self) -> None:
        def serves() -> bool:
            with contextlib.suppress(RequestFailedError):
                self._specimen.read()
                return True
            time.sleep(1)
            return False

        with self._observing(Finding.REQUEST_FAILED):
            self._store.nodes[0].wait_ready()
            block_until(serves, _START_SECONDS)

    def _end(self, defects: list[Defect]) -> None:
        for defect in defects:
            self._target.disk(self._specimen).end_defect(defect)

    def _send_requests(self) -> None:
        for step in self._specimen.read, self._specimen.write:
            with self._observing(Finding.REQUEST_FAILED):
                step()

    def _write_until_hit(self, defects: list[Defect]) -> None:
        """Has requests served under a fault of writes. Nothing can be repaired before it ends."""
        deadline = time.monotonic() + _WRITE_SECONDS
        while not any(defect.hits for defect in defects) and time.monotonic() < deadline:
            with self._observing(Finding.REQUEST_FAILED):
                self._specimen.write()
            time.sleep(1)
        self._send_requests()

    def _wait_for_index(self) -> None:
        """Gives time to the repairs that the status does not show, which are anti-entropy and the count of totals."""
        deadline, drive, intact = (
            time.monotonic() + _SCAN_SECONDS,
            self._specimen.drive,
            self._store.disks[-1],
        )
        while not has_caught_up(drive.path, intact.path) and time.monotonic() < deadline:
            time.sleep(3)
        block_until(lambda: not keeps_pages(drive.path))

    def _read_log(self, *, is_hit: bool) -> None:
        lines = [line for line in self._store.log().splitlines() if line.startswith("{")]
        if self._target.shape == LAST_COPY:
            lines = [line for line in lines if str(self._store.disks[1].path) not in line]
        events = {json.loads(line)["event"]: line for line in reversed(lines)}
        for names, finding in (
            (("GatewayReplaced",), Finding.PROCESS_ENDED),
            (("bug",), Finding.CRASHED_TASK),
            (("DriveTakenOut", "DriveNotOpened"), Finding.DRIVE_OUT),
            (("IndexRenewed", "IndexRebuilt"), Finding.INDEX_REBUILT),
        ):
            for name in events.keys() & names:
                self._findings[finding] = events[name]
        if Finding.INDEX_REBUILT in self._findings:
            self._findings.pop(Finding.DRIVE_OUT, None)
        if not is_hit:
            self._findings[Finding.NOT_HIT] = "no request has reached the sector"
        elif REPORTS.isdisjoint(events):
            self._findings[Finding.NOT_REPORTED] = f"the log has only {sorted(events)}"

    def _inspect(self) -> None:
        specimen, target = self._specimen, self._target
        damage = [
            *find_damage(target.disk(specimen)),
            *compare_indexes(specimen.drive.path, self._store.disks[-1].path),
            *(f"{path} differs" for path, old in self._shards.items() if path.read_bytes() != old),
        ]
        assert not damage, damage
        if not target.file.startswith((INDEX_FILE, "ballast")):
            start = target.path(specimen).read_bytes()[:16]
            assert start not in (b"", bytes(16), GARBAGE[:16]), f"{target.file} is still damaged"

    @contextlib.contextmanager
    def _observing(self, finding: Finding) -> Iterator[None]:
        try:
            yield
        except WrongAnswerError as error:
            self._findings.setdefault(Finding.WRONG_ANSWER, str(error))
        except (AssertionError, AdminError, OSError, ValueError) as error:
            self._findings.setdefault(finding, repr(error))
