"""Keeps a whole node in the directories of `node start DIR...`. Everything here blocks.

    DIR/storectl-drive/    in each directory
    DIR/storectl-state/    in the first one

In the volumes of a MinIO, both are in DIR/.storectl/ instead. A further DIR may itself be a drive, if `drive add` got
it before the command named it.

Whatever else a directory holds is left alone. STORECTL_STATE does not move the state out of it, because an image sets
that variable to a path that may not outlive the container. That path gets a link instead, which commands follow.
"""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import attrs
import msgspec

from cli.serve.launch import Launch, console_address
from cluster.base.errors import ConfigError
from cluster.base.presence import is_symlink, is_visible
from cluster.drive_lifecycle.spare_record import SpareRecord
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.format import COPIES
from cluster.state.config import Config, expand_range
from cluster.state.directory import (
    DEFAULT_DRIVE,
    DEFAULT_STATE,
    HIDDEN_HOME,
    NODE_FILE,
    StateDirectory,
)
from cluster.state.durable_files import create_directory
from cluster.state.locations import is_url
from cluster.state.relocation import MOVED_FILE
from ext.minio.launch.volumes import MINIO_DIRECTORY


class StateVariableTaken(msgspec.Struct, frozen=True):
    """Event: STORECTL_STATE leads to another node than the one that is starting."""

    advice: str


def launch_in(patterns: Sequence[str], *, imports: bool = False) -> Launch:
    """Returns the launch of a node in these directories, with a console on this machine. Raises ConfigError.

    Volumes of MinIO are refused unless the caller `imports` them, because an empty store would look like lost data.
    """
    if any(map(is_url, patterns)):
        raise ConfigError("DIR must be a directory: name a URL with --drives")
    directories = [Path(path).absolute() for pattern in patterns for path in expand_range(pattern)]
    formatted = _holding(COPIES[0], directories)
    if directories[0] in formatted:  # the state directory would be put into it
        raise ConfigError(f"{directories[0]} is a drive: start its node with --drives")
    homes = _find_homes(directories, imports=imports)
    drives = tuple(
        str(directory if directory in formatted else home / DEFAULT_DRIVE)
        for directory, home in zip(directories, homes, strict=True)
    )
    state = _find_state(homes, os.environ)

    def adjust(config: Config) -> Config:
        if config.drives:
            raise ConfigError("give DIR or the drives (--drives, node.drives), not both")
        return attrs.evolve(
            config,
            drives=drives,
            state=config.state or str(state),
            admin_listen=config.admin_listen or console_address(),
        )

    return Launch(directories=homes, adjust=adjust, greets=True)


def link_state(state: Path, environment: Mapping[str, str]) -> list[StateVariableTaken]:
    """Lets the commands that use STORECTL_STATE find this state directory, if that path can be written.

    Nothing changes if the path is the state directory of another node, or leads to a node that is running. The
    result then holds a warning for the log.
    """
    named = Path(environment.get("STORECTL_STATE") or state).absolute()
    link = named / DEFAULT_STATE
    if os.path.realpath(state) in map(os.path.realpath, (named, link)):
        return []
    if is_visible(named / NODE_FILE) or StateDirectory(link).is_locked:
        advice = f"STORECTL_STATE leads commands to another node: give them --state {state}"
        return [StateVariableTaken(advice)]
    with suppress(OSError):
        if is_symlink(link):
            link.unlink()
        link.symlink_to(state)
    return []


def explain_named_state(
    directories: Sequence[Path], state: Path, environment: Mapping[str, str]
) -> list[StateVariableTaken]:
    """Returns advice for the log if STORECTL_STATE ties directories without a drive to an existing node."""
    named = environment.get("STORECTL_STATE")
    if not named or Path(named).absolute() != state or not is_visible(state / NODE_FILE):
        return []
    advice = f"STORECTL_STATE names the existing node of {state}: to create another store, unset it"
    return [] if _holding(DEFAULT_DRIVE, directories) else [StateVariableTaken(advice)]


def check_directories(directories: Sequence[Path], state: Path) -> None:
    """Creates the directories of a new store, and checks that this user can write to them. Raises ConfigError.

    An existing store is not checked, because it can run without some of its drives.
    """
    if _is_existing_store(directories, state):
        return
    for directory in directories:
        try:
            create_directory(directory)
        except OSError as error:
            raise ConfigError(_explain_failed_creation(directory, error)) from error
        if os.statvfs(directory).f_flag & os.ST_RDONLY:
            raise ConfigError(f"{directory} is read-only: mount a writable volume there")
        if not os.access(directory, os.W_OK | os.X_OK):
            raise ConfigError(_explain_ownership(directory))


def _explain_failed_creation(directory: Path, error: OSError) -> str:
    problem = f"cannot create the directory {directory}"
    parents = directory.absolute().parents
    existing = next(parent for parent in parents if is_visible(parent))
    if isinstance(error, PermissionError) and existing != Path("/"):
        return f"{problem}: {_explain_ownership(existing)}"
    return f"{problem}: {error.strerror}. In a container, mount a volume there"


def _explain_ownership(directory: Path) -> str:
    status = directory.stat()
    owner = status.st_uid
    return (
        f"the user {os.geteuid()} cannot write to {directory}, which belongs to the user {owner}. Run the node as that "
        f'user (in a compose file: user: "{owner}:{status.st_gid}"; in the Helm chart: podSecurityContext.runAsUser), '
        f"or give it a directory of its own (chown -R {os.geteuid()}). With SELinux, a bind mount also needs the "
        "option :Z"
    )


def _is_existing_store(directories: Sequence[Path], state: Path) -> bool:
    if is_visible(state / NODE_FILE):
        return os.access(state / NODE_FILE, os.R_OK)
    # The state directory may have been lost with its disk.
    return bool(_holding(f"{DEFAULT_DRIVE}/{COPIES[0]}", directories))


def _find_homes(directories: Sequence[Path], *, imports: bool) -> list[Path]:
    """Returns the directories that hold the node's own files. It waits for slow disks while all others are empty."""
    hidden_drive = f"{HIDDEN_HOME}/{DEFAULT_DRIVE}"
    names = DEFAULT_DRIVE, hidden_drive, MINIO_DIRECTORY
    contents: dict[Path, set[str]] = {}
    while not any(contents.values()) and contents.keys() != set(directories):
        contents = call_for_directories(
            lambda directory: {name for name in names if is_visible(directory / name)},
            directories,
        )
    present = set[str]().union(*contents.values())
    if present >= {DEFAULT_DRIVE, hidden_drive}:
        raise ConfigError(
            f"these directories hold two stores: one from MinIO in {HIDDEN_HOME}, and one in {DEFAULT_DRIVE} and "
            f"{DEFAULT_STATE}. Nothing was changed. Check that all volumes are mounted, or move one store away"
        )
    volumes = [directory for directory in contents if MINIO_DIRECTORY in contents[directory]]
    if volumes:
        volume = volumes[0]
        if DEFAULT_DRIVE in present:
            raise ConfigError(
                f"MinIO has been started on {volume}, which belongs to a store that did not come from it. Nothing was "
                f"changed. Move {MINIO_DIRECTORY} and MinIO's buckets to another directory, from which "
                "`storectl migrate` can copy them"
            )
        if not imports:
            raise ConfigError(
                f"{volume} holds MinIO's data. Nothing was changed. `storectl server DIR...` imports a single "
                "MinIO in place. A cluster is not imported in place: start storectl on new volumes, and copy the data "
                'with `storectl migrate`, from the running MinIO or from all its drives. See "Migrating from MinIO"'
            )
    # If no volume is mounted, only the spare record shows that the store was imported.
    spare = SpareRecord.locate([directories[0] / hidden_drive], os.environ).path / NODE_FILE
    is_hidden = DEFAULT_DRIVE not in present if present else is_visible(spare)
    if is_hidden:
        return [directory / HIDDEN_HOME for directory in directories]
    return list(directories)


def _find_state(directories: Sequence[Path], environment: Mapping[str, str]) -> Path:
    """Prefers a state directory that exists, so that no new store takes the place of an old one."""
    holders = _holding(DEFAULT_STATE, directories)
    moved = _holding(f"{DEFAULT_STATE}/{MOVED_FILE}", holders)
    if states := [directory / DEFAULT_STATE for directory in holders if directory not in moved]:
        return min(states, key=is_symlink)  # in a copy, a link leads to the original
    named = environment.get("STORECTL_STATE")
    if named and is_visible(Path(named, NODE_FILE)):
        return Path(named)
    return (moved or directories)[0] / DEFAULT_STATE


def _holding(name: str, directories: Sequence[Path]) -> list[Path]:
    """Returns the directories that have an entry of this name, without those whose disks hang."""
    has_entry = call_for_directories(lambda directory: is_visible(directory / name), directories)
    return [directory for directory in directories if has_entry.get(directory)]
