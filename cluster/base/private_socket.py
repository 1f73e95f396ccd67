"""Unix sockets that are found by a path, and that the permissions of a file protect. See unix(7).

Usually the socket is the file at that path, and its mode keeps others out. Some file systems have no sockets, or cannot
give one that mode and owner. The socket is then in a private temporary directory, and the path is a regular file that
names that directory.

All functions that take a path block, and raise OSError.
"""

import errno
import math
import os
import socket
import stat
import struct
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
lazy import shutil
lazy import tempfile

import msgspec
lazy import trio

from cluster.base.errors import ConfigError
from cluster.base.presence import is_file

_CREDENTIALS = struct.Struct("iII")  # struct ucred: the process, the user and the group
_BACKLOG = 128


class _Pointer(msgspec.Struct, frozen=True):
    """The content of the regular file that stands for a socket in a temporary directory."""

    directory: str
    user: int  # who owns it; once the directory is gone, any user can create one of its name


def listen_privately(path: Path) -> socket.socket:
    """Returns a listening socket, which replaces whatever is at the path.

    Raises ConfigError if neither that file system nor the temporary directory can hold a private socket.
    """
    remove_private_socket(path)
    with suppress(OSError):
        return _listen_at_file(path)
    return _listen_in_temporary_directory(path)


def connect_privately(path: Path, timeout_seconds: float) -> socket.socket:
    """Returns a connection to the socket. Raises ConnectionRefusedError or FileNotFoundError if nobody listens."""
    with _new_socket() as sock, finding_address(path) as address:
        # Only a blocking socket waits while the backlog is full, and this option limits that.
        timeval = struct.pack("ll", math.ceil(timeout_seconds), 0)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, timeval)
        sock.connect(address)
        sock.settimeout(timeout_seconds)
        return sock


def remove_private_socket(path: Path) -> None:
    """Removes the file at the path, and the temporary directory to which it may lead."""
    with suppress(OSError):
        if is_file(path):
            target = _follow_pointer(path)
            target.unlink()
            target.parent.rmdir()
    path.unlink(missing_ok=True)


@contextmanager
def finding_address(path: Path) -> Iterator[str]:
    """Yields the address of the socket, which is valid until the block exits."""
    if is_file(path):
        path = _follow_pointer(path)
    with _short_path(path) as address:
        yield address


def read_peer_user(connection: trio.socket.SocketType) -> int:
    """Returns the id of the user at the other end of a connection. It is fit for a log, but proves nothing."""
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    user: int = _CREDENTIALS.unpack(credentials)[1]
    return user


def _listen_at_file(path: Path) -> socket.socket:
    """Listens at a new socket file of mode 0600. Raises OSError if the file system cannot make it private."""
    with _new_socket() as sock, _short_path(path) as name:
        sock.bind(name)
        path.chmod(0o600)
        status = path.stat()
        if status.st_mode != stat.S_IFSOCK | 0o600 or status.st_uid != os.geteuid():
            raise PermissionError(errno.EPERM, "the socket is not private")
        sock.listen(_BACKLOG)
        return sock


def _listen_in_temporary_directory(path: Path) -> socket.socket:
    """Listens in a new temporary directory, and writes a regular file at the path that leads clients there."""
    path.unlink(missing_ok=True)
    path.touch()  # if the volume is merely full or failing, this raises the error that says so
    name = _socket_name(path)
    with ExitStack() as on_failure:
        try:
            directory = _make_private_directory()
            on_failure.callback(shutil.rmtree, directory)
            listener = on_failure.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
            with _short_path(directory / name) as address:
                listener.bind(address)
        except OSError as error:
            raise ConfigError(
                f"neither {path.parent} nor the temporary directory can hold a private socket ({error.strerror}). "
                "Set TMPDIR to a directory on a local file system, or mount a tmpfs at /tmp"
            ) from error
        with suppress(OSError):  # systemd-tmpfiles spares old files that have the sticky bit
            (directory / name).chmod(stat.S_ISVTX | 0o600)
        listener.listen(_BACKLOG)
        path.write_bytes(msgspec.json.encode(_Pointer(str(directory), os.geteuid())))
        on_failure.pop_all()
    return listener


def _make_private_directory() -> Path:
    """Creates a temporary directory that only this user can enter."""
    # systemd sets this variable for RuntimeDirectory=. Commands cannot see the /tmp of a service with PrivateTmp=.
    parent = os.environ.get("RUNTIME_DIRECTORY", "").partition(":")[0]
    directory = Path(tempfile.mkdtemp(prefix="storectl-", dir=parent or None)).absolute()
    status = directory.stat()
    if status.st_mode & (stat.S_IRWXG | stat.S_IRWXO) or status.st_uid != os.geteuid():
        directory.rmdir()
        raise PermissionError(errno.EPERM, f"{directory.parent} ignores modes or owners")
    return directory


def _follow_pointer(path: Path) -> Path:
    """Returns the socket for which the regular file at `path` stands."""
    try:
        pointer = msgspec.json.decode(path.read_bytes(), type=_Pointer)
    except msgspec.DecodeError as error:  # it is being written
        raise ConnectionRefusedError(errno.ECONNREFUSED, f"{path} names no socket") from error
    directory = Path(pointer.directory)
    if directory.lstat().st_uid != pointer.user:
        raise ConnectionRefusedError(errno.ECONNREFUSED, f"another user has taken {directory}")
    return directory / _socket_name(path)


def _socket_name(path: Path) -> str:
    """Returns the name that the socket of `path` has in its temporary directory.

    It includes the identity of the directory of `path`, so that a copy of that does not lead to the same process.
    """
    directory = path.parent.stat()
    return f"{directory.st_dev}-{directory.st_ino}.sock"


@contextmanager
def _new_socket() -> Iterator[socket.socket]:
    """Yields a socket, which is closed only if the block fails."""
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        yield sock
    except BaseException:
        sock.close()
        raise


@contextmanager
def _short_path(path: Path) -> Iterator[str]:
    """Yields another path to the same file, because the address of a socket holds only 107 bytes."""
    fd = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{fd}/{path.name}"
    finally:
        os.close(fd)
