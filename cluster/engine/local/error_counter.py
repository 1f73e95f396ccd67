"""Records and logs the errors of a drive's disk, whether or not the drive is open."""

from collections.abc import Callable
from pathlib import Path

import attrs
import msgspec

from cluster.base.ids import DriveId
from cluster.base.runtime import Runtime
from cluster.drives.disk_errors import DiskErrorKind, DiskErrors, ErrorHistory
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.space.ballast import BALLAST_FILE
from cluster.engine.os_errors import IndexFault, StorageFailure
from cluster.state.locations import DriveLocation

_EVENTS_PER_MINUTE = 10  # a dying disk must not flood the log
# Even a commit can fail on a page that it reads.
_DAMAGE_KINDS: dict[IndexFault | None, DiskErrorKind] = {
    IndexFault.CORRUPT: DiskErrorKind.CHECKSUM,
    IndexFault.UNREADABLE: DiskErrorKind.READ,
}


class DiskErrorCounted(msgspec.Struct, frozen=True):
    """Event: a disk has failed a read or a write, or has returned wrong bytes. At most ten a minute per drive."""

    drive: DriveId
    path: str
    device: str | None
    kind: DiskErrorKind
    place: str | None
    error: str
    total: int  # the errors of all kinds


@attrs.define
class ErrorCounter:
    """The errors of one drive. It outlives each opening of the drive, and belongs to the Trio thread."""

    _drive: DriveId
    _runtime: Runtime
    history: ErrorHistory = attrs.field(factory=ErrorHistory)
    _on_counted: Callable[[], object] = lambda: None
    device: str = ""  # see DiskErrors
    index_place: tuple[Path, str] | None = None  # the directory and the device of an external index
    index_history: ErrorHistory = attrs.field(factory=ErrorHistory)  # the errors of that device
    _minute: int = attrs.field(default=0, init=False)
    _events: int = attrs.field(default=0, init=False)  # in that minute

    def add(
        self, root: DriveLocation, kind: DiskErrorKind, place: str, error: Exception | str
    ) -> None:
        """Counts an error of the drive at `root`, or of the disk of its external index, and emits an event for it.

        `place` names what is damaged, and counts only once, however often it is met. An error without a place always
        counts. The events are limited to ten a minute.
        """
        text = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
        is_in_index = place.startswith((INDEX_FILE, BALLAST_FILE))
        self._count(root, kind, place, text, is_in_index=is_in_index)

    def add_failure(
        self, root: DriveLocation, failure: StorageFailure, attempted: DiskErrorKind
    ) -> None:
        """Counts the failure of a read or a write that takes the drive out of service, or keeps it out."""
        kind = _DAMAGE_KINDS.get(failure.index_fault, attempted)
        self._count(root, kind, "", failure.reason, is_in_index=failure.index_fault is not None)

    def _count(
        self, root: DriveLocation, kind: DiskErrorKind, place: str, text: str, *, is_in_index: bool
    ) -> None:
        now_ms = self._runtime.wall_ms()
        external = self.index_place if is_in_index else None
        before = self.index_history if external else self.history
        history = before.add(kind, place, f"{place}: {text}" if place else text, now_ms)
        if external:
            self.index_history = history
        else:
            self.history = history
        if before.knows(place, now_ms):
            return
        self._on_counted()
        minute = now_ms // 60_000
        if minute != self._minute:
            self._minute = minute
            self._events = 0
        self._events += 1
        if self._events <= _EVENTS_PER_MINUTE:
            path, device = external or (root, self.device)
            total = sum(history.counts.values())
            self._runtime.emit(
                DiskErrorCounted(
                    self._drive, str(path), device or None, kind, place or None, text, total
                )
            )

    def name_device(self, index_fault: IndexFault | None) -> str | None:
        """Returns the device that an outage concerns, if it is known."""
        if index_fault is not None and self.index_place is not None:
            _, device = self.index_place
            return device or None
        if index_fault is IndexFault.UNAVAILABLE:
            return None
        return self.device or None

    def summarize(self) -> DiskErrors:
        """Returns the errors for the drive's status."""
        return self.history.summarize(self._runtime.wall_ms(), self.device)

    def summarize_index(self) -> DiskErrors | None:
        """Returns the errors that the drive has met on the disk of its external index, if it has one."""
        if self.index_place is None:
            return None
        _, device = self.index_place
        return self.index_history.summarize(self._runtime.wall_ms(), device)
