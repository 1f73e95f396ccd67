"""Holds the external index of an open drive. Everything here blocks."""

from contextlib import ExitStack
from pathlib import Path

from cluster.base.ids import DriveId
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.directory_lock import DriveLock, check_file_system
from cluster.engine.local.external_index.location import (
    IndexUnavailableError,
    attach_index,
    check_owner,
)
from cluster.engine.local.file_system.block_devices import name_device
from cluster.engine.local.file_system.file_ops import FileOps, make_private
from cluster.engine.local.notes import (
    COMMIT_NOTE,
    LAYOUT_NOTE,
    read_note,
    write_note,
)
from cluster.engine.local.opened_mark import mark_opened
from cluster.engine.os_errors import ErrorClass, classify_error, is_shortage


class ExternalIndex:
    """The locked directory `place` with the index of the drive at `root`.

    Raises:
        IndexUnavailableError: It cannot be used.
        ConfigError: Another process has locked it.
        OSError: The drive's own disk fails, or the process lacks resources.
    """

    def __init__(self, root: Path, place: Path, drive: DriveId, files: FileOps) -> None:
        self._root = root
        self._place = place
        self._noted = dict[str, bytes]()
        self.acknowledged = int(read_note(root, COMMIT_NOTE) or 0)
        mark_opened(root, drive)
        files.sync_directory(root)  # the process may have died before the link was durable
        with ExitStack() as on_error:
            try:
                mark_opened(place, drive)
                check_owner(root, place)
                self.release = DriveLock(place).release
                on_error.callback(self.release)
                attach_index(root, place, files)
                self._identity = self._identify()
                self.disk = files.disk_id(place)
            except OSError as error:
                if is_shortage(error):
                    raise
                raise IndexUnavailableError(
                    f"{place} cannot be used ({error.strerror}). Mount its disk for writing"
                ) from error
            make_private(place)
            self.device = name_device(place)
            on_error.pop_all()

    def adopt_index(self, *, is_restored: bool) -> None:
        """Accepts the present index file as the one to watch, since the opening may have rebuilt it.

        With `is_restored`, it is from a backup, and may lack the commit that the drive has noted.
        """
        self._identity = self._identify()
        if is_restored:
            self.acknowledged = 0

    def check(self) -> str:
        """Says why the index is no longer the one that was opened, or returns "". Raises OSError in a shortage."""
        try:
            check_file_system(self._place)
            if self._identify() == self._identity:
                return ""
        except OSError as error:
            if is_shortage(error):
                raise
        return str(IndexUnavailableError(f"{self._place} is gone. Mount its disk"))

    def note(self, commit: int, layout: bytes) -> None:
        """Notes a durable commit and the layout on the drive, unless that is full. Raises OSError."""
        for name, content in (
            (COMMIT_NOTE, b"%d" % max(commit, self.acknowledged)),
            (LAYOUT_NOTE, layout),
        ):
            try:
                if content != self._noted.get(name):
                    write_note(self._root, name, content)
                    self._noted[name] = content
            except OSError as error:
                if classify_error(error) is not ErrorClass.FULL:
                    raise

    def _identify(self) -> tuple[int, int]:
        """Returns the device and the inode of the index file. Raises OSError."""
        status = (self._place / INDEX_FILE).stat()
        return status.st_dev, status.st_ino
