"""Tracks the addresses of peers, even while those in the layout are outdated. Pure.

A node stores its address in the layout. That needs a quorum, which cannot be reached at the old addresses after the
cluster has moved to another network. Ping replies therefore carry addresses too, and the configured seeds are tried as
well. No address needs to be trusted, because the peer authenticates with its certificate.
"""

from collections.abc import Callable, Sequence
from typing import Annotated, NamedTuple

import msgspec

from cluster.base.ids import NodeId
from cluster.base.wire import Wire
from cluster.layout.document import Layout
from cluster.layout.members import EXCLUDED, NOT_A_MEMBER


class NodeAddress(Wire, frozen=True):
    """A node's peer address, as known to the sender."""

    node: NodeId
    address: Annotated[str, msgspec.Meta(max_length=255)]


class _Confirmed(NamedTuple):
    """An address that a peer has announced or answered at. It holds until the peer's address in the layout changes."""

    address: str
    in_layout: str  # the peer's address in the layout at that time


class AddressBook:
    """The addresses of all members, from the current layout, from gossip and from the seeds.

    It implements the transport's PeerDirectory. Addresses have the form HOST:PORT, and no method blocks or raises.
    """

    def __init__(self, me: NodeId, layout: Callable[[], Layout], seeds: Sequence[str] = ()) -> None:
        self._me = me
        self.layout = layout  # returns the current layout
        self.own = ""  # this node's advertised address; empty if it has no peer port
        self.seeds = seeds  # each may be the address of any member
        self._confirmed: dict[NodeId, _Confirmed] = {}
        # For each peer, the addresses of other nodes that it has last gossiped.
        self._reported: dict[NodeId, dict[NodeId, str]] = {}

    def is_member(self, node: NodeId) -> bool:
        """Returns whether the node is in the layout and has been neither excluded nor revoked."""
        return self._in_layout(node) is not None and node not in self.layout().excluded

    def why_refused(self, node: NodeId) -> str:
        """Returns the reason why the node may not connect, or an empty string if it is a member."""
        if node in self.layout().given_up_nodes:
            return EXCLUDED
        return "" if self.is_member(node) else f"node {node} {NOT_A_MEMBER}"

    def pinned_key(self, node: NodeId, authority: bytes) -> bytes:
        """See NodeEntry.pinned_key. The result is empty for a node outside the layout, which `why_refused` rejects."""
        for member in self.layout().nodes:
            if member.node == node:
                return member.pinned_key(authority)
        return b""

    def address_of(self, node: NodeId) -> str | None:
        """Returns the address to dial first: empty if the node has no peer port, None if it is not in the layout."""
        stored = self._in_layout(node)
        confirmed = self._confirmed.get(node)
        if confirmed is not None and confirmed.address and confirmed.in_layout == stored:
            return confirmed.address
        return stored

    def alternatives(self, node: NodeId) -> list[str]:
        """Returns the addresses to try when a peer does not answer at `address_of`, the most likely first."""
        reported = [gossiped[node] for gossiped in self._reported.values() if node in gossiped]
        taken = {"", self.own, self.address_of(node), *map(self.address_of, self._confirmed)}
        seeds = [seed for seed in self.seeds if seed not in taken]
        candidates = dict.fromkeys((*reported, self._in_layout(node) or "", *seeds))
        return [address for address in candidates if address not in {"", self.address_of(node)}]

    def confirm(self, node: NodeId, address: str) -> bool:
        """Records that a member is at this address. Returns whether its address has changed."""
        before = self.address_of(node)
        stored = self._in_layout(node)
        if stored is None:
            return False
        self._confirmed[node] = _Confirmed(address, stored)
        return address != before

    def to_gossip(self) -> tuple[NodeAddress, ...]:
        """Returns the addresses to gossip: this node's own, and confirmed ones that differ from the layout."""
        known = [NodeAddress(self._me, self.own)] if self.own else []
        for member in self.layout().nodes:
            confirmed = self._confirmed.get(member.node)
            if confirmed is None or confirmed.in_layout != member.address:
                continue
            if confirmed.address != member.address:
                known.append(NodeAddress(member.node, confirmed.address))
        return tuple(known)

    def hear(self, sender: NodeId, addresses: Sequence[NodeAddress]) -> bool:
        """Records the addresses that a peer has gossiped. Returns whether the peer's own address has changed."""
        if not self.is_member(sender):
            return False
        gossiped = {rumor.node: rumor.address for rumor in addresses if rumor.address}
        own = gossiped.pop(sender, None)
        self._reported[sender] = gossiped
        return own is not None and self.confirm(sender, own)

    def _in_layout(self, node: NodeId) -> str | None:
        return next((member.address for member in self.layout().nodes if member.node == node), None)
