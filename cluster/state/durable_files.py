"""Creates files and directories so that they survive a power failure. All functions block, and raise OSError."""

import errno
import os
from collections.abc import Callable
from contextlib import ExitStack, suppress
from itertools import takewhile
from pathlib import Path

from cluster.base.presence import exists, is_visible

# File systems report metadata that fails its verification as EUCLEAN or EBADMSG.
_DISK_ERRORS = frozenset(
    {
        errno.EIO,
        errno.ENODATA,
        errno.EBADMSG,
        errno.EROFS,
        errno.ENOSPC,
        errno.EDQUOT,
        getattr(errno, "EUCLEAN", errno.EIO),  # only Linux has it
    }
)
_UNSUPPORTED = frozenset({errno.ENOSYS, errno.EOPNOTSUPP, errno.ENOLCK, errno.EINVAL})
UNSUPPORTED_ADVICE = (
    "The file system or the kernel lacks an operation that a node needs: keep the store on a local file system, such "
    "as ext4 or XFS, or in a named volume of the container (see docs/reference/requirements.md)"
)


def is_disk_error(error: OSError) -> bool:
    """Returns whether an error comes from a disk that fails or is full, and not from a wrong path or permission."""
    return error.errno in _DISK_ERRORS


def is_unsupported(error: OSError) -> bool:
    """Returns whether an error means that the file system or the kernel does not offer an operation at all."""
    return error.errno in _UNSUPPORTED


def explain_read_error(error: OSError) -> str:
    """Returns why a file cannot be read, with the way out if that is the fault of its disk."""
    advice = (
        ". Its disk is failing: check it, and restore the file from a backup or from another node"
    )
    return f"{error.strerror}{advice if is_disk_error(error) else ''}"


def sync_directory(path: Path) -> None:
    """Makes the directory's entries durable, unless its file system has no such operation, as with SMB."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    except OSError as error:
        if error.errno != errno.EINVAL:  # PostgreSQL ignores this, too
            raise
    finally:
        os.close(fd)


def give_to_owner_of(like: os.stat_result, path: Path) -> None:
    """Gives a file that root has created to the owner of another, so that the user of the node can read it."""
    if os.geteuid() == 0 and path.lstat().st_uid != like.st_uid:
        os.chown(path, like.st_uid, like.st_gid, follow_symlinks=False)


def find_nearest_existing(path: Path) -> Path:
    """Returns an absolute path itself, or its nearest ancestor that this user can see."""
    return next(ancestor for ancestor in (path, *path.parents) if is_visible(ancestor))


def create_directory(
    path: Path, mode: int = 0o777, sync: Callable[[Path], None] = sync_directory
) -> None:
    """Creates a directory and its missing parents, and syncs each directory that has gained an entry.

    Syncing a file does not make the entries above it durable; see fsync(2). `mode` applies only to `path` itself.
    """
    path = path.absolute()
    missing = list(takewhile(lambda ancestor: not exists(ancestor), (path, *path.parents)))
    path.mkdir(mode=mode, parents=True, exist_ok=True)
    for created in missing:
        with suppress(PermissionError):  # a parent may be writable without being readable
            sync(created.parent)


def write_private(path: Path, data: bytes) -> None:
    """Writes a file with mode 0600, atomically and durably."""
    scratch = path.with_name(path.name + ".new")
    with ExitStack() as open_files:
        try:
            _write_new(scratch, data, open_files)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            # The file that failed is still open, so a new one gets other sectors.
            _write_new(scratch, data, open_files)
    scratch.replace(path)
    sync_directory(path.parent)


def _write_new(path: Path, data: bytes, open_files: ExitStack) -> None:
    """Creates and syncs a file, or removes it on an error. It stays open until `open_files` is closed."""
    path.unlink(missing_ok=True)
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    open_files.callback(os.close, fd)
    try:
        with os.fdopen(fd, "wb", closefd=False) as file:
            file.write(data)
        os.fsync(fd)
    except OSError:
        path.unlink()
        raise
