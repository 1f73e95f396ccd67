"""Keeps a spare copy of node.json for a node whose state directory is on the disk of a drive (ADR 11).

When that disk fails, its mount point looks like the directory of a first start. The copy tells the start that there is
a store, and where its other drives are. It holds no secret. All functions block.
"""

import hashlib
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.presence import is_visible, list_matching
from cluster.drive_lifecycle.recorded_paths import may_hold_node
from cluster.drive_lifecycle.start_plan import inspect_directories
from cluster.standing.conversion import convert_spare
from cluster.standing.drive_notes import read_standing, write_standing
from cluster.standing.rule import Testimony, merge
from cluster.state.directory import NODE_FILE, NodeRecord, StateDirectory
from cluster.state.durable_files import create_directory, write_private
from cluster.state.locations import DriveLocation

_PEER_LISTEN_FILE = "peer-listen"  # identifies a member whose paths are misspelt


class SpareRecord(msgspec.Struct, frozen=True):
    """The spare copy in the directory `path`, for a start command that names the drives `named`.

    `peer_listen` is the setting node.peer_listen of that command.
    """

    path: Path
    named: Sequence[DriveLocation]
    peer_listen: str = ""

    @classmethod
    def locate(
        cls, named: Sequence[DriveLocation], environment: Mapping[str, str], peer_listen: str = ""
    ) -> SpareRecord:
        """Chooses the directory by the XDG Base Directory Specification, and by the first named drive."""
        home = environment.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")  # noqa: PTH111 - never raises
        # Without a home directory there is no place for a copy, and every access below /dev/null fails.
        base = home if home.startswith("/") else os.devnull
        return cls(Path(base, "storectl", _name_directory(named[0])), named, peer_listen)

    def locate_sibling(self, location: DriveLocation) -> Path:
        """Returns the directory that a start command would have if it began with another location."""
        return self.path.with_name(_name_directory(location))

    def list_copies(self, record: NodeRecord) -> list[Path]:
        """Returns the directories with a copy for this node, also from earlier start commands. Raises OSError.

        A copy of the node itself has its drives at other paths, so it finds none of the original's.
        """
        copies = []
        for path in self._list_all():
            with suppress(ConfigError):
                held = StateDirectory(path).read_record()
                if held is not None and held.drives.items() & record.drives.items():
                    copies.append(path)
        return copies

    def keep(self, record: NodeRecord, fates: Testimony, *, is_needed: bool) -> None:
        """Updates the node's copies, and creates this one if it `is_needed`. Raises OSError.

        The state directory on the disk of a drive that has ended may not know of that, so the copies get the `fates`.
        """
        paths = set(self.list_copies(record))
        if is_needed:
            paths.add(self.path)
        for path in paths:
            create_directory(path, 0o700)
            write_private(path / _PEER_LISTEN_FILE, self.peer_listen.encode())
            write_standing(path, fates)
            StateDirectory(path).write_record(record)

    def read_fates(self) -> Testimony:
        """Returns what `keep` was last given, as far as that can be read."""
        return merge([read_standing(self.path), convert_spare(self.path)])

    def check_may_form(self) -> None:
        """Raises ConfigError if a node of an existing store has had this peer address, at whatever paths.

        Its peers cannot object to a second store if their disks are unmounted, or their paths misspelt, too.
        """
        if not self.peer_listen or self.peer_listen.endswith(":0"):
            return
        for path in self._list_all():
            with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
                if (path / _PEER_LISTEN_FILE).read_bytes() != self.peer_listen.encode():
                    continue
                record = StateDirectory(path).read_record()
                if record is not None:
                    raise ConfigError(
                        f"this node has no drives, but the node at {self.peer_listen} belongs to cluster "
                        f"{record.cluster.hex()[:8]}, and had its drives at "
                        f"{', '.join(map(str, record.drives.values()))}: check the paths, and mount the disks. If "
                        "they are lost, and the cluster has other nodes, give it all other nodes as --seed. To "
                        f"form a new, empty store instead, first remove {path}"
                    )

    def recall(self, state: Path, *, may_join: bool) -> NodeRecord | None:
        """Returns the record that the state directory has lost, if some of the node's drives are left.

        Raises:
            ConfigError: The start would form a new store in the place of the recorded one. A node that `may_join`
                a cluster does not do that.
        """
        if is_visible(state / NODE_FILE) or self.path not in self._list_all():
            return None
        record = StateDirectory(self.path).read_record()
        if record is None:
            return None
        owner = (record.cluster, record.node)
        named_owners = _find_owners(self.named)
        former = Path(record.directory.path) if record.directory is not None else state
        is_former_readable = os.access(former / NODE_FILE, os.R_OK)
        is_elsewhere = is_former_readable and may_hold_node(StateDirectory(former), record)
        if not is_elsewhere:
            # If the named directories hold no drive, one that a command has added may be left.
            owners = named_owners or _find_owners(record.added)
            if owner in owners:
                return record
        if named_owners or may_join:
            return None  # this start will not form a new store
        if is_elsewhere:
            remedy = f"Its state directory is {former}: start the node with --state {former}"
        else:
            remedy = (
                f"Its state directory {former} is gone, too. Mount the disks or, if they have failed and the cluster "
                "has other nodes, let this one join it again with --seed and --token-file"
            )
        raise ConfigError(
            f"{self.named[0]} holds no drive, but belonged to a node of cluster {record.cluster.hex()[:8]}, which has "
            f"data on other disks. {remedy}. To form a new, empty store here instead, first remove {self.path}"
        )

    def restore_added_drives(self, state: StateDirectory) -> None:
        """Tells a state directory that was restored from a backup of the drives that commands have added since.

        They show that the drive which was restored with it is outdated. Raises ConfigError or OSError.
        """
        record = state.read_record()
        spare = None
        with suppress(ConfigError):  # the node can do without a copy that is damaged
            spare = StateDirectory(self.path).read_record()
        if record is None or spare is None:
            return
        forgotten = [path for path in spare.added if path not in record.added]
        if (record.cluster, record.node) in _find_owners(forgotten):
            state.write_record(replace(record, added=(*record.added, *forgotten)))

    def _list_all(self) -> list[Path]:
        """Returns the directories of the copies of all nodes of this user. Raises OSError."""
        with suppress(PermissionError):  # a service may have been given the home of another user
            return list_matching(self.path.parent)
        return []


def _name_directory(location: DriveLocation) -> str:
    return hashlib.sha256(os.fsencode(str(location))).hexdigest()[:16]


def _find_owners(paths: Sequence[DriveLocation]) -> set[tuple[bytes, int]]:
    """Returns the cluster and the node of each drive at these locations."""
    formats = (directory.format for directory in inspect_directories(paths))
    return {(form.cluster, form.node) for form in formats if form is not None}
