"""Keeps the last commits that a node has seen of its peers' drives in its state directory.

Without them, a node that restarts while a peer is down would take any old copy of that peer for current.
"""

import attrs
import trio

from cluster.base.activity import ActivityWatch
from cluster.base.ids import NodeId
from cluster.node.core import Core
from cluster.standing.witnesses import WATERMARK_SECONDS, Witnesses


@attrs.frozen
class PeerWatermarks:
    """Carries the watermarks of all peers between the node's witnesses and its clients for these peers."""

    _witnesses: Witnesses

    def recall(self, core: Core) -> None:
        """Gives the stored watermarks to the clients for the peers. Call it before the first ping."""
        stored = self._witnesses.peers
        for node in stored.keys() & (set(core.layout.members) - {core.me}):
            core.peers.node(NodeId(node)).watermarks = stored[node]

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
        """Writes the watermarks. See StateFile.store."""
        peers = [node for node in core.layout.members if node != core.me]
        self._witnesses.peers = {node: core.peers.node(node).watermarks for node in peers}
        await self._witnesses.store()
