"""The admin operation that shows the gRPC listeners of the cluster."""

from collections.abc import Callable

from cluster.admin.api.base import AdminRequest, AdminResponse
from cluster.admin.service import AdminContext, AdminOperation
from cluster.layout.names import name_of
from ext.grpc.meters import GRPC_CALLS, GRPC_CALLS_IN_FLIGHT


class GrpcListenerStatus(AdminResponse, frozen=True, kw_only=True):
    """The listener of one node. `calls` counts those that have ended since the node started, by their status code."""

    node_name: str
    url: str
    calls_in_flight: int
    calls: dict[str, int]


class GrpcStatus(AdminResponse, frozen=True):
    """The listeners of all nodes. `others` are the nodes that have none, or have not answered."""

    listeners: list[GrpcListenerStatus]
    others: list[str]


class GetGrpcStatus(AdminRequest[GrpcStatus], frozen=True):
    """Returns the address and the numbers of calls of each gRPC listener."""

    route = "GET /grpc"
    is_forwardable = True


def grpc_status_operation(find_url: Callable[[], str]) -> AdminOperation[GetGrpcStatus]:
    """Returns the operation. `find_url` returns the URL of this node's listener."""

    async def get_status(context: AdminContext, request: GetGrpcStatus) -> GrpcStatus:
        async def answer_here() -> GrpcStatus:
            calls: dict[str, int] = {}
            for (_, code), (count,) in GRPC_CALLS.series.items():
                calls[code] = calls.get(code, 0) + int(count)
            own = GrpcListenerStatus(
                node_name=name_of(context.node.layout, context.node.core.me),
                url=find_url(),
                calls_in_flight=int(GRPC_CALLS_IN_FLIGHT.series.get((), [0])[0]),
                calls=calls,
            )
            return GrpcStatus([own], [])

        answers, others = await context.ask_nodes(request, answer_here)
        return GrpcStatus([answers[name].listeners[0] for name in sorted(answers)], others)

    return AdminOperation(GetGrpcStatus, get_status)
