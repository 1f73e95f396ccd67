"""Holds what an open drive can do, and takes the drive out of service at its first real error.

A failed write or fsync is never tried again: the second fsync reports success for pages that were lost (Rebello et al.,
2020).
"""

from collections.abc import Callable
from pathlib import Path

import msgspec
import trio

from cluster.base.ids import DriveId
from cluster.base.supervision import Emit
from cluster.drives.drive import ANSWERING, FULL, DriveError, DriveFullError, DriveState
from cluster.drives.os_errors import ErrorClass, classify_error

_OUT = frozenset(DriveState) - ANSWERING


class DriveTakenOut(msgspec.Struct, frozen=True):
    """Event: a drive left service by itself."""

    drive: DriveId
    path: str
    state: DriveState
    reason: str


class DriveSpaceChanged(msgspec.Struct, frozen=True):
    """Event: a drive has run out of space or inodes, or has enough of them again."""

    drive: DriveId
    path: str
    state: DriveState
    reason: str


class DriveHealth:
    """The state of one open drive. All parts of the drive read it, and report errors to it."""

    def __init__(self, drive: DriveId, root: Path, emit: Emit) -> None:
        self._drive, self._root, self._emit = drive, root, emit
        self._when_out: tuple[Callable[[str], None], ...] = ()
        self.state, self.reason = DriveState.ACTIVE, ""
        self.out_of_service = trio.Event()  # `state` and `reason` say why

    def when_out(self, *calls: Callable[[str], None]) -> None:
        """Call these with the reason when the drive goes out of service: they end what waits for the drive."""
        self._when_out = calls

    def set_state(self, state: DriveState, reason: str) -> None:
        """Set what the drive can do."""
        self.state, self.reason = state, reason

    def take_out(self, state: DriveState, reason: str) -> None:
        """End the drive's service: the drive acknowledges nothing after this, and all waiting callers get an error."""
        if self.state in _OUT:
            return
        self.set_state(state, reason)
        for call in self._when_out:
            call(reason)
        self._emit(DriveTakenOut(self._drive, str(self._root), state, reason))
        self.out_of_service.set()

    def fail(self, reason: str) -> None:
        """Take the drive out after an error: it is FAULTY until it has been verified, or is replaced."""
        self.take_out(DriveState.FAULTY, reason)

    def set_fullness(self, state: DriveState, *, lacks_inodes: bool = False) -> None:
        """Set ACTIVE, READONLY or CROWDED, with advice for the operator, and log a change."""
        reason = ""
        if state is DriveState.CROWDED:
            reason = f"{self._root} is nearly out of space even for metadata: delete objects, or enlarge it"
        elif state in FULL:
            what = "has run out of inodes" if lacks_inodes else "is full"
            reason = f"{self._root} {what}: delete objects or add drives"
        if (state, reason) != (self.state, self.reason):
            self.set_state(state, reason)
            self._emit(DriveSpaceChanged(self._drive, str(self._root), state, reason))

    def handle_write_error(self, error: OSError) -> DriveError:
        """Change the state as a failed write of a shard demands. Returns the error for the caller of the write."""
        kind = classify_error(error)
        if kind is ErrorClass.FULL:
            if self.state is DriveState.ACTIVE:
                self.set_fullness(DriveState.READONLY)
            return DriveFullError(str(error))
        if kind is ErrorClass.BROKEN:
            self.fail(f"a write failed: {error}")
        return DriveError(str(error))
