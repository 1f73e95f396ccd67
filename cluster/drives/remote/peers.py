"""Keeps a client for each other node of the layout, and ends it when the layout no longer names the node."""

from collections.abc import Awaitable, Callable, Collection

import trio

from cluster.base.ids import NodeId
from cluster.drives.remote import messages as rpc
from cluster.drives.remote.node import CALL_ERRORS, RemoteNode
from cluster.layout.document import Layout
from cluster.membership.service import PeerUnreachableError
from cluster.transport.base import PeerDownError


class Peers:
    """The clients of all peers. `run` must be running. `make` makes the client of one node."""

    def __init__(
        self,
        me: NodeId,
        layout: Callable[[], Layout],
        make: Callable[[NodeId], RemoteNode],
    ) -> None:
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

    def ping_those_down(self) -> None:
        """Ping the peers now that count as down."""
        for node in self.known():
            node.ping_if_down()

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
                wanted = set(self._layout().members) - {self._me}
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

    async def ping(self, peer: NodeId, data: bytes) -> bytes:
        """See cluster.membership.service.PeerCaller."""
        try:
            reply = await self.node(peer).ask(rpc.Gossip(data))
        except PeerDownError as error:
            raise PeerUnreachableError(str(error), refused=True) from error
        except CALL_ERRORS as error:
            raise PeerUnreachableError(str(error), refused=False) from error
        if not isinstance(reply, rpc.Gossiped):
            raise PeerUnreachableError(f"{type(reply).__name__} is no heartbeat", refused=False)
        return reply.heartbeat
