"""Keeps the last commits that a node has seen of its peers' drives in its state directory.

Without them, a node that restarts while a peer is down would take any old copy of that peer for current.
"""

from pathlib import Path

import msgspec
import trio

from cluster.base.activity import ActivityWatch
from cluster.base.ids import NodeId
from cluster.drive_lifecycle.witnesses import WATERMARK_SECONDS
from cluster.node.core import Core
from cluster.rpc.messages import Watermarks
from cluster.state.directory import PEER_WATERMARKS_FILE
from cluster.state.mirror import read_mirrored, write_mirrored

_WRITE_SECONDS = 2.0  # the state directory may be on a disk that hangs
_Content = dict[int, Watermarks]  # by node
_DECODER = msgspec.msgpack.Decoder(_Content)


class PeerWatermarksUnusable(msgspec.Struct, frozen=True):
    """Event: the peers' watermarks cannot be read or stored, so an old copy of a peer may pass after a restart."""

    path: str
    reason: str


class PeerWatermarks:
    """The file with the watermarks of all peers."""

    def __init__(self, state: Path) -> None:
        """Reads the file. Blocking."""
        self._path = state / PEER_WATERMARKS_FILE
        self._writer = trio.CapacityLimiter(1)
        self._stored: _Content = {}
        self._problem = ""
        try:
            self._stored = _DECODER.decode(read_mirrored(self._path))
        except FileNotFoundError:
            pass
        except (OSError, msgspec.DecodeError) as error:
            self._problem = str(error)

    @property
    def has_peers(self) -> bool:
        """Whether the file names another node."""
        return bool(self._stored)

    def recall(self, core: Core) -> None:
        """Gives the stored watermarks to the clients for the peers. Call it before the first ping."""
        if self._problem:
            core.runtime.emit(PeerWatermarksUnusable(str(self._path), self._problem))
        for node in self._stored.keys() & (set(core.layout.members) - {core.me}):
            core.peers.node(NodeId(node)).watermarks = self._stored[node]

    async def keep(self, core: Core) -> None:
        """Stores the watermarks soon after each change, in case this node is killed. Runs until cancelled."""
        watch = ActivityWatch(core.activity)
        while True:
            await trio.sleep(WATERMARK_SECONDS)
            # The pings rest if another node has coordinated the writes.
            await core.peers.wait_current()
            await self.store(core)
            await watch.rest()

    async def store(self, core: Core) -> None:
        """Writes the watermarks if they have changed, also when cancelled. A failure is logged, and not raised."""
        content = _collect(core)
        if content == self._stored and not self._problem:
            return
        self._stored = content
        problem = "its disk does not answer"
        with trio.move_on_after(_WRITE_SECONDS, shield=True):
            try:
                await trio.to_thread.run_sync(
                    write_mirrored,
                    self._path,
                    msgspec.msgpack.encode(content),
                    limiter=self._writer,
                    abandon_on_cancel=True,
                )
                problem = ""
            except (OSError, RuntimeError, MemoryError) as error:
                problem = str(error)
        if problem and problem != self._problem:
            core.runtime.emit(PeerWatermarksUnusable(str(self._path), problem))
        self._problem = problem


def _collect(core: Core) -> _Content:
    return {
        node: core.peers.node(node).watermarks for node in core.layout.members if node != core.me
    }
