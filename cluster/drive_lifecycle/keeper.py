"""Supervises one drive: opens it, has it judged, and reopens it after a fault has cleared.

A drive may return after any length of time, provided that it is believed (cluster.standing). Its votes then remain
valid, and the other drives know what it has missed. ADR 18 gives the safety argument. Its keeper is in one phase:

    phase         the drive                                  next phase
    SERVING       is opened, and serves if it is believed    MOVING on request, QUARANTINED if it has ended or was
                                                             rolled back, otherwise WAITING
    MOVING        is closed while its index is copied        SERVING if it is found, otherwise WAITING
    QUARANTINED   is open for a forced recovery only         SERVING if that takes it back, otherwise WAITING
    WAITING       is closed, and is looked for               SERVING

The end of WAITING depends on the fault:

    missing, wrong   when its directory is back
    hung             when all its system calls have returned
    I/O error        at once; its whole index is then read back from the disk and verified
    corruption       as after an I/O error, but less often, and only until its index is renewed

An I/O error that stays in the index while the rest of the disk works counts as corruption. Until the drive returns, its
shard files are served without the index, unless it hangs or its directory is not the right one.
"""

import enum
import math
import threading
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from pathlib import Path
from typing import Protocol

import msgspec
import trio
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import SYSTEM_BUCKET, DriveId, RowKey
from cluster.base.runtime import Runtime, lacks_thread_or_memory
from cluster.base.supervision import TaskFailed
from cluster.drive_lifecycle.absent_drive import AbsentDrive
from cluster.drive_lifecycle.fault_marks import FaultKind, FaultMark, FaultMarks, classify_failure
from cluster.drive_lifecycle.flap_damping import FlapDamping
from cluster.drive_lifecycle.index_move import IndexMoved, IndexNotMoved, recover_and_move
from cluster.drive_lifecycle.opening_errors import (
    OPENING_ERRORS,
    explain_opening_error,
    is_confined_to_index,
)
from cluster.drive_lifecycle.quarantine import QuarantinedDrive
from cluster.drive_lifecycle.start_plan import Plan, Slot, find_drive
from cluster.drives.disk_errors import DiskErrorKind, ErrorHistory
from cluster.drives.drive import ANSWERING, CommitWatermark, DriveError, DriveState, DriveStatus
from cluster.engine.local.drive import LocalDrive, open_local_drive
from cluster.engine.local.error_counter import ErrorCounter
from cluster.engine.local.external_index.move import name_place
from cluster.engine.local.file_system.block_devices import name_device
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.local.health import DriveTakenOut
from cluster.engine.local.kinds.indexed_drive import IndexedDrive
from cluster.engine.local.kinds.lookup import find_drive_kind
from cluster.engine.local.kinds.storage import DriveOpening
from cluster.engine.local.settings import DriveSettings
from cluster.engine.local.shards.unindexed import UnindexedShards
from cluster.engine.os_errors import (
    INDEX_DAMAGED,
    IndexFault,
    StorageFailure,
    is_write_error,
)
from cluster.engine.rows.layout_copy import read_layout
from cluster.engine.running_calls import DiskFaultInjector
from cluster.standing.drive_notes import adopt_testimony, write_testimony
from cluster.standing.rule import DriveHistory, DriveVerdict, Standing, Testimony
from cluster.standing.witnesses import Witnesses
from cluster.state.locations import DriveLocation, DriveUrl

_INDEX_ATTEMPTS = 3  # openings that fail on a working disk before the index is given up
_SHORTAGE_SECONDS = 0.5  # delay before retrying to start a thread
# A corrupt index is verified again after this time, or after this multiple of the time that its last opening took.
_RECHECK_SECONDS = 10.0
_RECHECK_FACTOR = 10
_LONGEST_RETRY_SECONDS = 60.0  # longest delay after a slow, failed verification
_NOTE_SECONDS = 2.0  # a slower disk stores its note in the background


class _Phase(enum.Enum):
    """See the table above."""

    SERVING = enum.auto()
    MOVING = enum.auto()
    QUARANTINED = enum.auto()
    WAITING = enum.auto()


class DriveNotOpened(msgspec.Struct, frozen=True):
    """Event: a drive could not be opened at startup, or failed its verification."""

    path: str
    state: DriveState
    reason: str
    device: str | None = None


class DriveReturned(msgspec.Struct, frozen=True):
    """Event: a drive has entered service while the node is running."""

    drive: DriveId
    path: str


class DriveHeldOut(msgspec.Struct, frozen=True):
    """Event: a drive has failed repeatedly, and stays out for a while even if its disk works."""

    drive: DriveId
    path: str
    seconds: int


class SlotOwner(Protocol):
    """The interface of DriveSlots that a SlotKeeper uses."""

    plan: Plan
    runtime: Runtime
    settings: DriveSettings
    files: FileOps
    marks: FaultMarks
    witnesses: Witnesses
    search_seconds: float
    is_needed: Callable[[DriveId], bool]

    def publish(self, drive: IndexedDrive | AbsentDrive) -> None:
        """Routes all further requests for the drive to this object."""
        ...

    def store_soon(self) -> None:
        """Has the errors of the drives saved in the background."""
        ...

    def review(self) -> None:
        """Judges the drives in service again, because a witness has been heard."""
        ...


class SlotKeeper:
    """The supervisor of one drive. `known` is set once the drive has opened or has failed to open."""

    def __init__(self, slot: Slot, owner: SlotOwner) -> None:
        self._slot = slot
        self._owner = owner
        self._emit = owner.runtime.emit
        self.drive_id = slot.member.drive
        self.known = trio.Event()
        # Injected faults persist across reopens, as real ones do.
        self.injector = DiskFaultInjector()
        self.mark = owner.marks.get(self.drive_id)
        self.verdict = owner.witnesses.judge(self.drive_id)  # None while the drive is believed
        self._acknowledged = owner.witnesses.acknowledged(self.drive_id)
        history = owner.marks.errors(self.drive_id)
        self.errors = ErrorCounter(self.drive_id, owner.runtime, history, owner.store_soon)
        self.errors.index_history = owner.marks.index_errors(self.drive_id)
        self._move: tuple[Path, Path] | None = None  # the drive, and where its index is to go
        self.move_failure = ""
        # The Trio time since which the drive's external index has been unavailable, if it is.
        self.index_away_since: float | None = None
        self._damping = FlapDamping(owner.settings.hung_seconds)
        self._hold_seconds = 0.0  # for how long flap damping keeps the drive out of service
        self._opening_fault: IndexFault | None = None  # of the last failed opening
        self._opening_seconds = 0.0  # how long the last failed opening took
        self._retry_seconds = 0.0  # the delay that follows from it
        self._attempt_requested = trio.Event()
        self._attempt_ended = trio.Event()
        self._thread = trio.CapacityLimiter(1)  # a hung disk must not use up shared threads
        self._is_serving = False
        self._rebuilt_at = -math.inf
        self._has_served = False  # then `_acknowledged` is exact
        self._index_failures = 0
        self._file_threads = FileThreads(self.injector)
        # Where the last search has found the drive, unless this process must not use it.
        self._found_at = slot.path if slot.state is DriveState.ACTIVE else None

    @property
    def shards(self) -> UnindexedShards | None:
        """The shard files that the drive serves while it is out of service."""
        if not isinstance(self._found_at, Path) or self.fault is FaultKind.HANG:
            return None
        owner = self._owner
        return UnindexedShards(
            self._found_at,
            owner.plan.origin,
            self.drive_id,
            owner.files,
            self._file_threads,
            owner.settings.hung_seconds,
        )

    @property
    def location(self) -> DriveLocation:
        """Where the drive was last found."""
        return self._slot.path

    @property
    def fault(self) -> FaultKind | None:
        """The fault of the drive's disk or index, or None if it has none or is merely missing."""
        return self.mark.kind if self.mark is not None else None

    async def run(self) -> None:
        """Supervises the drive until cancelled. It can raise ConfigError, but only before `known` is set."""
        steps = {
            _Phase.SERVING: self._attempt,
            _Phase.MOVING: self._move_index,
            _Phase.QUARANTINED: self._quarantine,
            _Phase.WAITING: self._wait_for_next_attempt,
        }
        phase = self._serve_if_found()
        try:
            while True:
                phase = await steps[phase]()
        finally:
            self.injector.set(0.0)

    def _serve_if_found(self) -> _Phase:
        return _Phase.SERVING if self._slot.state is DriveState.ACTIVE else _Phase.WAITING

    async def readmit(self) -> None:
        """Resets the flap penalty, tries to open the drive now, and waits for the result without a timeout."""
        self._damping.reset()
        self._hold_seconds = 0.0
        if not self._is_serving and self.verdict is None:
            self._attempt_requested.set()
            await self._attempt_ended.wait()

    async def store_note(self) -> None:
        """Brings the drive's note up to date. The next call repeats a failure."""
        witnesses = self._owner.witnesses
        testimony = witnesses.write_for(self.drive_id)
        if self._found_at is None or testimony == witnesses.on_drives.get(self.drive_id):
            return
        with trio.move_on_after(_NOTE_SECONDS):
            write = partial(write_testimony, self._found_at, self.drive_id, testimony)
            if await self._offload(write):
                witnesses.hear(self.drive_id, testimony)

    def review(self, drive: IndexedDrive) -> bool:
        """Returns whether the open drive may serve, and makes it leave service if it is not believed."""
        if drive.state not in ANSWERING:
            return False
        verdict = self._judge(drive)
        if verdict is None:
            return True
        if verdict.lacked is not None:
            drive.check_rollback(verdict.lacked)
        elif verdict.standing is not Standing.ROLLED_BACK:  # a recorded loss stops it by itself
            drive.health.take_out(DriveState.FAULTY, verdict.explain())
        return False

    def _judge(self, drive: IndexedDrive) -> DriveVerdict | None:
        """Returns the verdict on the open drive."""
        history = DriveHistory(drive.storage.rollback, drive.incarnations.find_rollback)
        return self._owner.witnesses.judge(self.drive_id, history)

    def _hear_index(self, drive: IndexedDrive) -> None:
        """Gives the witnesses what the index of the drive shows, which has just been opened."""
        witnesses = self._owner.witnesses
        if isinstance(drive, LocalDrive) and drive.directory.restored_ms and self._is_alone:
            # The state directory of a live copy may be ahead of its journal.
            witnesses.set_watermark(self.drive_id, CommitWatermark(0, drive.storage.durable))
        if layout := read_layout(drive.layout.data):
            witnesses.hear_layout(self.drive_id, layout)
            if layout.recovery is not None:
                self._owner.review()

    @property
    def _is_alone(self) -> bool:
        """Whether a journal that was restored with the drive may be used. See DriveDirectory."""
        owner = self._owner
        return self._has_served or (len(owner.plan.slots) == 1 and not owner.witnesses.peers)

    def move_index(self, drive: LocalDrive, directory: Path | None) -> None:
        """Begins to move the index of this drive, which must be in service, into a directory or back to the drive."""
        root = drive.directory.root
        token = self._owner.runtime.rng.randbytes(4)
        target = name_place(directory, self.drive_id, token) if directory else root
        self._move = root, target
        drive.health.leave_for_move()

    async def _move_index(self) -> _Phase:
        """Moves the index of the closed drive, and looks for the drive so that it reopens."""
        assert self._move is not None
        root, target = self._move
        self._move = None
        progress = threading.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch_move, target, progress)
            await self._copy_index(root, target, progress.set)
            nursery.cancel_scope.cancel()
        self._slot = await self._find(self._slot)
        return self._serve_if_found()

    async def _watch_move(self, target: Path, progress: threading.Event) -> None:
        """Shows the drive as hung while its move stands still. As a moving one, it would never be rebuilt."""
        moving = self._slot
        reason = f"the move of its index to {target} hangs. If the disk does not recover, restart the node"
        hung = replace(moving, state=DriveState.HUNG, reason=reason)
        while True:
            progress.clear()
            await trio.sleep(self._owner.settings.hung_seconds)
            slot = moving if progress.is_set() else hung
            if slot is not self._slot:
                self._slot = slot
                self.show()
                if slot is hung:
                    self._emit(DriveTakenOut(self.drive_id, str(slot.path), slot.state, reason))

    async def _copy_index(self, root: Path, target: Path, on_progress: Callable[[], None]) -> None:
        """Runs the move in a thread, and emits its outcome. A drive that has failed while closing is not moved."""
        owner = self._owner
        try:
            if problem := self.verdict or self.mark:
                raise DriveError(problem.reason)
            await self._offload(
                partial(
                    recover_and_move,
                    root,
                    self.drive_id,
                    target,
                    self._acknowledged,
                    owner.settings,
                    owner.files,
                    on_progress,
                )
            )
        except (*OPENING_ERRORS, ConfigError) as error:
            self.move_failure = str(error)
            self._emit(IndexNotMoved(str(root), self.move_failure))
        else:
            self.errors.index_history = ErrorHistory()
            self._emit(IndexMoved(str(root), str(target)))

    def _announce_not_opened(self) -> None:
        """Wakes the tasks that wait for the drive to open, and reports the failure if the node is starting."""
        if not self.known.is_set():
            self._report_not_opened()
            self.known.set()
        self._end_attempt()

    def _end_attempt(self) -> None:
        """Wakes the callers of `readmit`, unless one of them has asked for an attempt that is still to come."""
        may_open = not self._is_serving and self.verdict is None
        if not (may_open and self._attempt_requested.is_set()):
            attempted = self._attempt_ended
            self._attempt_ended = trio.Event()
            attempted.set()

    # -- reporting

    def describe(self) -> AbsentDrive:
        """Returns a placeholder for the drive whose reason explains the fault and its remedy."""
        slot = self._slot
        mark = self.mark
        state = slot.state
        reason = slot.reason
        if self.verdict is not None:
            state = DriveState.FAULTY
            reason = self.verdict.explain()
        elif mark is not None:
            is_hang = mark.kind is FaultKind.HANG
            # After a hang, any newer reason replaces the mark's.
            if not is_hang or reason == mark.reason:
                state = DriveState.HUNG if is_hang else DriveState.FAULTY
                reason = mark.explain(reason)
        if self._hold_seconds:
            reason += (
                f". It has failed repeatedly, and is first held out for {math.ceil(self._hold_seconds)} seconds, "
                "unless the store needs it or you run `storectl drive readmit`"
            )
        return describe_absent(replace(slot, state=state, reason=reason), self.shards)

    def show(self) -> None:
        """Publishes the drive as out of service."""
        self._owner.publish(self.describe())

    def _report_not_opened(self) -> None:
        absent = self.describe()
        device = self.errors.name_device(self._opening_fault)
        self._emit(DriveNotOpened(str(absent.root), absent.state, absent.reason, device))

    # -- in service

    async def _attempt(self) -> _Phase:
        """Opens the drive, and runs it until it has left service and is closed.

        An unexpected error propagates while the node is starting. Later it only keeps this drive out of service.
        """
        self._attempt_requested = trio.Event()
        try:
            await self._serve()
        except Exception as error:
            if not self.known.is_set():
                raise
            if isinstance(error, ConfigError):
                self._found_at = None
                self._slot = replace(self._slot, state=DriveState.WRONG, reason=str(error))
            else:
                self._emit(TaskFailed(task=f"the drive {self._slot.path}", error=error))
                reason = f"internal error: {error!r}"
                self._slot = replace(self._slot, state=DriveState.MISSING, reason=reason)
        if self._move is not None:
            return _Phase.MOVING
        return _Phase.QUARANTINED if _allows_recovery(self.verdict) else _Phase.WAITING

    async def _serve(self) -> None:
        """Does the work of `_attempt`. Raises ConfigError if the drive is locked, or too new for this version."""
        owner = self._owner
        path = self._slot.path
        if not isinstance(path, DriveUrl):
            self.errors.device = await self._offload(partial(name_device, path))
        testimony = await self._offload(partial(adopt_testimony, path, self.drive_id))
        if testimony != owner.witnesses.on_drives.get(self.drive_id):
            owner.witnesses.hear(self.drive_id, testimony)
            owner.review()
        self.verdict = owner.witnesses.judge(self.drive_id)
        if self.verdict is not None:
            self._slot = replace(self._slot, state=DriveState.FAULTY)
            return
        begun = trio.current_time()
        drive = None
        self._retry_seconds = 0.0
        try:
            async with self._open(self._slot) as drive:
                self.index_away_since = None
                self._hear_index(drive)
                if self.review(drive):
                    await self._enter_service(drive)
                await drive.health.out_of_service.wait()
                await self._leave_service(drive)
        except OPENING_ERRORS as error:
            if self._slot.state is DriveState.ACTIVE:  # otherwise it is from closing a failed drive
                self._opening_seconds = trio.current_time() - begun
                self._retry_seconds = min(4 * self._opening_seconds, _LONGEST_RETRY_SECONDS)
                await self._note_opening_error(error)
        finally:
            self._is_serving = False
        if drive is not None:
            # No write from this open may reach the disk after one from the next. Waiting also bounds the number of
            # threads.
            await drive.wait_closed()
            # A write that was still running when the drive left service may have failed since.
            was_writing = self.fault is FaultKind.HANG or drive.state is DriveState.MOVING
            failure = drive.write_failure
            if was_writing and failure is not None:
                self.errors.add_failure(drive.root, failure, DiskErrorKind.WRITE)
                await self._set_mark(classify_failure(failure.index_fault), failure.reason)

    def _open(
        self, slot: Slot, *, quarantine: bool = False
    ) -> AbstractAsyncContextManager[IndexedDrive]:
        """Returns the context in which the drive is open, whichever kind it is.

        With `quarantine`, it is opened although it is not believed, and its index is not verified.
        """
        owner = self._owner
        member = slot.member
        acknowledged = 0 if quarantine else self._acknowledged
        if isinstance(slot.path, DriveUrl):
            opening = DriveOpening(
                drive=member.drive,
                position=member.position,
                runtime=owner.runtime,
                settings=owner.settings,
                injector=self.injector,
                acknowledged=acknowledged,
                quarantine=quarantine,
                errors=self.errors,
            )
            return find_drive_kind(slot.path).open_drive(slot.path, opening)
        needs_index_check = self.mark is not None and self.mark.needs_index_check
        return open_local_drive(
            slot.path,
            owner.plan.origin,
            member,
            owner.runtime,
            settings=owner.settings,
            files=owner.files,
            injector=self.injector,
            acknowledged=acknowledged,
            unjournaled=owner.witnesses.unjournaled(self.drive_id),
            knows_last_commit=self._has_served and not quarantine,
            check_index=needs_index_check and not quarantine,
            is_alone=self._is_alone,
            quarantine=quarantine,
            errors=self.errors,
        )

    async def _enter_service(self, drive: IndexedDrive) -> None:
        """Routes requests to a drive that has opened, clears its fault mark, and wakes the tasks that wait for it."""
        self._is_serving = True
        self._hold_seconds = 0.0
        self.mark = None
        self._has_served = True
        self._index_failures = 0
        self._acknowledged = drive.storage.durable  # that of a restored copy may have been higher
        if self._owner.witnesses.is_recording:
            drive.incarnations.record()
        self._owner.publish(drive)
        if self.known.is_set():
            self._emit(DriveReturned(drive.drive_id, str(drive.root)))
        self.known.set()
        self._end_attempt()
        await self._owner.marks.put(self.drive_id, None)

    async def _leave_service(self, drive: IndexedDrive) -> None:
        """Replaces a drive that has left service by a placeholder, and records its fault, if it has one.

        A hang or an I/O error adds to the flap penalty. A corrupt index is rebuilt at once if the drive has a current
        journal.
        """
        witnesses = self._owner.witnesses
        self.verdict = self._judge(drive)
        if self._is_serving and witnesses.is_recording and self.verdict is None:
            witnesses.set_watermark(self.drive_id, drive.incarnations.report())
        self._is_serving = False
        self._acknowledged = drive.watermark.durable
        self._attempt_requested = trio.Event()
        self._slot = replace(self._slot, state=drive.state, reason=drive.reason)
        if self.verdict is not None:
            # This invalidates all cached records, which may have come from this drive.
            self._owner.settings.on_write(RowKey(SYSTEM_BUCKET))
            if drive.lacked is not None:  # a peer may be the only witness
                witnesses.learn(Testimony({self.drive_id: drive.lacked}))
            # The next directory with this id may be the real drive, and not this copy.
            self._acknowledged = witnesses.acknowledged(self.drive_id)
            self._has_served = False
            self.mark = None
            self.show()
            await self._owner.marks.put(self.drive_id, None)
        elif drive.state in {DriveState.HUNG, DriveState.FAULTY}:
            is_hung = drive.state is DriveState.HUNG
            kind = FaultKind.HANG if is_hung else classify_failure(drive.health.index_fault)
            if kind is not FaultKind.CORRUPTION:
                self._hold_seconds = self._damping.record_failure(trio.current_time())
            elif isinstance(drive, LocalDrive) and drive.directory.journal.is_current:
                self._rebuild_soon()
            await self._set_mark(kind, drive.reason)
        else:
            self.show()
        if witnesses.is_recording:
            await witnesses.store()

    def _rebuild_soon(self) -> None:
        """Has the drive opened again at once, which rebuilds its index, unless that has just been done."""
        if trio.current_time() > self._rebuilt_at + self._owner.search_seconds:
            self._rebuilt_at = trio.current_time()
            self._attempt_requested.set()

    async def _note_opening_error(self, error: Exception) -> None:
        """Updates the slot after a failed opening. A new kind of fault is counted, marked and reported.

        An I/O error that persists in the index, on a disk that otherwise works, is treated as corruption.
        """
        state, failure = explain_opening_error(self._slot.path, error)
        self._slot = replace(self._slot, state=state, reason=failure.reason)
        self._opening_fault = failure.index_fault
        if failure.index_fault is not IndexFault.UNAVAILABLE:
            self.index_away_since = None
        elif self.index_away_since is None:
            self.index_away_since = trio.current_time()
        if state is not DriveState.FAULTY:
            return
        is_io_error = classify_failure(failure.index_fault) is FaultKind.IO_ERROR
        if is_io_error and await self._count_io_error(error):
            reason = f"{INDEX_DAMAGED}: the disk keeps failing there, and works elsewhere ({error})"
            failure = StorageFailure(reason, IndexFault.UNREADABLE)
            self._slot = replace(self._slot, reason=reason)
            self._opening_fault = failure.index_fault
        kind = classify_failure(failure.index_fault)
        if kind is not self.fault:
            attempted = DiskErrorKind.WRITE if is_write_error(error) else DiskErrorKind.READ
            self.errors.add_failure(self._slot.path, failure, attempted)
            await self._set_mark(kind, failure.reason)
            if self.known.is_set():
                self._report_not_opened()

    async def _count_io_error(self, error: Exception) -> bool:
        """Counts an I/O error of an opening, and returns whether the index is now to be regarded as corrupt."""
        examine = partial(is_confined_to_index, self._slot.path, error, self._owner.files)
        if not await self._offload(examine):
            self._index_failures = 0
            return False
        self._index_failures += 1
        return self.fault is FaultKind.CORRUPTION or self._index_failures >= _INDEX_ATTEMPTS

    async def _set_mark(self, kind: FaultKind, reason: str) -> None:
        """Records the drive's fault, publishes it, and stores it in the state directory."""
        self.mark = FaultMark(kind, reason)
        self._slot = replace(self._slot, reason=reason)
        self.show()
        await self._owner.marks.put(self.drive_id, self.mark)

    # -- not believed

    async def _quarantine(self) -> _Phase:
        """Exposes the drive to a forced recovery, until that takes it back, its disk goes, or its verdict changes."""
        self.show()
        slot = await self._find(self._slot)
        with suppress(*OPENING_ERRORS, ConfigError):  # the drive just stays out of service
            if slot.state is DriveState.ACTIVE and await self._expose(slot):
                self._slot = slot
                self._acknowledged = 0
                return _Phase.SERVING
        return _Phase.WAITING

    async def _expose(self, slot: Slot) -> bool:
        """Does the work of `_quarantine`, and returns whether the drive has been taken back."""
        owner = self._owner
        is_taken_back = False
        async with self._open(slot, quarantine=True) as drive:
            self._hear_index(drive)
            owner.publish(QuarantinedDrive(drive, await self.describe().status(), self.shards))
            self._announce_not_opened()
            while drive.state in ANSWERING:
                if self.verdict and self.verdict.standing is Standing.ENDED:
                    await self.store_note()
                await trio.sleep(owner.search_seconds)
                has_ended = owner.witnesses.judge(self.drive_id) is not None
                is_taken_back = drive.is_readmitted and not has_ended
                self.verdict = self._judge(drive)
                if is_taken_back or not _allows_recovery(self.verdict):
                    break
                await drive.check_location()
            if is_taken_back:
                await self.store_note()
            self.show()
        await drive.wait_closed()
        return is_taken_back

    # -- out of service

    async def _wait_for_next_attempt(self) -> _Phase:
        """Waits until the drive may be reopened and its directory is present."""
        owner = self._owner
        self.show()
        self._announce_not_opened()
        if self.fault is FaultKind.CORRUPTION and self._found_at is not None:
            # Verifying an index is expensive, and corruption rarely passes.
            with trio.move_on_after(max(_RECHECK_SECONDS, _RECHECK_FACTOR * self._opening_seconds)):
                await self._attempt_requested.wait()
        await self._hold_out()
        while self._slot.state is not DriveState.ACTIVE:
            with trio.move_on_after(max(owner.search_seconds, self._retry_seconds)):
                await self._attempt_requested.wait()
            self._attempt_requested = trio.Event()
            self._retry_seconds = 0.0
            self._slot = await self._find(self._slot)
            if self._slot.state is not DriveState.ACTIVE:
                self.verdict = owner.witnesses.judge(self.drive_id)
                self.show()
                self._end_attempt()
        return _Phase.SERVING

    async def _find(self, slot: Slot) -> Slot:
        """Searches the node's directories for the drive, and returns its slot, which is ACTIVE if it was found."""
        updated = await self._offload(partial(find_drive, slot, self._owner.plan))
        before = self._found_at
        self._found_at = updated.path if updated.state is DriveState.ACTIVE else None
        if self._found_at != before:
            self.show()  # the files need not wait for the verification of the index
        return updated

    async def _hold_out(self) -> None:
        """Keeps a flapping drive out of service for the hold time, unless a partition needs it."""
        if not self._hold_seconds:
            return
        self._emit(DriveHeldOut(self.drive_id, str(self._slot.path), math.ceil(self._hold_seconds)))
        with trio.move_on_after(self._hold_seconds):
            while not self._attempt_requested.is_set() and not self._owner.is_needed(self.drive_id):
                with trio.move_on_after(self._owner.search_seconds):
                    await self._attempt_requested.wait()
        self._hold_seconds = 0.0
        self.show()

    async def _offload[T](self, work: Callable[[], T]) -> T:
        """Runs `work` in the slot's thread, retrying until a thread can be started."""
        while True:
            try:
                return await trio.to_thread.run_sync(
                    work, limiter=self._thread, abandon_on_cancel=True
                )
            except (RuntimeError, MemoryError) as error:
                if not lacks_thread_or_memory(error):
                    raise
                await trio.sleep(_SHORTAGE_SECONDS)


def describe_absent(slot: Slot, shards: UnindexedShards | None = None) -> AbsentDrive:
    """Returns the placeholder for the drive of a slot."""
    member = slot.member
    status = DriveStatus(
        drive=member.drive,
        path=str(slot.path),
        position=member.position,
        state=slot.state,
        reason=slot.reason,
        usage=None,
        missing_shards=None,
    )
    return AbsentDrive(status, shards)


def _allows_recovery(verdict: DriveVerdict | None) -> bool:
    """Returns whether a verdict puts a drive into quarantine. A forced recovery must not mix the rows of rivals."""
    return verdict is not None and not verdict.is_rival
