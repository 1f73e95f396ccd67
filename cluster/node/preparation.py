"""Prepares the drives at startup: finds those of the node's store, or formats directories for a new store.

Empty directories become a new store automatically only if the state directory is new. Otherwise they are assumed to be
unmounted drives, and a new store requires --bootstrap. Since that option may stay on a command line indefinitely, it
creates at most one store per state directory, and never replaces that store.
"""

import os
from collections.abc import Sequence
from pathlib import Path

import msgspec

from cluster.base.errors import ConfigError
from cluster.base.ids import ClusterId
from cluster.base.presence import exists, is_dir, is_visible
from cluster.base.runtime import Runtime
from cluster.drive_lifecycle.drive_list import store_list
from cluster.drive_lifecycle.recorded_paths import list_locations, read_own_record
from cluster.drive_lifecycle.start_plan import (
    AssignedNames,
    Plan,
    format_drives,
    inspect_directories,
    plan_drives,
    refuse_unusable_urls,
    refuse_used_directories,
)
from cluster.drives.drive import DriveState
from cluster.engine.local.file_system.file_ops import FileOps, make_private
from cluster.engine.local.format import (
    SYSTEM_ENTRIES,
    DirectoryContent,
    FoundDirectory,
)
from cluster.state.config import Config, expand_drives
from cluster.state.directory import (
    DEFAULT_STATE,
    FORK_FILE,
    HISTORY,
    NODE_FILE,
    NodeRecord,
    StateDirectory,
)
from cluster.state.durable_files import (
    UNSUPPORTED_ADVICE,
    create_directory,
    is_disk_error,
    is_unsupported,
)
from cluster.state.locations import DriveLocation
from cluster.state.mirror import MIRROR
from cluster.state.relocation import refuse_moved

_OWNER_ADVICE = "Make this user its owner (chown -R), or choose another one with --state"
_DISK_ADVICE = (
    "Its file system is full, damaged or read-only: repair it and mount it for writing, or copy the directory to "
    "another disk, and name the copy with --state"
)
MAY_BE_MEMBER = (
    "it may be a member of a cluster that is still running. If so, check its paths, and mount its disks. If they are "
    "lost, give it all other nodes as --seed, with the cluster secret or a new token"
)


class StateDirectoryLost(msgspec.Struct, frozen=True):
    """Event: the state directory was empty, and the spare record has led the node to its other drives."""

    path: str
    advice: str = "if the disk of this directory is only not mounted, mount it"


def find_state_directory(config: Config, paths: Sequence[DriveLocation]) -> Path:
    """Returns the directory for the node's identity, keys and sockets. Raises ConfigError if it is on a drive."""
    if config.state:
        state = Path(config.state).absolute()
    elif isinstance(paths[0], Path):
        state = paths[0].parent / DEFAULT_STATE
    else:
        raise ConfigError(
            f"the node's master key is not stored in {paths[0]}: name a directory for it with --state DIR"
        )
    if set(paths) & {state, *state.parents}:
        raise ConfigError(
            f"node.state: {state} is on a drive, so its keys would be lost or stolen with it: choose another directory"
        )
    return state


def open_state_directory(path: Path) -> StateDirectory:
    """Opens the state directory, creating it if necessary. Raises ConfigError if no node can use it."""
    try:
        create_directory(path, 0o700)
        entries = [entry for entry in path.iterdir() if entry.name not in SYSTEM_ENTRIES]
    except OSError as error:
        raise _explain_unusable(path, error) from error
    if not os.access(path, os.W_OK | os.X_OK):
        advice = _DISK_ADVICE if os.statvfs(path).f_flag & os.ST_RDONLY else _OWNER_ADVICE
        raise ConfigError(f"cannot write to the state directory {path}. {advice}")
    refuse_moved(path)
    if exists(path / FORK_FILE):
        raise ConfigError(
            f"`storectl cluster fork` has not finished with {path}: run it again, with the same options"
        )
    # A directory with subdirectories may be shared with other users, so its permissions are left alone.
    others = [entry for entry in entries if entry.name not in {MIRROR, HISTORY}]
    if not any(is_visible(entry) and is_dir(entry) for entry in others):
        make_private(path)
    return StateDirectory(path)


def has_node_record(state: Path) -> bool:
    """Returns whether a node has finished a start with a state directory. Raises ConfigError if that is unknown."""
    try:
        return exists(state / NODE_FILE)
    except OSError as error:
        raise _explain_unusable(state, error) from error


def _explain_unusable(state: Path, error: OSError) -> ConfigError:
    advice = _DISK_ADVICE if is_disk_error(error) else _OWNER_ADVICE
    return ConfigError(f"cannot use the state directory {state}: {error.strerror}. {advice}")


def are_drives_unused(paths: Sequence[DriveLocation]) -> bool:
    """Returns whether all these directories are empty or absent. Blocking."""
    unused = {DirectoryContent.EMPTY, DirectoryContent.ABSENT}
    return all(directory.content in unused for directory in inspect_directories(paths))


def find_clusters(config: Config, state: StateDirectory, bootstrap: int) -> frozenset[ClusterId]:
    """Returns the clusters that the drives belong to. There are several if a foreign drive is mounted. Blocking.

    An empty result means that all drives are new and a cluster may be created on them. Raises ConfigError if they are
    new but it may not.
    """
    inspected = inspect_directories(list_locations(state, expand_drives(config.drives)))
    clusters = frozenset(
        directory.format.cluster for directory in inspected if directory.format is not None
    )
    if not clusters:
        _check_may_form(config, inspected, state, bootstrap)
        refuse_used_directories(inspected)
    return clusters


def prepare_drives(
    config: Config,
    paths: Sequence[DriveLocation],
    state: StateDirectory,
    bootstrap: int,
    runtime: Runtime,
    files: FileOps,
    names: AssignedNames | None = None,
) -> Plan:
    """Inspects the directories, plans the start, and formats new drives. Blocking. Raises ConfigError.

    `bootstrap` is the value of --bootstrap, or 0 if it was not given. `names` holds the ids assigned by the cluster
    that the node is joining.
    """
    record = state.read_record()
    inspected = inspect_directories(list_locations(state, paths))
    if not any(directory.format for directory in inspected):
        _check_may_form(config, inspected, state, bootstrap)
        if names is None and not bootstrap:
            _refuse_second_store(config, inspected)
    plan = plan_drives(
        inspected,
        code=config.erasure or None,
        new_id=lambda: runtime.rng.randbytes(16),
        owner=(record.cluster, record.node) if record is not None else None,
        last_paths=record.drives if record is not None else None,
        names=names,
    )
    was_bootstrapped = record is not None and record.bootstrapped
    if bootstrap and not plan.forming and not was_bootstrapped:
        raise ConfigError(
            f"these drives hold cluster {plan.cluster.hex()[:8]} already: to use it, start without --bootstrap; "
            "for a new store, specify empty directories"
        )
    try:
        if plan.is_new and names is None:
            state.archive_former_store()
        format_drives(plan, files)
    except OSError as error:
        advice = "Correct that and start again: the start continues where it stopped."
        if is_unsupported(error):
            advice = UNSUPPORTED_ADVICE
        raise ConfigError(f"formatting failed: {error}. {advice}") from error
    healthy = [slot.path for slot in plan.slots if slot.state is DriveState.ACTIVE]
    store_list(plan, healthy, files)  # some may have missed a change of the drive list
    return plan


def write_node_record(
    plan: Plan,
    state: StateDirectory,
    bootstrap: int = 0,
    *,
    adding: Path | None = None,
    is_key_unused: bool = False,
) -> None:
    """Stores the cluster id, the node id and the paths of the drives in the state directory. Blocking.

    `adding` is a directory that is about to become a drive. Later starts find it even if it is not on the command line.
    `is_key_unused` says that no object has been encrypted with the master key.
    """
    before = read_own_record(state, plan.directories)
    paths = {slot.member.drive: slot.path for slot in plan.slots if slot.path in plan.directories}
    added = [] if before is None else list(before.added)
    if adding is not None:
        added.append(adding)
    if before is not None:  # a drive that is out of service keeps its old path
        out = {slot.member.drive for slot in plan.slots if slot.state is not DriveState.ACTIVE}
        paths |= {drive: path for drive, path in before.drives.items() if drive in out}
    in_use = {*paths.values(), adding}
    record = NodeRecord(
        cluster=plan.cluster,
        node=plan.node,
        drives=paths,
        bootstrapped=bool(bootstrap) if before is None else before.bootstrapped,
        added=tuple(path for path in dict.fromkeys(added) if path in in_use),
        directory=state.locate(),
        needs_key_backup=is_key_unused or (before is not None and before.needs_key_backup),
    )
    if record != before:
        state.write_record(record)


def _check_may_form(
    config: Config, inspected: Sequence[FoundDirectory], state: StateDirectory, bootstrap: int
) -> None:
    """Raises ConfigError if the drives of an existing store are missing and no new store was requested.

    A node with a peer port may be a member of a cluster that is still running. An empty store at its address would tell
    clients that their buckets do not exist, so --bootstrap does not replace the store of such a node.
    """
    refuse_unusable_urls(inspected)
    record = state.read_record()
    is_state_new = record is None and (state.is_joining or not state.has_key)
    if is_state_new:
        return
    was_bootstrapped = record is not None and record.bootstrapped
    if bootstrap and not config.peer_listen and not was_bootstrapped:
        return
    store = f"cluster {record.cluster.hex()[:8]}" if record is not None else "a store"
    missing = ", ".join(_describe(directory) for directory in inspected)
    if any(directory.content is DirectoryContent.DAMAGED for directory in inspected):
        raise ConfigError(
            f"no drives found: {missing}. They may hold the data of {store}: check their disks and permissions, and "
            "make them readable for this user. If a disk has failed for good, put an empty one in its place"
        )
    recorded_paths = {str(path) for path in record.drives.values()} if record is not None else set()
    elsewhere = sorted(recorded_paths - {str(directory.path) for directory in inspected})
    former_location = f" (its drives were at {', '.join(elsewhere)})" if elsewhere else ""
    if config.peer_listen:
        remedy = (
            "If all disks of this node were replaced, let it rejoin: run `storectl node token` on another node, and "
            "start this one with that new token (--token-file) and the other node's address (--seed), without "
            "--bootstrap"
        )
    elif bootstrap:
        remedy = (
            "--bootstrap created that store and will not replace it: for a new store, pass a new directory to "
            "--state"
        )
    else:
        remedy = (
            "To create a new store in these directories, run: storectl node start --bootstrap 1"
        )
    raise ConfigError(
        f"no drives found: {missing}. The state directory {state.path} belongs to {store}{former_location}: "
        f"mount the drives. {remedy}"
    )


def _refuse_second_store(config: Config, inspected: Sequence[FoundDirectory]) -> None:
    """Raises ConfigError if an empty node has a fixed peer port, but no seeds that could tell whether it is new.

    That is the command line of a member, so the node may have been reinstalled, or its path may be misspelt.
    """
    if not config.peer_listen or config.peer_listen.endswith(":0"):
        return
    missing = ", ".join(_describe(directory) for directory in inspected)
    raise ConfigError(
        f"no drives found: {missing}. A node with a peer port does not form a store by itself, because "
        f"{MAY_BE_MEMBER}. For a new store of one node, start it once without the peer port"
    )


def _describe(directory: FoundDirectory) -> str:
    return f"{directory.path} {'is empty' if directory.content is DirectoryContent.EMPTY else directory.detail}"
