"""Turns the copied drives and the state directory of one node into a node of a fork. All I/O blocks.

Only format.json, the record of each drive's whereabouts and the state directory change. The fork's identity is first
stored in FORK_FILE, which keeps the node from starting, and lets a repeated command finish the same fork. That file is
removed last.
"""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import attrs
import trio
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import ClusterId, DriveId
from cluster.base.presence import exists
from cluster.drive_lifecycle.start_plan import inspect_directories
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.directory_lock import DriveLock
from cluster.engine.local.external_index.location import (
    IndexUnavailableError,
    attach_index,
    check_owner,
    find_index,
)
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.format import Format, NodeDrive, write_format
from cluster.engine.local.index_damage.journal.entries import JOURNAL_FILE
from cluster.engine.local.whereabouts import WHEREABOUTS_FILE, read_whereabouts
from cluster.layout.document import Layout
from cluster.offline.drives import OfflineDrive, find_ended, find_offline_layout, replay_journal
from cluster.offline.index import ReadOnlyIndex, UnreadableIndexError
from cluster.offline.keys import KeyEvidence, read_key_evidence
from cluster.standing.conversion import OLD_PEERS_FILE
from cluster.standing.drive_notes import forget_watermarks
from cluster.state.backup import Backup
from cluster.state.directory import (
    ADMISSION_FILE,
    AUTHORITY_FILE,
    CERTIFICATE_FILE,
    CERTIFICATE_KEY_FILE,
    ENDPOINT_FILE,
    FORK_FILE,
    LAST_BACKUP_FILE,
    MARKS_FILE,
    ROTATING_AUTHORITY_FILES,
    STANDING_FILE,
    NodeRecord,
    StateDirectory,
)
from cluster.state.durable_files import create_directory, sync_directory
from cluster.state.fork_identity import ForkIdentity, read_fork_identity, write_fork_identity
from cluster.state.key_shares import combine_shares
from cluster.state.mirror import write_mirrored
from cluster.state.ownership import require_own_directory
from cluster.transport.tls.identity import Authority

# The watermarks of the parent may be newer than the copies of the drives, which would then count as rolled back.
_FILES_OF_THE_PARENT = (
    CERTIFICATE_FILE,
    CERTIFICATE_KEY_FILE,
    ADMISSION_FILE,
    ENDPOINT_FILE,
    LAST_BACKUP_FILE,
    MARKS_FILE,
    STANDING_FILE,
    OLD_PEERS_FILE,
    *ROTATING_AUTHORITY_FILES,
)


@attrs.frozen(kw_only=True)
class CopiedNode:
    """The drives and the state directory of one node, as found. Some of them may belong to a fork already.

    Attributes:
        formats: The format.json of each drive.
        indexes: The directory of each drive's index.
        layout: The newest layout on the drives.
        evidence: What the drives tell about the master key.
        state: The state directory, which need not exist.
        record: The content of its node.json.
    """

    formats: Mapping[Path, Format]
    indexes: Mapping[Path, Path]
    layout: Layout
    evidence: KeyEvidence
    state: StateDirectory
    record: NodeRecord | None

    @property
    def newest(self) -> Format:
        """The format with the most ancestors, and among those with the latest list of drives."""
        return max(
            self.formats.values(),
            key=lambda drive_format: (len(drive_format.ancestors), drive_format.revision),
        )

    @property
    def left_out(self) -> list[NodeDrive]:
        """The drives of the node that were not named."""
        named = {drive_format.drive for drive_format in self.formats.values()}
        return [member for member in self.newest.members if member.drive not in named]

    def find_unmoved(self, identity: ForkIdentity) -> list[Path]:
        """Returns the drives that have yet to be forked, and are at a path at which the original node has had them."""
        unforked = {
            path: drive_format
            for path, drive_format in self.formats.items()
            if drive_format.cluster != identity.cluster
        }
        # All paths count for every drive, because drives may swap their mount points.
        original_paths: set[str] = set()
        for path, drive_format in unforked.items():
            original_paths.update(member.path for member in drive_format.members)
            if whereabouts := read_whereabouts(path):
                original_paths.add(whereabouts.path)
        if self.record and self.record.cluster != identity.cluster:
            original_paths.update(map(str, self.record.drives.values()))
        resolved = {os.path.realpath(path) for path in original_paths if path}
        return [path for path in unforked if os.path.realpath(path) in resolved]

    def may_have_original_state(self, identity: ForkIdentity) -> bool:
        """Returns whether the state directory may be the very one with which a node of the parent has last run."""
        record = self.record
        if record is None or record.cluster != identity.parent or self.find_interrupted():
            return False
        if record.directory is None:  # no node has run with it
            return False
        present = self.state.locate()
        # A container has the same directory at another path.
        return present.path == record.directory.path or present.inode == record.directory.inode

    def find_interrupted(self) -> ForkIdentity | None:
        """Returns the identity with which an interrupted command has begun, if any. Raises ConfigError."""
        path = self.state.path / FORK_FILE
        return read_fork_identity(path) if exists(path) else None

    def find_own_identity(self) -> ForkIdentity | None:
        """Returns the identity of the fork to which the state directory and some of the drives belong, if any."""
        drive_format = self.newest
        authority = self.state.read_authority()
        if not (drive_format.ancestors and authority and self.record):
            return None
        if self.record.cluster != drive_format.cluster:
            return None
        return ForkIdentity(
            cluster=drive_format.cluster,
            ancestors=drive_format.ancestors,
            authority=Authority(*authority),
        )

    def is_forked(self, identity: ForkIdentity) -> bool:
        """Returns whether nothing is left to do for this identity."""
        clusters = {drive_format.cluster for drive_format in self.formats.values()}
        if clusters != {identity.cluster} or self.find_own_identity() != identity:
            return False
        return self._has_usable_key() and self.find_interrupted() is None

    def _has_usable_key(self) -> bool:
        """Returns whether the state directory has a master key that may fit the drives, or names a key server."""
        state = self.state
        if state.has_key_server:
            return True
        return state.has_key and not self.evidence.describe_mismatch(state.list_keys())

    def check(self, identity: ForkIdentity, backup: Backup | None) -> None:
        """Raises ConfigError unless all parts belong to the fork or to its parent, and the master key is at hand."""
        self._check_clusters(identity, backup)
        if backup is not None:
            self._check_state_accepts(backup, identity)
        elif not (self.state.has_key or self.state.has_key_server):
            raise ConfigError(
                f"{self.state.path} does not hold the master key: name a copy of the node's state directory, or the "
                "file of `storectl cluster backup` with --backup"
            )

    def _check_clusters(self, identity: ForkIdentity, backup: Backup | None) -> None:
        """Raises ConfigError if a drive, the state directory or the backup is of an unrelated cluster."""
        related = {identity.parent, identity.cluster}
        state = self.state
        fork = f"the fork is one of cluster {identity.parent.hex()[:8]}"
        for path, drive_format in self.formats.items():
            if drive_format.cluster not in related:
                raise ConfigError(
                    f"{path} belongs to cluster {drive_format.cluster.hex()[:8]}, but {fork}: name only its copies"
                )
        if not self._has_state_of(related):
            raise ConfigError(
                f"{state.path} is the state directory of another node or cluster: name a copy of this node's, or a "
                "new directory together with --backup"
            )
        if backup is not None and backup.cluster not in {*identity.ancestors, identity.cluster}:
            raise ConfigError(f"the backup is of cluster {backup.cluster.hex()[:8]}, but {fork}")

    def _check_state_accepts(self, backup: Backup, identity: ForkIdentity) -> None:
        """Raises ConfigError if the state directory has a key of its own, so that no backup should be needed."""
        state = self.state
        if state.has_key and state.read_key() not in backup.master_keys:
            raise ConfigError(
                f"{state.key_path} holds a different master key than the backup: leave out --backup, or name a new "
                "state directory"
            )
        is_parents = self.record is not None and self.record.cluster == identity.parent
        has_key = state.has_key or state.has_key_server
        if is_parents and has_key and not self.find_interrupted():
            raise ConfigError(
                f"{state.path} may be the state directory of the original, which could not start afterwards. Name a "
                "new directory. If this one is a copy, leave out --backup"
            )

    def check_key(self, backup: Backup | None) -> str:
        """Raises ConfigError if the drives show that the fork could not decrypt their secrets.

        Returns a warning if it can do so only with the key's shares on the drives, and otherwise "".
        """
        if backup is None and self.state.has_key_server:
            return ""
        keys = self.state.list_keys() if backup is None else backup.master_keys
        mismatch = self.evidence.describe_mismatch(keys)
        if not mismatch:
            return ""
        problem = f"{self.state.path if backup is None else 'the backup'} {mismatch}"
        shared = trio.run(combine_shares, list(self.formats))
        if shared and not self.evidence.describe_mismatch(shared):
            return f"{problem}, so the fork will recover the key from its shares on the drives"
        raise ConfigError(
            f"{problem}. Nothing was changed. Name a new state directory, and give the backup that was current when "
            "the drives were copied as --backup"
        )

    def _has_state_of(self, clusters: set[ClusterId]) -> bool:
        """Returns False if the state directory is evidently that of another node, or of none of these clusters."""
        if self.record is not None:
            return self.record.cluster in clusters and self.record.node == self.newest.node
        stored = self.state.read_authority()
        if stored is None:
            return True
        authority = Authority(*stored)
        return not authority.is_intact or any(map(authority.is_of, clusters))

    def fork(
        self, identity: ForkIdentity, backup: Backup | None, identity_file: Path | None
    ) -> None:
        """Gives the node an identity that `check` has accepted, and writes it to `identity_file`. Raises OSError.

        Raises ConfigError if a node has started with a new state directory meanwhile.
        """
        state = self.state
        files = FileOps()
        if not exists(state.path):
            create_directory(state.path, 0o700)
        write_fork_identity(state.path / FORK_FILE, identity)
        if identity_file is not None:
            write_fork_identity(identity_file, identity)
        if backup is not None:
            if backup.next_key is not None and backup.next_key not in state.list_keys():
                state.write_next_key(backup.next_key)
            if not state.has_key:
                state.write_key(backup.master_key)
        paths = {drive_format.drive: path for path, drive_format in self.formats.items()}
        self._fork_state(identity, paths)
        # The drives come last. Each lists its siblings, which get their present paths.
        for path, drive_format in self.formats.items():
            members = tuple(
                replace(member, path=str(paths.get(member.drive, member.path)))
                for member in drive_format.members
            )
            forked = replace(
                drive_format,
                cluster=identity.cluster,
                ancestors=identity.ancestors,
                members=members,
            )
            if self.indexes[path] != path:
                attach_index(path, self.indexes[path], files)
            (path / WHEREABOUTS_FILE).unlink(missing_ok=True)
            forget_watermarks(path)
            write_format(path, forked, files)
        (state.path / FORK_FILE).unlink()
        sync_directory(state.path)

    def _fork_state(self, identity: ForkIdentity, paths: Mapping[DriveId, Path]) -> None:
        """Gives the state directory the fork's authority and record. `paths` says where each drive is now."""
        state = self.state
        old = self.record
        authority = identity.authority
        write_mirrored(state.path / AUTHORITY_FILE, authority.certificate + authority.key)
        if old is not None and old.cluster == identity.cluster:
            return  # the node may have started since, and its peers then know its key
        for name in _FILES_OF_THE_PARENT:
            state.remove(name)
        # A start opens the added drives without being told, so no path of the original may remain among them.
        added = []
        if old is not None:
            added = [path for drive, path in paths.items() if old.drives.get(drive) in old.added]
        record = NodeRecord(
            cluster=identity.cluster,
            node=self.newest.node,
            drives=paths,
            bootstrapped=old is not None and old.bootstrapped,
            added=tuple(added),
            directory=state.locate(),
        )
        state.write_record(record)


@contextmanager
def open_copied_node(
    paths: Sequence[Path], state: StateDirectory, index_directories: Sequence[Path] = ()
) -> Iterator[CopiedNode]:
    """Inspects the drives of one node, and locks them and the state directory against nodes.

    Raises:
        ConfigError: A directory is not a drive, belongs to another user or another node, or is in use.
        OSError: A directory cannot be read.
    """
    formats = _read_formats(paths)
    for path in paths:
        require_own_directory(path)
    if exists(state.path):
        require_own_directory(state.path)
    with ExitStack() as stack:
        indexes = {path: _find_own_index(path, index_directories) for path in paths}
        for path in dict.fromkeys((*paths, *indexes.values())):
            _refuse_hard_links(path)
            try:
                stack.callback(DriveLock(path).release)
            except ConfigError:
                raise ConfigError(
                    f"{path} is in use by a running node, so it is probably not a copy. Nothing was changed"
                ) from None
        if exists(state.path):
            state.lock()
        layout, evidence = _read_indexes(formats, indexes)
        yield CopiedNode(
            formats=formats,
            indexes=indexes,
            layout=layout,
            evidence=evidence,
            state=state,
            record=state.read_record(),
        )


def _refuse_hard_links(directory: Path) -> None:
    """Raises ConfigError if a file that nodes change in place is shared with another directory, as after `cp -l`."""
    for file in directory / INDEX_FILE, directory / JOURNAL_FILE:
        if exists(file) and file.lstat().st_nlink > 1:
            raise ConfigError(
                f"{file} has a hard link in another directory, so the fork would change that one too: copy the drive "
                "without hard links"
            )


def _read_formats(paths: Sequence[Path]) -> dict[Path, Format]:
    """Returns the format.json of each directory. Raises ConfigError unless they are distinct drives of one node."""
    formats: dict[Path, Format] = {}
    for path, directory in zip(paths, inspect_directories(paths), strict=True):
        if directory.format is None:
            raise ConfigError(f"{path} is not a drive: it {directory.detail or 'is empty'}")
        for other, drive_format in formats.items():
            if drive_format.drive == directory.format.drive:
                raise ConfigError(f"{other} and {path} hold the same drive: name only the copy")
            if drive_format.node != directory.format.node:
                raise ConfigError(
                    f"{other} and {path} belong to different nodes: run the command once for each node"
                )
        formats[path] = directory.format
    return formats


def _find_own_index(root: Path, directories: Sequence[Path]) -> Path:
    """Returns the directory of a drive's index. Raises ConfigError if that is missing, or is the original's."""
    try:
        place = find_index(root, directories)
        if place != root:
            check_owner(root, place)
    except IndexUnavailableError as error:
        raise ConfigError(f"{root}: {error}. See --index-directories") from error
    return place


def _read_indexes(
    formats: Mapping[Path, Format], indexes: Mapping[Path, Path]
) -> tuple[Layout, KeyEvidence]:
    """Returns the newest layout in the indexes and journals of the drives, and what they tell about the master key.

    Raises ConfigError if none has a layout, or if the store is too old for this version.
    """
    with ExitStack() as stack:
        drives = []
        problem = ""
        ended = find_ended(formats)
        for path, drive_format in formats.items():
            index = None
            with suppress(UnreadableIndexError):  # the node rebuilds it
                index = stack.enter_context(closing(ReadOnlyIndex(indexes[path])))
            drive = OfflineDrive(
                path=path,
                drive=drive_format.drive,
                index=index,
                is_marked=drive_format.drive in ended,
            )
            drives.append(drive)
            try:
                drives += replay_journal(drive, stack)
            except UnreadableIndexError as error:
                problem = f" ({error})"
        layout = find_offline_layout(drives)
        if layout is None:
            raise ConfigError(
                f"none of these drives has a readable index{problem}, so no node could start with them. Copy the "
                "drives of a stopped node, or snapshots of their file systems"
            )
        return layout, read_key_evidence(layout, drives)
