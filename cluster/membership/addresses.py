"""Knows where the peers can be reached, also while the layout has outdated addresses. Pure.

A node stores its address in the layout, but that takes a quorum, and after a move to another network no quorum can be
reached at the old addresses. So the answers to pings carry addresses, too, and the operator's seeds are tried. No address has to
be trusted: the peer proves who it is by its certificate.
"""

from collections.abc import Callable, Sequence
from typing import Annotated

import msgspec

from cluster.base.ids import NodeId
from cluster.base.wire import Wire
from cluster.layout.document import EXCLUDED, NOT_A_MEMBER, Layout


class NodeAddress(Wire, frozen=True):
    """Where a node listens for peers, as far as the sender knows."""

    node: NodeId
    address: Annotated[str, msgspec.Meta(max_length=255)]


class AddressBook:
    """The addresses of all members, from the layout in force, from gossip, and from seeds."""

    def __init__(self, me: NodeId, layout: Callable[[], Layout], seeds: Sequence[str] = ()) -> None:
        self._me = me
        self.layout = layout  # returns the layout in force
        self.own = ""  # where peers reach this node; empty: not over the network
        self.seeds = seeds  # addresses of members, which may belong to any of them
        # What each peer has said itself, or where it has answered; and the address in the layout at that time.
        self._confirmed: dict[NodeId, tuple[str, str]] = {}
        self._reported: dict[NodeId, dict[NodeId, str]] = {}  # by each peer, about the others

    def is_member(self, node: NodeId) -> bool:
        """Whether the layout names the node, and no forced recovery has excluded it."""
        return self._in_layout(node) is not None and node not in self.layout().excluded

    def why_refused(self, node: NodeId) -> str:
        """Returns the reason why the node may not talk to this one; empty: it is a member."""
        if node in self.layout().excluded:
            return EXCLUDED
        return "" if self.is_member(node) else f"node {node} {NOT_A_MEMBER}"

    def pinned_key(self, node: NodeId, authority: bytes) -> bytes:
        """See NodeEntry.pinned_key. Empty for a node that is not in the layout, which is refused by its name."""
        return next((e.pinned_key(authority) for e in self.layout().nodes if e.node == node), b"")

    def address_of(self, node: NodeId) -> str | None:
        """Returns the address to dial first. Empty: it has no peer port; None: the node is not a member."""
        stored = self._in_layout(node)
        confirmed, stored_then = self._confirmed.get(node, ("", None))
        return confirmed if confirmed and stored_then == stored else stored

    def alternatives(self, node: NodeId) -> list[str]:
        """Returns the addresses to try when a peer does not answer at `address_of`, the most likely first."""
        reported = [told[node] for told in self._reported.values() if node in told]
        taken = {"", self.own, self.address_of(node), *map(self.address_of, self._confirmed)}
        seeds = [seed for seed in self.seeds if seed not in taken]
        found = dict.fromkeys((*reported, self._in_layout(node) or "", *seeds))
        return [address for address in found if address not in {"", self.address_of(node)}]

    def confirm(self, node: NodeId, address: str) -> bool:
        """Notes that a member is at this address. Returns whether it was believed to be elsewhere."""
        before, stored = self.address_of(node), self._in_layout(node)
        if stored is None:
            return False
        self._confirmed[node] = address, stored
        return address != before

    def to_tell(self) -> tuple[NodeAddress, ...]:
        """Returns the addresses for gossip: this node's own, and the confirmed ones that the layout lacks."""
        known = [NodeAddress(self._me, self.own)] if self.own else []
        for entry in self.layout().nodes:
            confirmed, stored_then = self._confirmed.get(entry.node, ("", None))
            if stored_then == entry.address != confirmed:
                known.append(NodeAddress(entry.node, confirmed))
        return tuple(known)

    def hear(self, sender: NodeId, addresses: Sequence[NodeAddress]) -> bool:
        """Takes the addresses that a peer tells. Returns whether the peer has moved."""
        if not self.is_member(sender):
            return False
        told = {one.node: one.address for one in addresses if one.address}
        own = told.pop(sender, None)
        self._reported[sender] = told
        return own is not None and self.confirm(sender, own)

    def _in_layout(self, node: NodeId) -> str | None:
        return next((entry.address for entry in self.layout().nodes if entry.node == node), None)
