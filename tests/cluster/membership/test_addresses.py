"""Tests how a node finds its peers while the layout has outdated addresses."""

from msgspec.structs import replace

from cluster.layout.document import Layout
from cluster.layout.members import NodeEntry
from cluster.membership.addresses import AddressBook, NodeAddress


class Cluster:
    """The address books of nodes 1 to 3, which have all moved from old:N to new:N."""

    def __init__(self):
        nodes = tuple(NodeEntry(node, f"old:{node}") for node in (1, 2, 3))
        self.layout = Layout(1, bytes(16), nodes, (), 0, 1, 0, "code")
        self.books = {node: AddressBook(node, lambda: self.layout) for node in (1, 2, 3)}
        for node, book in self.books.items():
            book.own = f"new:{node}"

    def ping(self, sender, receiver):
        return self.books[receiver].hear(sender, self.books[sender].to_gossip())

    def store(self, node, address):
        nodes = [replace(n, address=address) if n.node == node else n for n in self.layout.nodes]
        self.layout = replace(self.layout, nodes=tuple(nodes))


def test_a_seed_address_is_tried_for_every_peer_until_its_node_is_known():
    book = Cluster().books[2]
    book.seeds = ("new:1", "new:2")
    assert (book.address_of(1), book.address_of(3)) == ("old:1", "old:3")
    assert book.alternatives(1) == book.alternatives(3) == ["new:1"]
    book.confirm(1, "new:1")
    assert book.address_of(1) == "new:1"
    assert book.alternatives(1) == ["old:1"]
    assert book.alternatives(3) == []


def test_the_seed_shares_the_addresses_of_the_nodes_that_reached_it():
    cluster = Cluster()
    assert cluster.ping(2, 1)
    assert cluster.ping(3, 1)
    assert not cluster.ping(3, 1)
    cluster.ping(1, 2)
    assert cluster.books[2].address_of(3) == "old:3"  # a gossiped address is only a candidate
    assert cluster.books[2].alternatives(3) == ["new:3"]


def test_a_newer_address_in_the_layout_takes_effect_and_ends_the_gossip():
    cluster = Cluster()
    cluster.ping(2, 1)
    cluster.store(2, "newer:2")
    assert cluster.books[1].address_of(2) == "newer:2"
    assert cluster.books[1].to_gossip() == (NodeAddress(1, "new:1"),)


def test_an_unknown_node_is_neither_trusted_nor_dialled():
    book = Cluster().books[1]
    assert not book.hear(9, [NodeAddress(9, "there:9"), NodeAddress(2, "there:2")])
    assert book.address_of(9) is None
    assert book.alternatives(2) == []
