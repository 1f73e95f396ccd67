"""Finds and opens the drives in the directories that an operator lists, which may be from any nodes. All I/O blocks."""

import fcntl
import os
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import apsw
import attrs

from cluster.base.errors import ConfigError
from cluster.base.ids import ClusterId, DriveId
from cluster.drive_lifecycle.start_plan import inspect_directories
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.directory_lock import LOCK_FILE
from cluster.engine.local.external.location import IndexUnavailableError, find_index
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.format import DirectoryContent
from cluster.engine.local.index_damage.former_indexes import find_former_indexes
from cluster.engine.local.index_damage.journal.entries import JOURNAL_FILE, DamagedJournalError
from cluster.engine.local.index_damage.journal.replay import build_index
from cluster.layout.document import Layout
from cluster.offline.index import ReadOnlyIndex, UnreadableIndexError
from cluster.topology.agreement import read_copy


@attrs.frozen(kw_only=True, eq=False)
class OfflineDrive:
    """A drive that no node has open. It is read even if it is marked as faulty, because every read is verified."""

    path: Path
    drive: DriveId | None  # None if format.json is unreadable; only shard files are used then
    index: ReadOnlyIndex | None  # None if the index is unreadable
    is_marked: bool = False  # its sibling drives record that it has lost acknowledged commits


@attrs.frozen(kw_only=True)
class OfflineDrives:
    """The drives of one cluster that were found."""

    cluster: ClusterId
    drives: Sequence[OfflineDrive]
    problems: Sequence[str]  # one message for each directory that is not fully usable
    ancestors: Sequence[ClusterId] = ()  # see Layout

    @property
    def origin(self) -> ClusterId:
        """The id that the shard files name."""
        return (*self.ancestors, self.cluster)[0]

    def find_layout(self) -> Layout | None:
        """Returns the newest layout of which any drive has a readable copy, or None."""
        indexes = [drive.index for drive in self.drives if drive.index is not None]
        copies = [copy for index in indexes if (copy := read_copy(index.value("layout") or b""))]
        return max(copies, key=lambda layout: layout.epoch, default=None)


@contextmanager
def open_offline_drives(
    paths: Sequence[Path], index_directories: Sequence[Path] = ()
) -> Iterator[OfflineDrives]:
    """Opens the drives in these directories read-only, and locks them against nodes until the block exits.

    Raises:
        ConfigError: There is no drive, a running node has one open, or they belong to different clusters.
    """
    paths = list(dict.fromkeys(paths))
    inspected = inspect_directories(paths)
    clusters = {found.format.cluster: found.path for found in inspected if found.format is not None}
    problems = [
        f"{found.path} is not a readable drive: {found.detail or 'it is empty'}"
        for found in inspected
        if found.format is None
    ]
    if not clusters:
        raise ConfigError(f"no drive was found. {'; '.join(problems)}")
    if len(clusters) > 1:
        listed = ", ".join(f"{path} ({cluster.hex()[:8]})" for cluster, path in clusters.items())
        raise ConfigError(
            f"these drives belong to different clusters: {listed}. List the drives of only one"
        )
    marked = {
        m.drive for found in inspected if found.format for m in found.format.members if m.faulty
    }
    with ExitStack() as stack:
        drives = []
        for path, found in zip(paths, inspected, strict=True):
            if found.format is None and found.content is not DirectoryContent.DAMAGED:
                continue
            _lock(path, stack)
            index = None
            try:
                index = _open_index(path, index_directories, stack)
            except (UnreadableIndexError, IndexUnavailableError, OSError) as error:
                problems.append(f"the index of {found.path} cannot be read: {error}")
            drive = found.format.drive if found.format is not None else None
            drives.append(
                OfflineDrive(path=path, drive=drive, index=index, is_marked=drive in marked)
            )
            try:
                drives += replay_journal(drives[-1], stack)
            except UnreadableIndexError as error:
                problems.append(str(error))
            for former, place in find_former_indexes(path).items():
                with suppress(UnreadableIndexError, IndexUnavailableError, OSError):
                    index = _open_index(place, index_directories, stack)
                    drives.append(
                        OfflineDrive(path=place, drive=former, index=index, is_marked=True)
                    )
        form = next(found.format for found in inspected if found.format)
        yield OfflineDrives(
            cluster=form.cluster, drives=drives, problems=problems, ancestors=form.ancestors
        )


def replay_journal(drive: OfflineDrive, stack: ExitStack) -> list[OfflineDrive]:
    """Returns a temporary drive with the rows of a drive's journal, if it has one and its index is damaged.

    It lasts as long as `stack`. It may lack commits, so it only adds to the real one. Raises UnreadableIndexError.
    """
    journal = drive.path / JOURNAL_FILE
    try:
        has_journal = journal.exists() and journal.stat().st_size
        if not has_journal or (drive.index is not None and not drive.index.find_damage()):
            return []
        place = Path(stack.enter_context(TemporaryDirectory(prefix="storectl-")))
        build_index(drive.path, place / INDEX_FILE, FileOps())
        index = _open_index(place, (), stack)
    except (DamagedJournalError, UnreadableIndexError, OSError, apsw.Error) as error:
        raise UnreadableIndexError(
            f"the journal of {drive.path} cannot be replayed into TMPDIR: {error}"
        ) from error
    return [OfflineDrive(path=place, drive=drive.drive, index=index, is_marked=True)]


def _open_index(root: Path, directories: Sequence[Path], stack: ExitStack) -> ReadOnlyIndex:
    if (place := find_index(root, directories)) != root:
        _lock(place, stack)
    return stack.enter_context(closing(ReadOnlyIndex(place)))


def _lock(root: Path, stack: ExitStack) -> None:
    """Takes a shared lock on the drive, which needs no write access. Raises ConfigError if a node has it."""
    try:
        fd = os.open(root / LOCK_FILE, os.O_RDONLY | os.O_CLOEXEC)
        stack.callback(os.close, fd)
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        raise ConfigError(f"{root} is in use by a running node: stop the node first") from None
    except OSError:
        return  # no node can be using a drive whose lock file is missing or unreadable
