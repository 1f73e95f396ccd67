"""Lets only one process write to a drive, also where its lock does not reach, as through FUSE (I15).

The lock file names its owner. A process that finds another owner is refused if that one provably lives, and otherwise
takes the drive over. The owner reads the file before it writes and before it acknowledges, so no heartbeat is needed.
Everything here blocks.
"""

import os
import stat
import time
from contextlib import suppress
from pathlib import Path

import msgspec

from cluster.base.errors import ConfigError
from cluster.base.presence import exists
from cluster.engine.local.file_system.file_ops import kernel_id
from cluster.engine.local.file_system.mount_table import find_mount, read_mounts
from cluster.engine.os_errors import ErrorClass, classify_error

LOCK_FILE = "lock"
# The file keeps its size, because other mounts may have cached that. The owner is followed by a challenge.
_OWNER_BYTES = 224
_CHALLENGE_BYTES = 32
# All mounts of such a file system share their locks and their page cache.
_LOCAL_KINDS = frozenset({"ext3", "ext4", "xfs", "btrfs", "f2fs", "zfs", "tmpfs", "overlay"})
_HANDOVER_SECONDS = 1.0  # for an owner that may be alive to finish the write that it has begun
# This process never takes these drives back, or two nodes would displace each other for ever.
_lost_roots: set[Path] = set()


class _Owner(msgspec.Struct, frozen=True):
    """The process that has opened a drive last."""

    token: str  # random, and new for each opening
    namespace: str  # the running kernel and the PID namespace
    pid: int
    fd: int  # its descriptor of the lock file
    is_local: bool  # whether its mount is one of _LOCAL_KINDS


class TakenOverError(OSError):
    """Another process has become the owner of the drive. It has no errno, because the disk is not at fault."""

    def __init__(self, root: Path) -> None:
        self.strerror = (
            f"{root} was taken over by another storectl process, which uses it through another mount or machine: stop "
            "one of the two. To go on with this one, restart it afterwards"
        )
        super().__init__(self.strerror)


class DriveClaim:
    """The claim of this process to the drive at `root`, whose lock file it has locked as `fd`.

    Call `refuse_other_owner` first. Raises OSError.

    Attributes:
        may_have_rival: Whether the former owner may be alive, and may still finish a write that it had begun.
    """

    def __init__(self, root: Path, fd: int) -> None:
        self._root = root
        self._fd = fd
        mount = find_mount(read_mounts(), root.resolve())
        self._is_local = mount is not None and mount.kind in _LOCAL_KINDS
        self._own = _Owner(_new_token(), _name_namespace(), os.getpid(), fd, self._is_local)
        former = None
        with suppress(OSError):  # the claim overwrites a bad sector
            former = _decode(self._read())
        self._expected = former
        self._claim()
        self.may_have_rival = former is not None and not self._would_have_noticed(former)
        if self.may_have_rival:
            time.sleep(_HANDOVER_SECONDS)  # noqa: TID251 - in a thread
        self.check()

    def _would_have_noticed(self, former: _Owner) -> bool:
        """Returns whether the lock or `refuse_other_owner` would have refused this process if `former` were alive."""
        if former.is_local and self._is_local:
            return True
        if former.namespace != self._own.namespace:
            return False
        try:
            Path(f"/proc/{former.pid}/fd/{former.fd}").readlink()
        except PermissionError:
            return False  # it runs as another user
        except FileNotFoundError, ProcessLookupError:
            pass
        return True

    def check(self) -> None:
        """Raises TakenOverError if another process has claimed the drive, or OSError if that cannot be told.

        A damaged file is no claim, because a successor uses the drive only after it has written the whole file.
        """
        if self._root not in _lost_roots and _decode(self._read()) in {self._expected, None}:
            if self._expected is not self._own:
                self._claim()
            return
        _lost_roots.add(self._root)
        raise TakenOverError(self._root)

    def _claim(self) -> None:
        """Names this process in the file. A full drive must open nevertheless, so `check` then tries again."""
        content = msgspec.json.encode(self._own).ljust(_OWNER_BYTES + _CHALLENGE_BYTES)
        try:
            os.pwrite(self._fd, content, 0)
            self._expected = self._own
            if not self._is_local:
                os.fdatasync(self._fd)  # sends it to the server
        except OSError as error:
            if classify_error(error) is not ErrorClass.FULL:
                raise

    def _read(self) -> bytes:
        return os.pread(self._fd, _OWNER_BYTES, 0) if self._is_local else _read_uncached(self._fd)


def refuse_other_owner(root: Path) -> None:
    """Raises ConfigError if the owner of a drive provably lives, or if it has taken the drive from this process."""
    if root in _lost_roots:
        raise ConfigError(str(TakenOverError(root)))
    with suppress(OSError), (root / LOCK_FILE).open("r+b", buffering=0) as file:
        owner = _decode(_read_uncached(file.fileno()))
        if owner is not None and _has_open(owner, file.fileno()):
            raise ConfigError(
                f"{root} is in use by another storectl process: stop that one first (PID {owner.pid})"
            )


def _has_open(owner: _Owner, fd: int) -> bool:
    """Returns whether the owner's process has the file of `fd` open. Raises OSError if it is gone or hidden.

    A copy of a running drive names a living process too, and inode numbers prove nothing across mounts and snapshots.
    So a random challenge is written to the file, and is looked for through the owner's descriptor.
    """
    # A new namespace may have the number of a former one, and this process the PID of the owner.
    if owner.namespace != _name_namespace() or exists(Path(f"/proc/self/task/{owner.pid}")):
        return False
    theirs = Path(f"/proc/{owner.pid}/fd/{owner.fd}")
    if theirs.readlink().name != LOCK_FILE or not stat.S_ISREG(theirs.stat().st_mode):
        return False
    challenge = _new_token().encode()
    os.pwrite(fd, challenge, _OWNER_BYTES)
    os.fdatasync(fd)
    with theirs.open("rb", buffering=0) as file:
        return _read_uncached(file.fileno()).endswith(challenge)


def _read_uncached(fd: int) -> bytes:
    """Reads a lock file from its disk or server, because the kernel does not see writes through other mounts."""
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
    return os.pread(fd, _OWNER_BYTES + _CHALLENGE_BYTES, 0)


def _decode(content: bytes) -> _Owner | None:
    """Returns the owner that a lock file names, or None if it is empty or damaged."""
    try:
        return msgspec.json.decode(content[:_OWNER_BYTES], type=_Owner)
    except msgspec.DecodeError, UnicodeDecodeError:
        return None


def _new_token() -> str:
    return os.urandom(_CHALLENGE_BYTES // 2).hex()  # noqa: TID251 - it must differ in every process


def _name_namespace() -> str:
    """Returns a name that is equal for the processes whose PIDs mean the same, or "" if the kernel does not tell."""
    try:
        return f"{kernel_id():x} {Path('/proc/self/ns/pid').readlink()}"
    except OSError:
        return ""
