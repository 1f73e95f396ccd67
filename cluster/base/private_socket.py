"""Unix sockets that are found by a path, and that only their own user and root can use.

Usually the socket is the file at that path, and its mode keeps others out. Some file systems have no sockets, or cannot
give one that mode and owner. The socket is then in Linux's abstract namespace, and the path is a regular file that
names it. That namespace has no permissions, so each side checks the user of the other. See unix(7).

All functions that take a path block, and raise OSError.
"""

import errno
import math
import os
import secrets
import socket
import stat
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import msgspec

if TYPE_CHECKING:  # commands need not wait for it
    import trio

_CREDENTIALS = struct.Struct("iII")  # struct ucred: the process, the user and the group
_BACKLOG = 4096  # any user can connect to an abstract socket before it is turned away


class _Pointer(msgspec.Struct, frozen=True):
    """The content of the regular file that stands for an abstract socket."""

    token: str  # random, so that nobody can take the name first
    user: int


class SocketAddress(NamedTuple):
    """Where a client connects, and which user must be listening there if permissions do not ensure that."""

    name: str
    user: int | None = None


def listen_privately(path: Path) -> socket.socket:
    """Returns a listening socket, which replaces whatever is at the path."""
    with suppress(OSError):
        return _listen_at_file(path)
    return _listen_in_abstract_namespace(path)


def connect_privately(path: Path, timeout_seconds: float) -> socket.socket:
    """Returns a connection to the socket. Raises ConnectionRefusedError if its process has ended."""
    with _new_socket() as sock, finding_address(path) as address:
        # Only a blocking socket waits while the backlog is full, and this option limits that.
        timeval = struct.pack("ll", math.ceil(timeout_seconds), 0)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, timeval)
        sock.connect(address.name)
        sock.settimeout(timeout_seconds)
        if address.user is not None and read_peer_user(sock) != address.user:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "another user has taken the socket")
        return sock


@contextmanager
def finding_address(path: Path) -> Iterator[SocketAddress]:
    """Yields the address of the socket, which is valid until the block exits."""
    if not path.is_file():
        with _short_path(path) as name:
            yield SocketAddress(name)
        return
    try:
        pointer = msgspec.json.decode(path.read_bytes(), type=_Pointer)
    except msgspec.DecodeError as error:  # it is being written
        raise ConnectionRefusedError(errno.ECONNREFUSED, f"{path} names no socket") from error
    yield SocketAddress(_abstract_name(path, pointer), pointer.user)


def read_peer_user(connection: "socket.socket | trio.socket.SocketType") -> int:
    """Returns the id of the user at the other end of a connection."""
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    user: int = _CREDENTIALS.unpack(credentials)[1]
    return user


def is_intruder(accepted: socket.socket) -> bool:
    """Returns whether a server must close a new connection, because another user has reached an abstract socket."""
    if accepted.family != socket.AF_UNIX:
        return False
    is_abstract = isinstance(accepted.getsockname(), bytes)
    return is_abstract and read_peer_user(accepted) not in {0, os.geteuid()}


def _listen_at_file(path: Path) -> socket.socket:
    """Listens at a socket file of mode 0600. Raises OSError if the file system cannot make it private."""
    path.unlink(missing_ok=True)
    with _new_socket() as sock, _short_path(path) as name:
        sock.bind(name)
        path.chmod(0o600)
        status = path.stat()
        if status.st_mode != stat.S_IFSOCK | 0o600 or status.st_uid != os.geteuid():
            raise PermissionError(errno.EPERM, "the socket is not private")
        sock.listen(_BACKLOG)
        return sock


def _listen_in_abstract_namespace(path: Path) -> socket.socket:
    """Listens under a random abstract name, and writes a regular file at the path that leads clients there."""
    token = secrets.token_hex(8)  # noqa: TID251 - the simulator has no sockets
    pointer = _Pointer(token, os.geteuid())
    path.unlink(missing_ok=True)
    with _new_socket() as sock:
        sock.bind(_abstract_name(path, pointer))
        sock.listen(_BACKLOG)
        with path.open("xb") as file:
            file.write(msgspec.json.encode(pointer))
        return sock


def _abstract_name(path: Path, pointer: _Pointer) -> str:
    """Returns the name of the abstract socket for which the file at `path` stands.

    It includes the identity of the directory, so that a copy of the directory does not lead to the same process.
    """
    directory = path.parent.stat()
    return f"\0storectl-{pointer.token}-{directory.st_dev}-{directory.st_ino}"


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
