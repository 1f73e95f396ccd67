"""Gossips the layout, the members' addresses and each node's suspects in ping replies.

Every message carries its sender's layout epoch. A node that sees a newer epoch pings the sender at once, and the reply
contains the layout. A node that has adopted a layout pings all peers, so that they see its epoch.
"""

from collections.abc import Callable
from typing import Annotated, Protocol

import msgspec
import trio

from cluster.base.errors import ClusterError
from cluster.base.ids import NodeId
from cluster.base.supervision import Emit
from cluster.base.wire import Wire
from cluster.layout.document import Layout
from cluster.layout.encoding import MAX_LAYOUT_BYTES
from cluster.layout.names import name_of
from cluster.layout.validation import MAX_NODES
from cluster.membership.addresses import AddressBook, NodeAddress


class Rumors(Wire, frozen=True):
    """The gossip in a ping reply. `layout` is empty unless the ping carried an older epoch."""

    layout: Annotated[bytes, msgspec.Meta(max_length=MAX_LAYOUT_BYTES)] = b""
    addresses: Annotated[tuple[NodeAddress, ...], msgspec.Meta(max_length=MAX_NODES)] = ()
    suspects: Annotated[tuple[NodeId, ...], msgspec.Meta(max_length=MAX_NODES)] = ()


class LayoutHolder(Protocol):
    """The holder of this node's layout. Implemented in a higher layer, by cluster.topology.agreement."""

    current: Layout
    encoded: bytes  # `current`, serialized

    async def adopt(self, data: bytes) -> bool:
        """Durably adopts a layout if it is newer, and returns whether it was. Raises ClusterError if it is invalid."""
        ...


class LayoutNotAdopted(msgspec.Struct, frozen=True):
    """Event: this node refused a layout that a peer sent."""

    peer: str  # the peer's name
    reason: str


class Gossip:
    """Exchanges rumors with the peers. `run` must be running."""

    def __init__(
        self,
        layouts: LayoutHolder,
        addresses: AddressBook,
        ping_now: Callable[[NodeId], None],
        list_suspects: Callable[[], tuple[NodeId, ...]],
        emit: Emit,
    ) -> None:
        """Creates the gossip of one process.

        Args:
            layouts: Provides this node's layout, and adopts newer ones.
            addresses: Provides the addresses to gossip, and receives those from peers.
            ping_now: Has a peer pinged at once, without waiting for the answer.
            list_suspects: Returns the members that this node suspects.
            emit: Receives LayoutNotAdopted.
        """
        self._layouts = layouts
        self._addresses = addresses
        self._ping_now = ping_now
        self._list_suspects = list_suspects
        self._emit = emit
        self._asked_in: dict[NodeId, int] = {}  # our epoch when each peer's layout was last fetched
        self._offered: dict[NodeId, bytes] = {}  # the last layout of each peer that awaits adoption
        self._has_offers = trio.Event()
        self._refusals: dict[NodeId, str] = {}  # the last refusal logged for each peer

    def rumors_for(self, epoch: int) -> Rumors:
        """Returns the gossip for a peer whose layout has this epoch."""
        is_older = epoch < self._layouts.current.epoch
        layout = self._layouts.encoded if is_older else b""
        return Rumors(layout, self._addresses.to_gossip(), self._list_suspects())

    def receive(self, peer: NodeId, rumors: Rumors) -> None:
        """Handles a peer's gossip. A layout is adopted in the background, so that a slow drive cannot delay pings."""
        self._addresses.hear(peer, rumors.addresses)
        if rumors.layout:
            self._offered[peer] = rumors.layout
            self._has_offers.set()

    def fetch_layout(self, peer: NodeId) -> None:
        """Pings a peer that has a newer layout, at most once per local epoch."""
        epoch = self._layouts.current.epoch
        if self._asked_in.get(peer) != epoch:
            self._asked_in[peer] = epoch
            self._ping_now(peer)

    def announce_layout(self) -> None:
        """Pings all members, so that they see the epoch of a layout that has just come into force."""
        for node in self._layouts.current.members:
            self._ping_now(node)

    async def run(self) -> None:
        """Adopts the layouts of peers until cancelled. An invalid one is only reported."""
        while True:
            await self._has_offers.wait()
            offered = self._offered
            self._offered = {}
            self._has_offers = trio.Event()
            for peer, data in offered.items():
                try:
                    await self._layouts.adopt(data)
                except ClusterError as error:
                    self._report_refusal(peer, str(error))

    def _report_refusal(self, peer: NodeId, reason: str) -> None:
        """Reports each reason only once, because the peer offers its layout again with every ping reply."""
        if self._refusals.get(peer) != reason:
            self._refusals[peer] = reason
            self._emit(LayoutNotAdopted(name_of(self._layouts.current, peer), reason))
