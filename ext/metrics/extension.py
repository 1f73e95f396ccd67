"""Assembles the extension. Every node imports this module, so prometheus_client and Starlette are imported later."""

from collections.abc import Sequence
from functools import partial

lazy from starlette.routing import BaseRoute

from cluster.admin.api.traffic import GetGrowth, GetMetrics, GetRequestCounts, GetTraffic
from cluster.admin.service import AdminOperation
from cluster.base.supervision import Emit, keep_all_running
from cluster.node.running import Node
from ext.api import Extension
from ext.metrics.collector import collector_of, get_metrics
from ext.metrics.events import EVENT_COUNTERS
from ext.metrics.growth import get_growth, keep_recording_growth
from ext.metrics.processes import ReadMeters, read_meters
from ext.metrics.requests import count_request
from ext.metrics.traffic import get_request_counts, get_traffic
from ext.site import AdminSite
from s3.answered import Answered
lazy from ext.metrics.endpoint import metrics_route


def setup_metrics() -> Extension:
    """Returns the extension."""
    return Extension(
        admin_operations=[
            AdminOperation(GetMetrics, get_metrics),
            AdminOperation(GetTraffic, get_traffic),
            AdminOperation(GetRequestCounts, get_request_counts),
            AdminOperation(GetGrowth, get_growth),
        ],
        routes=_make_routes,
        consumers={Answered: count_request, **EVENT_COUNTERS},
        queries={ReadMeters: read_meters},
        task=_run,
    )


def _make_routes(site: AdminSite) -> Sequence[BaseRoute]:
    return [metrics_route(site)]


async def _run(node: Node, emit: Emit) -> None:
    await keep_all_running(
        {"metrics": collector_of(node).run, "growth": partial(keep_recording_growth, node)}, emit
    )
