"""Finds and opens the drives in the directories that an operator lists, which may be from any nodes. All I/O blocks."""

import fcntl
import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import apsw
import attrs

from cluster.base.errors import ConfigError
from cluster.base.ids import ClusterId, DriveId
from cluster.base.presence import has_content
from cluster.drive_lifecycle.start_plan import inspect_directories
from cluster.engine.index.group_commit import COMMIT_SEQ
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.external_index.location import IndexUnavailableError, find_index
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.format import DirectoryContent, Format, FoundDirectory
from cluster.engine.local.index_damage.former_indexes import find_former_indexes
from cluster.engine.local.index_damage.journal.entries import JOURNAL_FILE, DamagedJournalError
from cluster.engine.local.index_damage.journal.replay import build_index
from cluster.engine.local.ownership import LOCK_FILE
from cluster.layout.document import Layout
from cluster.layout.levels import check_upgraded
from cluster.offline.index import ReadOnlyIndex, UnreadableIndexError
from cluster.standing.drive_notes import read_testimony
from cluster.standing.rule import NO_TESTIMONY, Testimony, choose_layout, judge
from cluster.topology.agreement import read_copy


@attrs.frozen(kw_only=True, eq=False)
class OfflineDrive:
    """A drive that no node has open. It is read even if it is marked as faulty, because every read is verified."""

    path: Path
    drive: DriveId | None  # None if format.json is unreadable; only shard files are used then
    index: ReadOnlyIndex | None  # None if the index is unreadable
    is_marked: bool = False  # it has ended, or may be outdated for another reason


@attrs.frozen(kw_only=True)
class OfflineDrives:
    """The drives of one cluster that were found."""

    cluster: ClusterId
    drives: Sequence[OfflineDrive]
    problems: Sequence[str]  # one message for each directory that is not fully usable
    ancestors: Sequence[ClusterId] = ()  # the clusters from which it was forked, oldest first

    @property
    def origin(self) -> ClusterId:
        """The id of the cluster before any fork, which is the one that the shard files name."""
        return (*self.ancestors, self.cluster)[0]

    def find_layout(self) -> Layout | None:
        """See `find_offline_layout`."""
        return find_offline_layout(self.drives)


def find_offline_layout(drives: Sequence[OfflineDrive]) -> Layout | None:
    """Returns the layout that the drives supply, or None if none has a readable copy. Raises FeatureLevelError."""
    believed: list[Layout] = []
    others: list[Layout] = []
    for drive in drives:
        if drive.index is not None and (layout := read_copy(drive.index.value("layout") or b"")):
            (others if drive.is_marked else believed).append(layout)
    chosen = choose_layout(believed, others)
    if chosen is not None:
        check_upgraded(chosen.feature_level)
    return chosen


def find_ended(formats: Mapping[Path, Format], outside: Testimony = NO_TESTIMONY) -> set[DriveId]:
    """Returns those of these drives that have ended. Raises ConfigError if two of them have ended each other."""
    held = {form.drive: read_testimony(path) for path, form in formats.items()}
    verdicts = {path: judge(form.drive, outside, held) for path, form in formats.items()}
    rivals = [str(path) for path, verdict in verdicts.items() if verdict and verdict.is_rival]
    if rivals:
        raise ConfigError(
            f"{', '.join(rivals)} have two histories, each of which has gone on without the other: list only the "
            "drives of one"
        )
    return {formats[path].drive for path, verdict in verdicts.items() if verdict}


@contextmanager
def open_offline_drives(
    paths: Sequence[Path], index_directories: Sequence[Path] = (), outside: Testimony = NO_TESTIMONY
) -> Iterator[OfflineDrives]:
    """Opens the drives in these directories read-only, and locks them against nodes until the block exits.

    `outside` is what a state directory holds about them.

    Raises:
        ConfigError: There is no drive, a running node has one open, or they belong to different clusters.
    """
    paths = list(dict.fromkeys(paths))
    inspected = inspect_directories(paths)
    problems = [
        f"{directory.path} is not a readable drive: {directory.detail or 'it is empty'}"
        for directory in inspected
        if directory.format is None
    ]
    formats = [directory.format for directory in inspected if directory.format is not None]
    if not formats:
        raise ConfigError(f"no drive was found. {'; '.join(problems)}")
    _require_one_cluster(inspected)
    by_path = {
        path: found.format for path, found in zip(paths, inspected, strict=True) if found.format
    }
    marked = find_ended(by_path, outside)
    with ExitStack() as stack:
        opener = _DriveOpener(index_directories, marked, stack, problems)
        for path, directory in zip(paths, inspected, strict=True):
            if directory.format is not None:
                opener.open(path, directory.format.drive)
            elif directory.content is DirectoryContent.DAMAGED:
                opener.open(path, None)
        problems += [
            f"{drive.path} lacks later changes, so it may have deleted and outdated objects"
            for drive in opener.drives
            if drive.path in by_path and (drive.is_marked or _is_behind(drive, outside))
        ]
        yield OfflineDrives(
            cluster=formats[0].cluster,
            drives=opener.drives,
            problems=problems,
            ancestors=formats[0].ancestors,
        )


def _is_behind(drive: OfflineDrive, outside: Testimony) -> bool:
    """Returns whether the index of a drive lacks a commit that a witness has seen."""
    watermark = outside.watermarks.get(drive.drive or b"")
    if watermark is None or drive.index is None:
        return False
    return int(drive.index.value(COMMIT_SEQ) or 0) < watermark.durable


def _require_one_cluster(inspected: Sequence[FoundDirectory]) -> None:
    """Raises ConfigError if the directories hold drives of several clusters."""
    clusters = {
        directory.format.cluster: directory.path for directory in inspected if directory.format
    }
    if len(clusters) > 1:
        listed = ", ".join(f"{path} ({cluster.hex()[:8]})" for cluster, path in clusters.items())
        raise ConfigError(
            f"these drives belong to different clusters: {listed}. List the drives of only one"
        )


@attrs.frozen
class _DriveOpener:
    """Collects the drives of several directories, and appends to `problems` what it cannot read."""

    _index_directories: Sequence[Path]
    _marked: Collection[DriveId]
    _stack: ExitStack
    _problems: list[str]
    drives: list[OfflineDrive] = attrs.field(factory=list, init=False)

    def open(self, path: Path, drive_id: DriveId | None) -> None:
        """Adds the drive in a directory. `drive_id` is None if its format.json is unreadable.

        Its journal, and the indexes that the node has set aside there, may have rows that its index has lost. They are
        added as further drives, and are marked because they may be outdated.
        """
        _lock(path, self._stack)
        index = None
        try:
            index = _open_index(path, self._index_directories, self._stack)
        except (UnreadableIndexError, IndexUnavailableError, OSError) as error:
            self._problems.append(f"the index of {path} cannot be read: {error}")
        drive = OfflineDrive(
            path=path, drive=drive_id, index=index, is_marked=drive_id in self._marked
        )
        self.drives.append(drive)
        try:
            self.drives.extend(replay_journal(drive, self._stack))
        except UnreadableIndexError as error:
            self._problems.append(str(error))
        for former_id, place in find_former_indexes(path).items():
            with suppress(UnreadableIndexError, IndexUnavailableError, OSError):
                index = _open_index(place, self._index_directories, self._stack)
                self.drives.append(
                    OfflineDrive(path=place, drive=former_id, index=index, is_marked=True)
                )


def replay_journal(drive: OfflineDrive, stack: ExitStack) -> list[OfflineDrive]:
    """Returns a temporary drive with the rows of a drive's journal, if it has one and its index is damaged.

    It lasts as long as `stack`. It may lack commits, so it only adds to the real one. Raises UnreadableIndexError.
    """
    journal = drive.path / JOURNAL_FILE
    try:
        has_journal = has_content(journal)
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
    """Opens the index of the drive at `root` for as long as `stack` lasts. An external index is locked, too."""
    place = find_index(root, directories)
    if place != root:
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
