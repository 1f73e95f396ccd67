"""Messages about nodes. A request names a node by its name, its peer address or its id."""

from typing import Literal

from msgspec import UNSET, UnsetType

from cluster.admin.api.base import AdminRequest, AdminResponse, Name


class NodeInfo(AdminResponse, frozen=True):
    """A member of the cluster, as seen by the node that answers."""

    node: int
    name: str
    address: str
    machine: str
    drives: int
    is_asked: bool  # it is the node that answers
    is_excluded: bool  # by a forced recovery, or by a revocation
    is_up: bool
    in_maintenance: bool
    is_retiring: bool  # its data is moving to other nodes, or has moved
    reason: str  # why it is down
    connected_over: dict[str, str]  # the protocol for each kind of traffic
    clock_ahead_ms: int | None  # the offset of its wall clock; null if it is unknown
    version: str  # of the storectl that it runs, or last ran
    supported_level: int  # the highest feature level of that version
    zone: str = ""  # empty if it names none
    is_revoked: bool = False


class ListNodes(AdminRequest[list[NodeInfo]], frozen=True):
    """Lists the members of the cluster, without waiting for any of them."""

    route = "GET /nodes"
    works_without_quorum = True


class FindNodes(AdminRequest[list[NodeInfo]], frozen=True):
    """Returns the named node, or all nodes of the named machine."""

    route = "GET /node"
    works_without_quorum = True
    node: Name


class NewJoinToken(AdminResponse, frozen=True):
    """A token with which nodes can join."""

    token: str


class CreateJoinToken(AdminRequest[NewJoinToken], frozen=True):
    """Creates a token with which `uses` nodes can join within `seconds`, which may be up to 30 days.

    It ends earlier if the credential of the caller expires or is revoked.
    """

    route = "POST /node/token"
    uses: int = 1
    seconds: int = 3600


class RemovedNode(AdminResponse, frozen=True):
    """A former member, and the epoch of the first layout without it."""

    node: int
    name: str
    epoch: int


class PlanNodeRemoval(AdminRequest[NodeInfo], frozen=True):
    """Checks that RemoveNode would accept a node."""

    route = "GET /node/remove"
    node: Name


class RemoveNode(AdminRequest[RemovedNode], frozen=True):
    """Permanently removes a node whose drives hold no objects. A node cannot remove itself."""

    route = "POST /node/remove"
    node: Name


class NodeRevocation(AdminResponse, frozen=True):
    """The nodes that a revocation shuts out."""

    names: list[str]
    holds_data: bool  # the store has less redundancy until that data is rebuilt
    has_cluster_secret: bool  # the node that was asked has one; those of all members are revoked
    warnings: tuple[str, ...] = ()  # about members whose cluster secrets may stay valid


class PlanNodeRevocation(AdminRequest[NodeRevocation], frozen=True):
    """Checks that RevokeNode would accept a node or a machine. It takes up to 25 seconds."""

    route = "GET /node/revoke"
    node: Name
    force: bool = False


class RevokeNode(AdminRequest[NodeRevocation], frozen=True):
    """Ends the membership of a node, or of all nodes of a machine, at once and permanently. Its data is rebuilt later.

    It is refused if the other nodes would have no quorum.
    """

    route = "POST /node/revoke"
    node: Name
    force: bool = False  # accept that objects may be lost


class DegradedSet(AdminResponse, frozen=True):
    """The fault tolerance of the erasure sets while a node with failed drives is being retired."""

    tolerates: int  # further losses until the rebuild ends; -1 if some writes fail
    tolerates_then: int  # further losses after it


class NodeRetirement(AdminResponse, frozen=True):
    """The progress of a node's retirement."""

    node: int
    name: str
    positions: int  # the number of positions that its drives still hold
    is_draining: bool
    is_empty: bool  # the node can be removed
    degraded_sets: list[DegradedSet]


class PlanNodeRetirement(AdminRequest[NodeRetirement], frozen=True):
    """Checks that a node can be retired, or shows the progress of its retirement."""

    route = "GET /node/retire"
    node: Name
    whole_machine: bool = False  # the store must be able to do without all nodes of its machine
    force: bool = False


class RetireNode(AdminRequest[NodeRetirement], frozen=True):
    """Begins to move the data of a node to the other nodes. The node may be down."""

    route = "POST /node/retire"
    node: Name
    force: bool = False  # accept that the store survives fewer failures afterwards


class CancelNodeRetirement(AdminRequest[NodeRetirement], frozen=True):
    """Stops the retirement of a node. It gets back what it has handed over."""

    route = "POST /node/keep"
    node: Name


class StopVerdict(AdminResponse, frozen=True, kw_only=True):
    """Whether some nodes can stop together without failing requests. `node` and `name` are those of the first."""

    node: int
    name: str
    ok: bool
    reason: str  # why not, or that they are down already
    is_permanent: bool  # the reason would hold even if all other nodes and drives were healthy
    names: tuple[str, ...]  # of all nodes that were checked


class MaintenanceState(StopVerdict, frozen=True):
    """The result of an attempt to begin or end maintenance."""

    maintenance: Literal["on", "off"]


class CheckNodeStop(AdminRequest[StopVerdict], frozen=True):
    """Checks whether a node, or all nodes of a machine or of a zone, can stop. It takes up to 25 seconds.

    The default is the node that receives the request.
    """

    route = "GET /node/ok-to-stop"
    node: str = ""
    zone: str | UnsetType = UNSET


class SetMaintenance(AdminRequest[MaintenanceState], frozen=True):
    """Makes one attempt to begin or end maintenance of `node`, by default the node that receives the request.

    It takes up to a minute. `force` skips the check whether the node can stop.
    """

    route = "POST /node/maintenance"
    is_forwardable = True
    maintenance: Literal["on", "off"]
    force: bool = False
    node: str = ""


class ClockState(AdminResponse, frozen=True):
    """A node's wall clock, and why the node still distrusts it. `doubt` is empty if it trusts the clock."""

    wall_ms: int
    doubt: str


class AcceptClock(AdminRequest[ClockState], frozen=True):
    """Confirms the wall clock of `node` after a jump; by default that of the node that receives the request."""

    route = "POST /node/accept-clock"
    is_forwardable = True
    node: str = ""
