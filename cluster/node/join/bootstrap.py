"""Bootstraps a cluster: collects its first nodes until enough have joined, and makes the first layout. Pure."""

from collections.abc import Sequence

from cluster.base.ids import ClusterId, NodeId
from cluster.erasure.profile import parse_profile
from cluster.layout.document import Layout
from cluster.layout.levels import OLDEST_LEVEL, FeatureLevelError
from cluster.layout.members import NOT_A_MEMBER
from cluster.node.join.server import BootstrapNode, JoiningNode, JoinPendingError
from cluster.node.join.tokens import TokenUse, use_for
from cluster.topology.formation import first_layout


class NoMembers:
    """The PeerDirectory of a cluster that is not formed yet."""

    def why_refused(self, node: NodeId) -> str:
        """Every node is refused."""
        return f"node {node} {NOT_A_MEMBER}"

    def pinned_key(self, node: NodeId, authority: bytes) -> bytes:
        """No key is pinned."""
        del node, authority
        return b""

    def address_of(self, node: NodeId) -> None:
        """No node has an address."""

    def alternatives(self, node: NodeId) -> Sequence[str]:
        """There is no other address to try."""
        del node
        return ()

    def confirm(self, node: NodeId, address: str) -> None:
        """No node is dialled."""


class ClusterBootstrap:
    """The nodes that have joined so far. A repeated request from a node replaces its earlier one."""

    def __init__(
        self,
        cluster: ClusterId,
        first: BootstrapNode,
        wanted: int,
        code: str | None,
    ) -> None:
        """Raises ConfigError if `code` is not a valid erasure code."""
        self._cluster = cluster
        self._first = first
        self.wanted = wanted
        self._profile = parse_profile(code) if code else None
        self._others: dict[NodeId, BootstrapNode] = {}
        self.uses: tuple[TokenUse, ...] = ()  # persisted later, so that used tokens stay used

    @property
    def present(self) -> int:
        """The number of nodes that have joined, including the first."""
        return 1 + len(self._others)

    def add(self, joining: JoiningNode) -> None:
        """Adds a node.

        Raises:
            FeatureLevelError: Its version is too old.
            TokenError: The token is used up.
            JoinPendingError: Enough nodes have joined.
        """
        if joining.entry.supported_level < OLDEST_LEVEL:
            raise FeatureLevelError(
                f"the new cluster needs feature level {OLDEST_LEVEL}, but storectl {joining.entry.version} "
                f"supports only level {joining.entry.supported_level}: install the version that the other nodes run"
            )
        node = joining.entry.node
        address = joining.entry.address
        if node not in self._others:
            uses = use_for(joining.token, joining.entry.fingerprint, self.uses, now_ms=0)
            # A node that has lost its state directory meanwhile returns with another id, and must not count twice.
            others = {
                other_id: other
                for other_id, other in self._others.items()
                if other.entry.address != address
            }
            if 1 + len(others) >= self.wanted:
                raise JoinPendingError(
                    f"the first {self.wanted} nodes have joined: this one joins once the cluster is formed"
                )
            self.uses = uses
            self._others = others
        self._others[node] = BootstrapNode(joining.entry, joining.drives)

    def layout(self) -> Layout:
        """Makes the first layout. Raises ConfigError if the drives cannot be spread well enough."""
        assert self.present == self.wanted
        nodes = [self._first, *self._others.values()]
        drives = {node.entry: node.drives for node in nodes}
        return first_layout(self._cluster, drives, self._profile)
