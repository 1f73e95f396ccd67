"""Supervises one drive: opens it, and reopens it after a fault has cleared.

A drive may return after any length of time, provided that it still has every commit that it acknowledged. Its votes
then remain valid, and the other drives know what it has missed. DriveDirectory checks this on every open, and ADR 18
gives the safety argument. When a drive is reopened depends on its fault:

    missing, wrong   when its directory is back
    moving           when its index has been copied
    hung             when all its system calls have returned
    I/O error        when its whole index has been read back from the disk and verified
    corruption       as after an I/O error, but less often, and only until its index is renewed
    rollback         never; it is quarantined until it is replaced or a forced recovery readmits it

An I/O error that stays in the index while the rest of the disk works counts as corruption. Until the drive returns, its
shard files are served without the index, unless it hangs or its directory is not the right one (ADR 18).
"""

import errno
import math
import threading
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from pathlib import Path
from typing import Protocol, TypeVar

import apsw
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
from cluster.drive_lifecycle.quarantine import QuarantinedDrive
from cluster.drive_lifecycle.start_plan import Plan, Slot, find_drive
from cluster.drive_lifecycle.witnesses import SeenCommits, read_seen_commits, write_seen_commits
from cluster.drives.disk_errors import DiskErrorKind, ErrorHistory
from cluster.drives.drive import ANSWERING, DriveError, DriveState, DriveStatus
from cluster.engine.index.schema import IndexVersionError
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.drive import LocalDrive, open_local_drive
from cluster.engine.local.error_counter import ErrorCounter
from cluster.engine.local.external_index.location import IndexUnavailableError
from cluster.engine.local.external_index.move import name_place
from cluster.engine.local.file_system.block_devices import name_device
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.local.format import store_fault
from cluster.engine.local.health import DriveTakenOut
from cluster.engine.local.kinds.indexed_drive import IndexedDrive
from cluster.engine.local.kinds.lookup import find_drive_kind
from cluster.engine.local.kinds.storage import NO_SPACE_FOR_DELETES, DriveOpening
from cluster.engine.local.medium import can_read, can_write, has_bad_sector
from cluster.engine.local.settings import DriveSettings
from cluster.engine.local.shards.unindexed import UnindexedShards
from cluster.engine.os_errors import (
    INDEX_DAMAGED,
    ErrorClass,
    IndexFault,
    StorageFailure,
    classify_error,
    explain_index_error,
    is_write_error,
)
from cluster.engine.running_calls import DiskFaultInjector
from cluster.state.locations import DriveLocation, DriveUrl

_T = TypeVar("_T")
_NO_ACCESS = frozenset({errno.EROFS, errno.EACCES, errno.EPERM})
OPENING_ERRORS = (OSError, apsw.Error, IndexVersionError, DriveError)
_INDEX_ATTEMPTS = 3  # openings that fail on a working disk before the index is given up
_SHORTAGE_SECONDS = 0.5  # delay before retrying to start a thread
# A corrupt index is verified again after this time, or after this multiple of the time that its last opening took.
_RECHECK_SECONDS = 10.0
_RECHECK_FACTOR = 10
_LONGEST_RETRY_SECONDS = 60.0  # longest delay after a slow, failed verification
_NOTE_SECONDS = 2.0  # a slower disk stores the watermarks of the other drives in the background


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
    search_seconds: float
    is_needed: Callable[[DriveId], bool]

    def publish(self, drive: IndexedDrive | AbsentDrive) -> None:
        """Routes all further requests for the drive to this object."""
        ...

    def store_soon(self) -> None:
        """Has the errors of the drives saved in the background."""
        ...

    def compare_watermarks(self, drive: IndexedDrive) -> None:
        """Makes a drive leave service if it lacks a commit that another drive of the node has seen."""
        ...

    def hear_witness(self, witness: DriveId) -> None:
        """Makes the open drives leave service that lack a commit which this one has seen."""
        ...

    def find_witnesses(self, drive: DriveId) -> list[IndexedDrive | AbsentDrive]:
        """Returns the other drives, on which a rollback of this drive can be recorded."""
        ...

    async def forget_rollback(self, drive: DriveId) -> None:
        """Clears the drive's rollback mark from the drive lists stored on the node's drives."""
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
        if slot.state is DriveState.FAULTY:
            self.mark = FaultMark(FaultKind.ROLLBACK, slot.reason)
        self._acknowledged = owner.marks.acknowledged(self.drive_id)
        self.seen: SeenCommits = {}  # the watermarks of the other drives that this one has stored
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
        self._has_served = False  # then `acknowledged` is exact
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
        """The drive's fault, or None if it is in service or merely missing."""
        return self.mark.kind if self.mark is not None else None

    @property
    def acknowledged(self) -> int:
        """The commit number that the drive had reached when it last left service, or before the node started."""
        return self._acknowledged

    async def run(self) -> None:
        """Supervises the drive until cancelled. It can raise ConfigError, but only before `known` is set."""
        try:
            while True:
                is_present = self._slot.state is DriveState.ACTIVE
                if is_present and self.fault is not FaultKind.ROLLBACK:
                    await self._attempt()
                if self._move is not None:
                    await self._move_index(*self._move)
                    continue
                self.show()
                if self.fault is FaultKind.ROLLBACK:
                    await self._wait_until_taken_back()
                else:
                    self._announce_not_opened()
                    await self._wait_for_next_attempt()
        finally:
            self.injector.set(0.0)

    async def readmit(self) -> None:
        """Resets the flap penalty, tries to open the drive now, and waits for the result without a timeout."""
        self._damping.reset()
        self._hold_seconds = 0.0
        if not self._is_serving and self.fault is not FaultKind.ROLLBACK:
            self._attempt_requested.set()
            await self._attempt_ended.wait()

    async def store_seen(self, drive: LocalDrive, seen: SeenCommits) -> None:
        """Stores the watermarks of other drives on this one, which is in service. The next call repeats a failure."""

        def write() -> bool:
            # The file must not land on a bare mount point, or on another disk that is mounted there now.
            is_in_place = drive.directory.guard.check() is None
            if is_in_place:
                write_seen_commits(drive.directory.root, seen)
            return is_in_place

        if seen != self.seen:
            with trio.move_on_after(_NOTE_SECONDS), suppress(OSError):
                if await self._offload(write):
                    self.seen = seen

    def move_index(self, drive: LocalDrive, directory: Path | None) -> None:
        """Begins to move the index of this drive, which must be in service, into a directory or back to the drive."""
        root = drive.directory.root
        token = self._owner.runtime.rng.randbytes(4)
        target = name_place(directory, self.drive_id, token) if directory else root
        self._move = root, target
        drive.health.leave_for_move()

    async def _move_index(self, root: Path, target: Path) -> None:
        """Moves the index of the closed drive at `root` to `target`, and looks for the drive so that it reopens."""
        self._move = None
        progress = threading.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch_move, target, progress)
            await self._copy_index(root, target, progress.set)
            nursery.cancel_scope.cancel()
        self._slot = await self._find(self._slot)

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
            if self.mark is not None:
                raise DriveError(self.mark.reason)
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
        may_open = not self._is_serving and self.fault is not FaultKind.ROLLBACK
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
        if mark is not None:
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

    async def _attempt(self) -> None:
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

    async def _serve(self) -> None:
        """Does the work of `_attempt`. Raises ConfigError if the drive is locked, or too new for this version."""
        if not isinstance(self._slot.path, DriveUrl):
            self.errors.device = await self._offload(partial(name_device, self._slot.path))
            self.seen = await self._offload(partial(read_seen_commits, self._slot.path))
            self._owner.hear_witness(self.drive_id)
        begun = trio.current_time()
        drive = None
        self._retry_seconds = 0.0
        try:
            async with self._open(self._slot) as drive:
                self.index_away_since = None
                if drive.state in ANSWERING:
                    self._owner.compare_watermarks(drive)
                if drive.state in ANSWERING and not drive.storage.rollback:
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

        With `quarantine`, it is opened although it was rolled back, and its index is not verified.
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
        is_only_drive = len(owner.plan.slots) == 1 and not owner.settings.had_peers
        return open_local_drive(
            slot.path,
            owner.plan.origin,
            member,
            owner.runtime,
            settings=owner.settings,
            files=owner.files,
            injector=self.injector,
            acknowledged=acknowledged,
            unjournaled=owner.marks.unjournaled(self.drive_id),
            knows_last_commit=self._has_served and not quarantine,
            check_index=needs_index_check and not quarantine,
            is_alone=self._has_served or is_only_drive,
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
        self._owner.publish(drive)
        if self.known.is_set():
            self._emit(DriveReturned(drive.drive_id, str(drive.root)))
        self.known.set()
        self._end_attempt()
        await self._owner.marks.put(self.drive_id, None, self._emit)

    async def _leave_service(self, drive: IndexedDrive) -> None:
        """Replaces a drive that has left service by a placeholder, and records its fault, if it has one.

        A hang or an I/O error adds to the flap penalty. A corrupt index is rebuilt at once if the drive has a current
        journal.
        """
        self._is_serving = False
        self._acknowledged = drive.watermark.durable
        self._attempt_requested = trio.Event()
        self._slot = replace(self._slot, state=drive.state, reason=drive.reason)
        if drive.storage.rollback:
            # This invalidates all cached records, which may have come from this drive.
            self._owner.settings.on_write(RowKey(SYSTEM_BUCKET))
            await self._set_mark(FaultKind.ROLLBACK, drive.storage.rollback)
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
        if not await self._offload(partial(self._is_confined_to_index, error)):
            self._index_failures = 0
            return False
        self._index_failures += 1
        return self.fault is FaultKind.CORRUPTION or self._index_failures >= _INDEX_ATTEMPTS

    def _is_confined_to_index(self, error: Exception) -> bool:
        """Returns whether an opening has failed in the index, on a disk that reads and writes other files. Blocking."""
        root = self._slot.path
        files = self._owner.files
        if isinstance(root, DriveUrl) or not can_read(root, files):
            return False
        with suppress(OSError):
            if isinstance(error, apsw.IOError) or has_bad_sector(root / INDEX_FILE, files):
                return can_write(root, files)
        return False

    async def _set_mark(self, kind: FaultKind, reason: str) -> None:
        """Records the drive's fault, publishes it, and stores it in the state directory."""
        self.mark = FaultMark(kind, reason, self._acknowledged)
        self._slot = replace(self._slot, reason=reason)
        self.show()
        # A rollback is recorded on the drives instead. See `_store_rollback`.
        stored = None if kind is FaultKind.ROLLBACK else self.mark
        await self._owner.marks.put(self.drive_id, stored, self._emit)

    # -- rolled back

    async def _wait_until_taken_back(self) -> None:
        """Keeps the drive in quarantine whenever it can be opened, until a forced recovery readmits it."""
        owner = self._owner
        cleared = replace(self._slot.member, faulty="")
        if not owner.marks.is_given_up(self.drive_id):
            await self._store_rollback()
        while True:
            slot = await self._find(replace(self._slot, member=cleared))
            with suppress(*OPENING_ERRORS, ConfigError):  # the drive just stays out of service
                if slot.state is DriveState.ACTIVE and await self._quarantine(slot):
                    break
            self.show()
            self._announce_not_opened()
            await trio.sleep(owner.search_seconds)
        self._slot = slot
        self.mark = None
        self._acknowledged = 0

    async def _quarantine(self, slot: Slot) -> bool:
        """Exposes the drive to forced recovery. Returns True once it is readmitted, or False if its disk fails."""
        owner = self._owner
        async with self._open(slot, quarantine=True) as drive:
            owner.publish(QuarantinedDrive(drive, await self.describe().status(), self.shards))
            self._announce_not_opened()
            while drive.state in ANSWERING and not drive.is_readmitted:
                await trio.sleep(owner.search_seconds)
                await drive.check_location()
            is_readmitted = drive.is_readmitted
            if is_readmitted:
                await owner.forget_rollback(self.drive_id)
            self.show()
        await drive.wait_closed()
        return is_readmitted

    async def _store_rollback(self) -> None:
        """Records the rollback on the other drives, in case this drive also loses its own record of it."""
        owner = self._owner
        assert self.mark is not None
        while not self._slot.member.faulty:
            roots = [drive.root for drive in owner.find_witnesses(self.drive_id)]
            if not roots:
                return
            note = partial(store_fault, roots, self.drive_id, self.mark.reason, owner.files)
            with trio.CancelScope(shield=True):  # the mark must survive a shutdown
                if await self._offload(note):
                    return
            await trio.sleep(owner.search_seconds)

    # -- out of service

    async def _wait_for_next_attempt(self) -> None:
        """Waits until the drive may be reopened and its directory is present."""
        owner = self._owner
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
                self.show()
                self._end_attempt()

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

    async def _offload(self, work: Callable[[], _T]) -> _T:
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


def explain_opening_error(
    location: DriveLocation, error: Exception
) -> tuple[DriveState, StorageFailure]:
    """Returns the state of a drive that has failed to open, and the reason.

    The drive is FAULTY unless freeing space, mounting, fixing permissions or retrying could help.
    """
    if isinstance(error, IndexUnavailableError):
        advice = (
            "If the index is lost and other drives work, `storectl drive replace` makes a new one and keeps the shard "
            "files"
        )
        return DriveState.WRONG, StorageFailure(f"{error}. {advice}", IndexFault.UNAVAILABLE)
    if isinstance(error, apsw.Error):
        failure = explain_index_error(error, "opened")
    else:
        failure = StorageFailure(f"{location} cannot be opened: {error}")
    if isinstance(error, IndexVersionError):
        return DriveState.WRONG, failure
    if classify_error(error) is ErrorClass.FULL:
        return DriveState.EXHAUSTED, StorageFailure(f"{NO_SPACE_FOR_DELETES}: {failure.reason}")
    code = error.errno if isinstance(error, OSError) else None
    if code in _NO_ACCESS or isinstance(error, apsw.ReadOnlyError | apsw.CantOpenError):
        reason = f"{failure.reason}: give storectl read and write access to it"
        return DriveState.WRONG, replace(failure, reason=reason)
    if classify_error(error) is ErrorClass.TRANSIENT:
        return DriveState.MISSING, failure
    return DriveState.FAULTY, failure
