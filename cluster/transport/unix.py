"""Connects nodes of one machine by unix sockets. The kernel says which user the other process belongs to."""

import os
import socket
import stat
import struct
from pathlib import Path

import trio

from cluster.base.errors import ConfigError
from cluster.base.ids import ClusterId, NodeId
from cluster.base.unix_path import short_path
from cluster.transport.base import PeerDownError

_UCRED = struct.Struct("3i")  # process, user, group


def socket_path(folder: Path, cluster: ClusterId, node: NodeId) -> Path:
    """Returns the path where a node listens for others on its machine."""
    return folder / f"{cluster.hex()[:16]}-{node}.sock"


def listen_unix(path: Path) -> trio.SocketListener:
    """Opens a listener in a folder that is this user's alone, and makes the folder if needed. Raises ConfigError."""
    folder = path.parent
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        found = folder.lstat()
        if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.getuid() or found.st_mode & 0o077:
            raise ConfigError(
                f"{folder} must be a directory that belongs to this user alone: "
                "remove it, or change its owner and set its mode to 0700"
            )
        path.unlink(missing_ok=True)  # left by a process that was killed
        listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            with short_path(path) as short:
                listening.bind(short)
            listening.listen(64)
        except OSError:
            listening.close()
            raise
    except OSError as error:
        raise ConfigError(f"cannot listen at {path}: {error}") from error
    return trio.SocketListener(trio.socket.from_stdlib_socket(listening))


async def dial_unix(path: Path) -> trio.SocketStream:
    """Connects to a node of this machine. Raises PeerDownError."""
    try:
        with short_path(path) as short:
            stream = await trio.open_unix_socket(short)
    except OSError as error:
        raise PeerDownError("not on this machine") from error
    if not is_same_user(stream):
        await trio.aclose_forcefully(stream)
        raise PeerDownError("the socket belongs to another user")
    return stream


def is_same_user(stream: trio.SocketStream) -> bool:
    """Whether the other process belongs to this process's user, or to root."""
    packed = stream.socket.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size)
    _, user, _ = _UCRED.unpack(packed)
    return user in {0, os.getuid()}
