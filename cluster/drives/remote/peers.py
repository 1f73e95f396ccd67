"""Keeps a client for each other node of the layout, and ends it when the layout no longer names the node."""

from collections.abc import Awaitable, Callable, Collection

import trio

from cluster.base.ids import NodeId
from cluster.drives.remote.node import RemoteNode
from cluster.layout.document import Layout


class Peers:
    """The clients of all peers. `run` must be running. `make` makes the client of one node."""

    def __init__(
        self,
        me: NodeId | None,
        layout: Callable[[], Layout],
        make: Callable[[NodeId], RemoteNode],
    ) -> None:
        """`me`: the node that needs no client; None in a gateway, which calls its own node, too."""
        self._me, self._layout, self._make = me, layout, make
        self._nodes: dict[NodeId, RemoteNode] = {}
        self._scopes: dict[NodeId, trio.CancelScope] = {}

    def node(self, node: NodeId) -> RemoteNode:
        """The client of a peer, even if the peer does not answer.

        A node that the layout does not name counts as down.
        """
        known = self._nodes.get(node)
        if known is None:
            known = self._nodes[node] = self._make(node)
        return known

    def known(self) -> Collection[RemoteNode]:
        """The clients of all peers that the layout names now."""
        return [self._nodes[node] for node in self._scopes]

    def ping_now(self, node: NodeId) -> None:
        """Ping a peer at once. Does nothing for this node, and for one that has no client yet."""
        if node in self._nodes:
            self._nodes[node].monitor.ping_now()

    def is_routable(self, node: NodeId) -> bool:
        """Whether background work may be left to a node: it is this one, or a member that is not offline."""
        if node == self._me:
            return True
        is_member = node in self._layout().members
        return is_member and not self.node(node).monitor.detector.is_offline(trio.current_time())

    async def refresh_drives(self) -> None:
        """Ask all peers that are up for their drives, to see those that were added since the last ping."""
        async with trio.open_nursery() as nursery:
            for node in self.known():
                if node.is_up:
                    nursery.start_soon(node.refresh_drives)

    async def run(self, wait_changed: Callable[[], Awaitable[None]]) -> None:
        """Start and end clients as the layout changes; `wait_changed` waits for its next change."""
        self._scopes.clear()
        async with trio.open_nursery() as nursery:
            while True:
                wanted = {node for node in self._layout().members if node != self._me}
                for node in wanted - self._scopes.keys():
                    self._scopes[node] = trio.CancelScope()
                    nursery.start_soon(self._run_client, self.node(node), self._scopes[node])
                for node in self._scopes.keys() - wanted:
                    self._scopes.pop(node).cancel()
                    self._nodes.pop(node, None)
                await wait_changed()

    @staticmethod
    async def _run_client(node: RemoteNode, scope: trio.CancelScope) -> None:
        with scope:
            await node.run()
