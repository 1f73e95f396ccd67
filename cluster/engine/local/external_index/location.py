"""Finds the index of a drive, and makes sure that it is this drive's own. Everything here blocks.

If the index is external, meta.db in the drive is a symbolic link to it. Each move gives the index a directory with a
new name, so a leftover of an earlier move is never taken for it.
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from cluster.base.presence import is_symlink
from cluster.drives.drive import DriveError
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.medium import OWNER_FILE, can_read
from cluster.engine.local.opened_mark import OPENED_FILE
from cluster.engine.local.whereabouts import Whereabouts, is_copied, observe_drive
from cluster.engine.os_errors import INDEX_UNAVAILABLE, ErrorClass, classify_error, is_shortage
from cluster.state.durable_files import write_private

NEXT_INDEX = f"{INDEX_FILE}.new"  # the file or the link that is about to replace meta.db


class IndexUnavailableError(DriveError):
    """The external index of a drive is absent, is on a disk that fails, or belongs to another copy of the drive."""

    def __init__(self, why: str) -> None:
        super().__init__(f"{INDEX_UNAVAILABLE}: {why}")


class _Owner(msgspec.Struct, frozen=True):
    """The content of OWNER_FILE: where a drive and its index were when they were last used together."""

    drive: Whereabouts
    index: Whereabouts


_decoder = msgspec.json.Decoder(_Owner)


def has_external_index(root: Path) -> bool:
    """Returns whether the drive at `root` has its index elsewhere. Raises OSError."""
    return is_symlink(root / INDEX_FILE)


def find_index(root: Path, directories: Sequence[Path] = ()) -> Path:
    """Returns the directory that holds a drive's index, which is `root` unless the index is external.

    `directories` go before the target of the link, since the disk may be mounted elsewhere now, or may have been copied
    together with the drive. Raises IndexUnavailableError or OSError.
    """
    if not has_external_index(root):
        return root
    linked = (root / (root / INDEX_FILE).readlink()).parent
    problem = ""
    named = [directory / linked.name for directory in directories]
    named.sort(key=lambda place: place != linked)  # the link's target comes first if it is named
    for place in (*named, linked):
        try:
            (place / INDEX_FILE).stat()
            return place
        except OSError as error:
            if is_shortage(error):
                raise
            problem = f"{place} cannot be read ({error.strerror})"
    raise IndexUnavailableError(f"{problem}. Mount its disk")


def check_owner(root: Path, place: Path) -> None:
    """Raises IndexUnavailableError if a drive was copied without the external index at `place`, or OSError."""
    then = _read_owner(place)
    if then is None:
        return
    now = _observe(root, place)
    if is_copied(then.index, now.index) or _is_snapshot(then.index, now.index):
        return  # the index is a copy too, so the original does not use it
    if is_copied(then.drive, now.drive) or _is_snapshot(then.drive, now.drive):
        raise IndexUnavailableError(
            f"{place} belongs to the drive that was at {then.drive.path}, of which this is a copy. Copy the index "
            f"too, and name that copy among the index directories. If the original will never run again, delete "
            f"{place / OWNER_FILE} instead"
        )


def is_owner(root: Path, place: Path) -> bool:
    """Returns whether `place` was last used with this very drive, and not with a copy. Raises OSError."""
    then = _read_owner(place)
    now = observe_drive(root.resolve(), ())
    return then is not None and (then.drive.path, then.drive.inode) == (now.path, now.inode)


def record_owner(root: Path, place: Path) -> None:
    """Notes in `place` to which drive it belongs. Raises OSError."""
    now = _observe(root, place)
    if now != _read_owner(place):
        write_private(place / OWNER_FILE, msgspec.json.encode(now) + b"\n")


def attach_index(root: Path, place: Path, files: FileOps) -> None:
    """Makes a drive and an index that `check_owner` has accepted refer to each other. Raises as that does."""
    try:
        record_owner(root, place)
    except OSError as error:
        if classify_error(error) is not ErrorClass.FULL:
            raise
    if not can_read(place, files):
        raise IndexUnavailableError(f"the disk of {place} fails all reads. Mount it again")
    if (root / INDEX_FILE).readlink() != place / INDEX_FILE:
        prepare_link(root, place, files)
        switch_index(root, files)


def prepare_link(root: Path, place: Path, files: FileOps) -> None:
    """Creates NEXT_INDEX as a link to the index in `place`. Raises OSError."""
    files.unlink(root / NEXT_INDEX)
    (root / NEXT_INDEX).symlink_to(place / INDEX_FILE)
    files.sync_directory(root)


def switch_index(root: Path, files: FileOps) -> None:
    """Makes NEXT_INDEX the drive's index, atomically. After an OSError, either of the two may be in force."""
    files.replace(root / NEXT_INDEX, root / INDEX_FILE)
    files.sync_directory(root)


def _observe(root: Path, place: Path) -> _Owner:
    """Returns where the drive at `root` and its index in `place` are now."""
    return _Owner(observe_drive(root.resolve(), ()), observe_drive(place.resolve(), ()))


def _read_owner(place: Path) -> _Owner | None:
    """Returns the content of OWNER_FILE in `place`, or None if it is absent or damaged. Raises OSError."""
    try:
        return _decoder.decode((place / OWNER_FILE).read_bytes())
    except FileNotFoundError, msgspec.DecodeError, UnicodeDecodeError:
        return None
    except OSError as error:
        if classify_error(error) is not ErrorClass.BROKEN:
            raise
        return None


def _is_snapshot(then: Whereabouts, now: Whereabouts) -> bool:
    """Returns whether the original is still at the former path. Nothing else reveals a snapshot, which keeps inodes."""
    original = Path(then.path, OPENED_FILE)
    own = Path(now.path, OPENED_FILE)
    with suppress(OSError):
        return not original.samefile(own) and original.read_bytes() == own.read_bytes()
    return False
