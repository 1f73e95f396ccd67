"""Tracks the state of an open drive, and takes it out of service at its first I/O error (I14).

A failed write or fsync is never retried, because a second fsync can report success for pages that were lost (Rebello et
al., "Can Applications Recover from fsync Failures?", 2020).
"""

import math
from collections.abc import Callable
from pathlib import Path

import msgspec
import trio

from cluster.base.ids import DriveId
from cluster.base.supervision import Emit
from cluster.drives.disk_errors import DiskErrorKind
from cluster.drives.drive import ANSWERING, FULL, DriveError, DriveFullError, DriveState
from cluster.engine.local.error_counter import ErrorCounter
from cluster.engine.os_errors import ErrorClass, IndexFault, StorageFailure, classify_error
from cluster.state.locations import DriveLocation

_OUT = frozenset(DriveState) - ANSWERING
_DAMAGE_EVENT_SECONDS = 10.0  # a disk that has lost a million files must not flood the log


class DriveTakenOut(msgspec.Struct, frozen=True):
    """Event: a drive has left service because of a fault."""

    drive: DriveId
    path: str
    state: DriveState
    reason: str
    device: str | None = None


class DriveSpaceChanged(msgspec.Struct, frozen=True):
    """Event: a drive has run out of space or inodes, or has enough of them again."""

    drive: DriveId
    path: str
    state: DriveState
    reason: str


class ShardDamaged(msgspec.Struct, frozen=True):
    """Event: a shard was found corrupt or missing, and is queued for repair. At most one in ten seconds per drive."""

    drive: DriveId
    path: str
    reason: str
    total: int  # such findings since the drive was opened


class DriveHealth:
    """The state of one open drive. All parts of the drive read it, and report errors to it."""

    def __init__(
        self, drive: DriveId, root: DriveLocation, emit: Emit, errors: ErrorCounter
    ) -> None:
        self.errors = errors
        self._drive = drive
        self._root = root
        self._emit = emit
        self._when_out: tuple[Callable[[str], None], ...] = ()
        self.state = DriveState.ACTIVE
        self.reason = ""
        self.index_fault: IndexFault | None = None  # if that has taken the drive out of service
        self.out_of_service = trio.Event()  # `state` and `reason` say why
        self.on_change: Callable[[], None] = lambda: None  # of the state, or any new error
        self._damaged = 0
        self._damage_reported_at = -math.inf

    def when_out(self, *calls: Callable[[str], None]) -> None:
        """Adds callbacks that fail pending work. They receive the reason when the drive leaves service."""
        self._when_out += calls

    def set_state(self, state: DriveState, reason: str) -> None:
        """Sets the state and its reason, without emitting an event."""
        self.state = state
        self.reason = reason
        self.on_change()

    def take_out(
        self, state: DriveState, reason: str, index_fault: IndexFault | None = None
    ) -> None:
        """Takes the drive out of service. It acknowledges nothing afterwards, and all waiting callers get an error."""
        if self.state in _OUT:
            return
        self.index_fault = index_fault
        self._leave(state, reason)
        device = self.errors.name_device(index_fault)
        self._emit(DriveTakenOut(self._drive, str(self._root), state, reason, device))

    def leave_for_move(self) -> None:
        """Takes the drive out of service as `take_out` does, but reports no fault."""
        self._leave(DriveState.MOVING, "its index is being moved; the drive returns by itself")

    def _leave(self, state: DriveState, reason: str) -> None:
        """Sets the state, fails all pending work, and wakes the task that supervises the drive."""
        self.set_state(state, reason)
        for call in self._when_out:
            call(reason)
        self.out_of_service.set()

    def fail(self, failure: StorageFailure, kind: DiskErrorKind | None = None) -> None:
        """Takes the drive out of service as FAULTY, which it remains until it is verified or replaced.

        With `kind`, this counts as one error of the disk, however many calls fail together.
        """
        if kind is not None and self.state not in _OUT:
            self.errors.add_failure(self._root, failure, kind)
        self.take_out(DriveState.FAULTY, failure.reason, failure.index_fault)

    def report_error(self, kind: DiskErrorKind, place: str, error: Exception | str) -> None:
        """Counts and logs an error of the disk, without changing the drive's state. Call it on the Trio thread.

        `place` names what is damaged within the drive, such as "format.json" or "meta.db page 17". A place counts only
        once, however often it is met. An error without a place always counts.
        """
        self.errors.add(self._root, kind, place, error)
        self.on_change()

    def set_fullness(
        self, state: DriveState, *, lacks_inodes: bool = False, index: Path | None = None
    ) -> None:
        """Sets ACTIVE, READONLY or OUT_OF_SPACE with advice for the operator, and emits an event on a change.

        `index` is the directory of an external index, if that is what is full.
        """
        reason = ""
        if index is not None:
            reason = (
                f"{index}, which holds the index of {self._root}, is full: delete objects, or use `storectl "
                "drive move-index`"
            )
        elif state is DriveState.OUT_OF_SPACE:
            reason = f"{self._root} is nearly out of space even for metadata: delete objects or add drives"
        elif state in FULL:
            what = "has run out of inodes" if lacks_inodes else "is full"
            reason = f"{self._root} {what}: delete objects or add drives"
        if (state, reason) != (self.state, self.reason):
            self.set_state(state, reason)
            self._emit(DriveSpaceChanged(self._drive, str(self._root), state, reason))

    def report_damage(self, reason: str) -> None:
        """Counts a shard that could not be read, and emits an event unless there has just been one."""
        self._damaged += 1
        if trio.current_time() - self._damage_reported_at >= _DAMAGE_EVENT_SECONDS:
            self._damage_reported_at = trio.current_time()
            self._emit(ShardDamaged(self._drive, str(self._root), reason, self._damaged))

    def handle_write_error(self, error: OSError) -> DriveError:
        """Updates the state after a failed shard write, and returns the error to raise to the writer."""
        kind = classify_error(error)
        if kind is ErrorClass.FULL:
            if self.state is DriveState.ACTIVE:
                self.set_fullness(DriveState.READONLY)
            return DriveFullError(str(error))
        if kind is ErrorClass.BROKEN:
            self.fail(StorageFailure(f"a write failed: {error}"), DiskErrorKind.WRITE)
        return DriveError(str(error))
