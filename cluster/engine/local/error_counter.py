"""Records and logs the errors of a drive's disk, whether or not the drive is open."""

import errno
import os
from collections.abc import Callable
from pathlib import Path

import attrs
import msgspec

from cluster.base.ids import DriveId
from cluster.base.runtime import Runtime
from cluster.drives.disk_errors import DiskErrorKind, DiskErrors, ErrorHistory
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.space.ballast import BALLAST_FILE
from cluster.engine.os_errors import INDEX_DAMAGED, INDEX_UNAVAILABLE
from cluster.state.locations import DriveLocation

_EVENTS_PER_MINUTE = 10  # a dying disk must not flood the log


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
        now_ms = self._runtime.wall_ms()
        text = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
        external = self._find_external(place or text)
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

    def name_device(self, reason: str) -> str | None:
        """Returns the device that the reason for an outage concerns, if it is known."""
        external = self._find_external(reason)
        if external is None and INDEX_UNAVAILABLE in reason:
            return None
        device = external[1] if external else self.device
        return device or None

    def _find_external(self, what: str) -> tuple[Path, str] | None:
        """Returns `index_place` if a place or a reason concerns the index."""
        of_index = (INDEX_FILE, BALLAST_FILE, "the index ", INDEX_UNAVAILABLE)
        return self.index_place if what.startswith(of_index) else None

    def summarize(self) -> DiskErrors:
        """Returns the errors for the drive's status."""
        return self.history.summarize(self._runtime.wall_ms(), self.device)

    def summarize_index(self) -> DiskErrors | None:
        """Returns the errors that the drive has met on the disk of its external index, if it has one."""
        if self.index_place is None:
            return None
        _, device = self.index_place
        return self.index_history.summarize(self._runtime.wall_ms(), device)


def classify_outage(reason: str, attempted: DiskErrorKind) -> DiskErrorKind:
    """Returns the kind of error to count for an outage. Even a commit can fail on a page that it reads."""
    if not reason.startswith(INDEX_DAMAGED):
        return attempted
    return DiskErrorKind.READ if os.strerror(errno.EIO) in reason else DiskErrorKind.CHECKSUM
