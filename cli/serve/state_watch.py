"""Follows the path of the state directory when a disk is mounted over it while the node runs.

A node that starts without that disk uses a directory below the mount point. The mount hides its lock and its socket.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import trio

from cli.local_nodes import mark_as_node
from cluster.base.errors import ConfigError
from cluster.base.ids import ClusterId, NodeId
from cluster.base.wakeups import seconds_to_beat
from cluster.state.directory import StateDirectory

type _Inode = tuple[int, int]  # the device, and the number on it


class StateWatch:
    """The directories to which the path of the state directory has led. Create it right after locking the first."""

    def __init__(self, state: Path) -> None:
        """Blocks, and raises OSError."""
        self._state = StateDirectory(state)
        first = _find_inode(state)
        self._locked = {first}
        self._served = {first}

    async def run(
        self, cluster: ClusterId, node: NodeId, serve: Callable[[], Awaitable[None]]
    ) -> None:
        """Locks each further directory of this node, and lets `serve` open a socket in it. Runs until cancelled."""
        while True:
            await trio.sleep(seconds_to_beat())
            with suppress(OSError, ConfigError):  # the next beat tries again
                inode = await trio.to_thread.run_sync(
                    self._lock_if_own, cluster, node, abandon_on_cancel=True
                )
                if inode in self._locked and inode not in self._served:
                    await serve()
                    self._served.add(inode)

    def _lock_if_own(self, cluster: ClusterId, node: NodeId) -> _Inode:
        """Returns the directory to which the path leads now. Blocks, and raises OSError or ConfigError."""
        inode = _find_inode(self._state.path)
        if inode not in self._locked:
            record = self._state.read_record()
            if record is not None and (record.cluster, record.node) == (cluster, node):
                self._state.lock()
                mark_as_node(self._state.path)
                self._locked.add(inode)
        return inode


def _find_inode(path: Path) -> _Inode:
    status = path.stat()
    return status.st_dev, status.st_ino
