"""Messages about the versions of the nodes, and the feature level of the cluster."""

from cluster.admin.api.base import AdminRequest, AdminResponse


class NodeVersion(AdminResponse, frozen=True):
    """The version of storectl that a node is running."""

    node_name: str
    version: str
    supported_level: int  # the highest feature level of that version


class UpgradePlan(AdminResponse, frozen=True):
    """The feature level in force, and what the nodes support."""

    feature_level: int
    nodes: list[NodeVersion]
    unreachable: list[str]  # the names of the nodes that did not answer


class PlanUpgrade(AdminRequest[UpgradePlan], frozen=True):
    """Asks every node for its version. It takes up to five seconds."""

    route = "GET /cluster/upgrade"
    is_forwardable = True


class UpgradeCluster(AdminRequest[UpgradePlan], frozen=True):
    """Raises the feature level, if all nodes answer and support it. Versions without that level can no longer start.

    `without` names lost nodes or machines, which need not answer. They can return only with a version that has the
    level.
    """

    route = "POST /cluster/upgrade"
    feature_level: int
    without: tuple[str, ...] = ()
