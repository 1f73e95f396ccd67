"""Leads browsers from the addresses at which they found MinIO's console to ours."""

from collections.abc import Sequence
from functools import partial

lazy from starlette.requests import Request
lazy from starlette.responses import HTMLResponse, RedirectResponse
lazy from starlette.routing import BaseRoute, Route

from cluster.admin.api.base import API_PREFIX
from ext.api import Extension
from ext.console.redirect import find_browsed_host, redirect_to
from ext.site import AdminSite
from s3.protocol.messages import RequestHead, Response

CALLBACK_PATH = (
    "/oauth_callback"  # the redirect URI that is registered at a provider for MinIO's console
)
_PAGES = ("/minio", "/minio/{rest:path}", "/login", "/browser", "/browser/{rest:path}")


def console_extension(*, url: str, port: int, provider: str) -> Extension:
    """Returns the extension that redirects.

    Args:
        url: The public address of the console, if it has one.
        port: Otherwise its port on the host of the S3 port. With neither, browsers at the S3 port are not redirected.
        provider: The provider whose sign-ins end at CALLBACK_PATH, if any.
    """
    return Extension(
        s3_front_page=partial(_redirect_browser, url, port) if url or port else None,
        routes=partial(_console_routes, provider),
    )


def _redirect_browser(url: str, port: int, head: RequestHead) -> Response | None:
    host = find_browsed_host(head)
    return redirect_to(url or f"{head.scheme}://{host}:{port}", head) if host else None


def _console_routes(provider: str, _: AdminSite) -> Sequence[BaseRoute]:
    async def forward(request: Request) -> RedirectResponse:
        return RedirectResponse(f".{API_PREFIX}/oidc/{provider}/callback?{request.url.query}", 303)

    async def lead_to_start(request: Request) -> HTMLResponse:
        """Answers with status 200, because health checks ask for these pages, and may not follow a redirect."""
        start = "../" * (request.url.path.count("/") - 1) or "./"
        return HTMLResponse(f'<!doctype html><meta http-equiv="refresh" content="0; url={start}">')

    pages = [Route(path, lead_to_start) for path in _PAGES]
    return [*pages, Route(CALLBACK_PATH, forward)] if provider else pages
