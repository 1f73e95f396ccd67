"""Checks who owns the files of a store, and who can read its secrets. Everything here blocks.

File modes never prevent a start, because container platforms set them: Kubernetes opens a volume to the pod's `fsGroup`
at every mount, and secrets are mounted read-only with mode 0444 or 0644. The wrong user does prevent a start, because
the files that root creates in another user's store would be unreadable for that user.
"""

import ctypes
import itertools
import os
import pwd
import shlex
import stat
import tempfile
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from cluster.base.errors import ConfigError
from cluster.base.presence import is_file, is_mount, is_symlink, is_visible
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.file_system.file_ops import make_private
from cluster.engine.local.format import COPIES
from cluster.state.directory import NODE_FILE, SECRET_FILES
from cluster.state.durable_files import create_directory, find_nearest_existing, write_private
from cluster.state.secrets import describe_exposure

# An empty file that root creates in the state directory. As long as the store's owner cannot read it, the owner is
# assumed to be unable to read root's files on the drives as well.
_ROOT_MARKER = "written-by-root"
_PR_SET_DUMPABLE = 4  # <linux/prctl.h>


class NodeStaysRoot(msgspec.Struct, frozen=True):
    """Event: the node runs as root in spite of `node.run_as_owner`."""

    reason: str


class SecretExposed(msgspec.Struct, frozen=True):
    """Event: other users of this machine can read a file that holds a secret."""

    warning: str


def refuse_planted(state: Path, drives: Sequence[Path]) -> None:
    """Checks that the store is not in a place which a stranger has prepared, in a directory that is open to all users.

    Such a user could exchange the secrets in the state directory, and `become_owner` would hand them the process. If
    the open directory lacks the sticky bit, nothing in it is safe from them, so only a new store is refused there.

    Raises:
        ConfigError: Another user than root and this one owns the store or its directory, and could have created that.
    """
    marks = _find_marks(state, drives)
    for path in marks or _find_homes(state, drives):
        for entry in _list_foreign_entries(path.absolute()):
            owner = entry.lstat().st_uid
            parent = entry.parent.stat()
            is_open = parent.st_mode & stat.S_IWOTH and parent.st_uid != owner
            is_checked = parent.st_mode & stat.S_ISVTX or not marks
            if is_open and is_checked and _find_creator(entry.parent) != owner:
                raise ConfigError(
                    f"{entry} belongs to the user {_user_name(owner)}, and every user could have created it there. "
                    "If it is not yours, remove it. If it is, start the node as that user, or close the directory "
                    f"to others: chmod o-w {shlex.quote(str(entry.parent))}"
                )


def _find_homes(state: Path, drives: Sequence[Path]) -> list[Path]:
    """Returns the existing directories in which the files of a new store would be created."""
    return [
        find_nearest_existing(state),
        *call_for_directories(find_nearest_existing, drives).values(),
    ]


def _list_foreign_entries(path: Path) -> list[Path]:
    """Returns those of a path and its parents within its mount that belong neither to root nor to this user."""
    on_mount = itertools.takewhile(lambda entry: not is_mount(entry), (path, *path.parents))
    return [entry for entry in on_mount if entry.lstat().st_uid not in {0, os.geteuid()}]


def become_owner(
    state: Path, drives: Sequence[Path], files: Sequence[Path]
) -> NodeStaysRoot | None:
    """Turns root into the user who owns the store or, for a new one, the directory in which its state is created.

    The process stays root if that user could not read `files` or create the drives, or if it may not change its user.
    """
    if os.geteuid() != 0:
        return None
    home = find_nearest_existing(state).stat()
    user = _find_owner(state, drives) or home.st_uid
    if not user:
        return NodeStaysRoot(f"root owns {find_nearest_existing(state)}")
    group = home.st_gid if home.st_uid == user else user
    old_group = os.getegid()
    old_groups = os.getgroups()
    try:
        os.setgroups([gid for gid in old_groups if gid != 0])
        os.setresgid(group, group, group)
        os.setresuid(user, user, 0)  # the saved id keeps the way back open
    except OSError as error:  # a container without CAP_SETUID or CAP_SETGID
        obstacle = f"take over this process ({error.strerror})"
    else:
        obstacle = _find_obstacle(state, drives, files)
        final_user = 0 if obstacle else user
        os.setresuid(final_user, final_user, final_user)
    # After a change of its user, a process cannot read all its own files in /proc; see prctl(2).
    ctypes.CDLL(None).prctl(_PR_SET_DUMPABLE, 1)
    if not obstacle:
        return None
    with suppress(OSError):
        os.setresgid(old_group, old_group, old_group)
        os.setgroups(old_groups)
    return NodeStaysRoot(f"the user {_user_name(user)} cannot {obstacle}")


def _find_obstacle(state: Path, drives: Sequence[Path], files: Sequence[Path]) -> str:
    """Returns what the real user of this process cannot do, or an empty string."""
    own = [path for path in (state / NODE_FILE, state / _ROOT_MARKER) if is_visible(path)]
    for path in (*own, *files):
        if not os.access(path, os.R_OK):
            return f"read {path}"
    # In an existing store, a drive that cannot be written has failed, which is no reason to be root.
    written = [state] if own else [state, *drives]
    for path in map(find_nearest_existing, written):
        if not os.access(path, os.W_OK | os.X_OK):
            return f"write to {path}"
    return ""


def check_user(state: Path, drives: Sequence[Path], *, allow_root: bool = False) -> None:
    """Checks that this process may write to a store without locking out the store's owner.

    Args:
        state: The node's state directory. It need not exist.
        drives: The node's drives, which determine the owner if the state directory is new.
        allow_root: Lets root write to the store of another user.

    Raises:
        ConfigError: This is root and another user owns the store, or this is another user and root has written to the
            store. The message gives the command to run.
    """
    marker = state / _ROOT_MARKER
    paths = shlex.join(str(path) for path in (state, *drives))
    if os.geteuid() != 0:
        if not is_visible(marker):
            return
        if not os.access(marker, os.R_OK | os.W_OK):
            raise ConfigError(
                "root has written to this store, and this user cannot read the new files. "
                f"Run as root: chown -R {_user_name(os.geteuid())} {paths}"
            )
        marker.unlink()
        return
    owner = _find_owner(state, drives)
    if owner != 0 and not _is_squashed_to(owner, state, drives):
        user = _user_name(owner)
        if not allow_root:
            raise ConfigError(
                f"this store belongs to the user {user}, who could not read the files that root would create. "
                f"Run the command as that user (runuser -u {user} -- storectl …), or hand the store over to root "
                f"(chown -R root {paths}). `storectl node start --allow-root` starts it as it is"
            )
        create_directory(state, 0o700)
        if _owner_of(marker) != 0:  # a restart must not need free space
            write_private(marker, b"")


def protect_secrets(state: Path, given: Iterable[Path]) -> list[SecretExposed]:
    """Makes the secrets in the state directory private again, and reports those that other users can still read.

    `given` names secret files that the operator manages. Their modes are never changed, and neither is the mode of a
    file that a symbolic link in the state directory leads to.
    """
    paths = (state / name for name in SECRET_FILES)
    own = [path for path in paths if is_visible(path) and is_file(path)]
    for path in own:
        if not is_symlink(path):
            make_private(path)
    is_closed = not state.stat().st_mode & (stat.S_IXGRP | stat.S_IXOTH)
    reachable = [path.resolve() for path in own if is_symlink(path) or not is_closed]
    warnings = (describe_exposure(path) for path in dict.fromkeys((*reachable, *given)))
    return [SecretExposed(warning) for warning in warnings if warning]


def _find_marks(state: Path, drives: Sequence[Path]) -> list[Path]:
    """Returns the files whose owner has written the store. A new store has none."""
    if _owner_of(state / NODE_FILE) is not None:
        return [state / NODE_FILE]
    owners = call_for_directories(_owner_of, [drive / COPIES[0] for drive in drives])
    return [mark for mark, owner in owners.items() if owner is not None]


def _find_owner(state: Path, drives: Sequence[Path]) -> int:
    """Returns the id of the user who has written the store; 0 for root, and for a new store."""
    return max((_owner_of(mark) or 0 for mark in _find_marks(state, drives)), default=0)


def _is_squashed_to(owner: int, state: Path, drives: Sequence[Path]) -> bool:
    """Returns whether the files that root creates in the store belong to `owner`, as with NFS's root_squash."""
    marks = [state / NODE_FILE, *(drive / COPIES[0] for drive in drives)]
    creators = call_for_directories(
        lambda mark: _find_creator(mark.parent) if _owner_of(mark) == owner else None, marks
    )
    return set(creators.values()) - {None} == {owner}


def _find_creator(directory: Path) -> int | None:
    """Returns the user to whom the files belong that this process creates in a directory, or None if it cannot."""
    with suppress(OSError), tempfile.TemporaryFile(dir=directory) as file:
        return os.fstat(file.fileno()).st_uid
    return None


def _owner_of(path: Path) -> int | None:
    with suppress(OSError):
        return path.stat().st_uid
    return None


def _user_name(user: int) -> str:
    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:  # containers often run as a user without a name
        return str(user)
