"""Moves the state directory of a stopped node (ADR 11). All functions block.

Two marks ensure that at most one of the directories can start a node at any time, and that a move can be repeated after
an interruption. The new directory is marked as incomplete first, and loses that mark last. The old one is marked as
moved, for good, once all copies are durable, and only then loses its files.
"""

import os
import shlex
from contextlib import suppress
from pathlib import Path
lazy import shutil

from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.presence import exists, is_dir, is_socket, is_symlink, list_matching
from cluster.state.directory import ENDPOINT_FILE, FORK_FILE, NODE_FILE, SOCKET, StateDirectory
from cluster.state.durable_files import (
    create_directory,
    give_to_owner_of,
    sync_directory,
    write_private,
)
lazy from cluster.state.locations import only_directories
lazy from cluster.state.mirror import MIRROR, read_mirrored, scrub_mirrored

MOVED_FILE = "moved-to"
_INCOMPLETE_FILE = "moving-from"
# The entries of docs/formats/state-directory.md, except MIRROR. Any others belong to the operator, and stay.
_OWN_ENTRIES = (
    "cluster.key*",
    "key-server",
    "root-credentials.json*",
    "node.json",
    "drive-faults.json",
    "standing",
    "peer-watermarks",
    "authority.pem*",
    "node-key.pem*",
    "node.pem",
    "clock-jump.json",
    "whereabouts.json",
    "admission",
    "last-backup",
    "last-token",
    "last-root",
    "past-roots",
    "cluster-secrets",
    "minio-variables.json",
    "history",
    "written-by-root",
    "former",
    "former-[0-9]*",
)


def move_state(old: Path, new: Path) -> None:
    """Moves a node's files to `new`, or finishes doing so. The caller must have locked `old`.

    Both paths must be absolute and free of symbolic links. Raises ConfigError before anything is changed, and OSError.
    """
    is_resumed = _read_mark(new / _INCOMPLETE_FILE) == old
    is_copied = is_resumed and _read_mark(old / MOVED_FILE) == new
    if not is_copied:
        _check(old, new, is_resumed=is_resumed)
        _copy_state(old, new)
        _write_mark(old / MOVED_FILE, new)
    _remove_own_entries(old)
    StateDirectory(new).remove(_INCOMPLETE_FILE)


def refuse_moved(state: Path) -> None:
    """Raises ConfigError if the state directory has been moved away, or has not arrived completely."""
    target = _read_mark(state / MOVED_FILE)
    new = target or state
    old = _read_mark(new / _INCOMPLETE_FILE)
    if old:
        command = shlex.join(["storectl", "node", "move-state", str(new), "--state", str(old)])
        raise ConfigError(f"the move of the state directory was interrupted: run `{command}` again")
    if target:
        raise ConfigError(
            f"the state directory {state} has been moved to {target}. {advise_start(target)}"
        )


def advise_start(state: Path) -> str:
    """Returns the sentences, without the last period, that say how to use a state directory that has been moved."""
    path = shlex.quote(str(state))
    return (
        f"Give --state {path} to `storectl node start` and to other commands. For `storectl server` and `make start`, "
        f"set STORECTL_NODE_STATE={path}"
    )


def _check(old: Path, new: Path, *, is_resumed: bool) -> None:
    """Raises ConfigError unless `old` is a node's state directory, and `new` is unused and on no drive."""
    refuse_moved(old)
    record = StateDirectory(old).read_record()
    if record is None or exists(old / FORK_FILE):
        raise ConfigError(
            f"no node has finished a start with {old}: name the state directory with --state"
        )
    for other in (old, *only_directories(record.drives.values())):
        if new.is_relative_to(os.path.realpath(other)):
            raise ConfigError(
                f"{new} is within {other}: choose a directory on a disk without drives"
            )
    if not is_resumed and (_list_own_entries(new) or StateDirectory(new).is_locked):
        raise ConfigError(
            f"{new} is the state directory of a node already: choose an empty directory"
        )


def _copy_state(old: Path, new: Path) -> None:
    """Marks `new` as incomplete, and copies the node's files into it durably, with their owner."""
    source = StateDirectory(old)
    target = StateDirectory(new)
    owner = (old / NODE_FILE).stat()
    create_directory(new, 0o700)
    if not any(new.iterdir()):
        give_to_owner_of(owner, new)
    _write_mark(new / _INCOMPLETE_FILE, old)
    target.remove(MOVED_FILE)  # the state may be returning
    _remove_own_entries(new)  # the node may have run since an interrupted move
    for entry in _list_own_entries(old):
        if entry.name == MIRROR:  # it is filled below, since the old one may be damaged
            create_directory(new / MIRROR, 0o700)
            give_to_owner_of(owner, new / MIRROR)
        else:
            _copy(entry, new / entry.name)
    record = source.read_record()
    # The copy of a node must remain recognizable as one, and the original as the original (I30).
    if record is not None and record.directory == source.locate():
        target.write_record(replace(record, directory=target.locate()))
        give_to_owner_of(owner, new / NODE_FILE)
    scrub_mirrored(new)


def _copy(source: Path, target: Path) -> None:
    if is_symlink(source):  # such as a secret that the operator manages
        target.symlink_to(source.resolve())
    elif is_dir(source):
        create_directory(target, 0o700)
        for entry in source.iterdir():
            if not is_socket(entry):
                _copy(entry, target / entry.name)
    else:
        write_private(target, read_mirrored(source))
    give_to_owner_of(source.lstat(), target)
    sync_directory(target.parent)


def _list_own_entries(state: Path) -> list[Path]:
    return [entry for pattern in (*_OWN_ENTRIES, MIRROR) for entry in list_matching(state, pattern)]


def _remove_own_entries(state: Path) -> None:
    for entry in (*_list_own_entries(state), state / SOCKET, state / ENDPOINT_FILE):
        if is_dir(entry) and not is_symlink(entry):
            shutil.rmtree(entry)
        else:
            entry.unlink(missing_ok=True)
    sync_directory(state)


def _write_mark(path: Path, other: Path) -> None:
    """Writes a file that names the other directory of the move."""
    write_private(path, os.fsencode(other) + b"\n")
    path.chmod(0o644)  # root may be moving the state of another user


def _read_mark(path: Path) -> Path | None:
    """Returns the directory that a mark names, or None if there is no readable mark."""
    with suppress(OSError):
        return Path(os.fsdecode(path.read_bytes().removesuffix(b"\n")))
    return None
