"""Runs an RPC client for each other node in the layout, and stops it when the node leaves the layout."""

from collections.abc import Awaitable, Callable, Collection
from functools import partial

import trio

from cluster.base.ids import NodeId
from cluster.base.supervision import run_together
from cluster.layout.document import Layout
from cluster.membership.detector import FailureDetector, is_offline
from cluster.rpc.node import RemoteNode

_CURRENT_SECONDS = (
    2.0  # a prompt peer that hangs is down sooner, unless its timeout has been raised
)


class Peers:
    """The clients for all peers. `make` creates the client for one node, and `run` must be running."""

    def __init__(
        self,
        me: NodeId | None,
        layout: Callable[[], Layout],
        make: Callable[[NodeId], RemoteNode],
    ) -> None:
        """`me` is the node that needs no client. It is None in a gateway, which also sends RPCs to its own node."""
        self._me = me
        self._layout = layout
        self._make = make
        self._nodes: dict[NodeId, RemoteNode] = {}
        self._scopes: dict[NodeId, trio.CancelScope] = {}

    def node(self, node: NodeId) -> RemoteNode:
        """Returns the client for a peer, even one that is down. A node outside the layout counts as down."""
        client = self._nodes.get(node)
        if client is None:
            client = self._nodes[node] = self._make(node)
            if node in self._layout().revoked:
                client.dismiss()
        return client

    def known(self) -> Collection[RemoteNode]:
        """Returns the clients for all peers in the current layout."""
        return [self._nodes[node] for node in self._scopes]

    def ping_now(self, node: NodeId) -> None:
        """Pings a peer at once. It does nothing for this node or for a node without a client."""
        if node in self._nodes:
            self._nodes[node].monitor.ping_now()

    def stay_alert(self) -> None:
        """Has all peers pinged at their next turns, even if nothing waits for them."""
        for peer in self.known():
            peer.monitor.stay_alert()

    def refresh(self) -> None:
        """Pings all peers whose state is outdated because their pings rest. They return the ping."""
        for peer in self.known():
            peer.monitor.refresh()

    async def wait_current(self) -> list[NodeId]:
        """Like `refresh`, but waits up to two seconds for the results. Returns the peers that are still outdated."""
        outdated = {peer.peer: peer.monitor for peer in self.known() if peer.monitor.is_outdated}

        async def wait_for(node: NodeId) -> None:
            await outdated[node].wait_current()
            del outdated[node]

        if outdated:
            with trio.move_on_after(_CURRENT_SECONDS):
                await run_together(*(partial(wait_for, node) for node in outdated))
        return list(outdated)

    def is_routable(self, node: NodeId) -> bool:
        """Returns whether a node can be assigned background work: it is this node, or a member that is not offline."""
        if node == self._me:
            return True
        peers = self._detectors()
        return node in peers and not is_offline(node, peers, trio.current_time())

    def is_offline(self, node: NodeId) -> bool:
        """Returns whether a majority has marked a peer as offline, or it is down and has a successor."""
        return node != self._me and not self.is_routable(node)

    def list_suspects(self) -> tuple[NodeId, ...]:
        """Returns the members that have been down for so long that this node votes to mark them offline."""
        now = trio.current_time()
        return tuple(node for node, peer in self._detectors().items() if peer.is_suspect(now))

    def _detectors(self) -> dict[NodeId, FailureDetector]:
        """Returns the failure detectors of the other members.

        It leaves out those that are down and have a successor, since they are not expected to return.
        """
        layout = self._layout()
        peers = {node: self.node(node) for node in layout.members if node != self._me}
        return {
            node: peer.monitor.detector
            for node, peer in peers.items()
            if peer.is_up or node not in layout.successors
        }

    async def refresh_drives(self) -> None:
        """Asks all live peers for their drives, in order to see those added since the last ping."""
        async with trio.open_nursery() as nursery:
            for node in self.known():
                if node.is_up:
                    nursery.start_soon(node.refresh_drives)

    async def run(self, wait_changed: Callable[[], Awaitable[None]]) -> None:
        """Starts and stops clients as the layout changes. `wait_changed` must wait for the next change."""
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
        """Runs a client until `scope` is cancelled because its node has left the layout, and then marks it as down."""
        with scope:
            await node.run()
        node.dismiss()  # requests in flight, and cached drives, still refer to this client
