"""Serves /metrics on the admin listener."""

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from cluster.admin.api.traffic import GetMetrics
from ext.metrics.collector import collector_of
from ext.site import AdminSite

_MEDIA_TYPE = "text/plain; version=0.0.4; charset=utf-8"


def metrics_route(site: AdminSite) -> Route:
    """Returns the route. It needs no quorum, because metrics matter most when that is lost."""

    async def scrape(request: Request) -> Response:
        if not site.config.metrics_public:
            caller = await site.authenticate(request, without_quorum=True)
            caller.require(GetMetrics.action())
        return Response(await collector_of(site.node).scrape(), media_type=_MEDIA_TYPE)

    return Route("/metrics", scrape)
