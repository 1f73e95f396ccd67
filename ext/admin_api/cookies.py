"""The cookie of a console session, and its protection against cross-site request forgery.

SameSite alone is not enough. The S3 port of the same host is the same site, and serves whatever HTML was uploaded.
"""

from starlette.requests import Request
from starlette.responses import Response

from cluster.admin.api.base import AdminError
from cluster.admin.api.callers import CONSOLE_HEADER
from ext.admin_api.application import head_of


class SessionCookie:
    """The cookie of one cluster. Browsers share cookies among the ports of a host, so its name has the cluster's id."""

    def __init__(self, cluster: bytes) -> None:
        self._name = f"storectl-{cluster.hex()[:8]}"

    def read(self, request: Request) -> str:
        """Returns the cookie's value, or "" if there is none. Raises AdminError (403) for a cross-origin request."""
        value = request.cookies.get(self._name_for(request), "")
        if value:
            require_same_origin(request)
        return value

    def write(self, response: Response, request: Request, value: str) -> None:
        """Sets the cookie until the browser is closed, or removes it if the value is empty."""
        response.set_cookie(
            self._name_for(request),
            value,
            max_age=None if value else 0,
            secure=head_of(request).scheme == "https",
            httponly=True,
            samesite="strict",
        )

    def _name_for(self, request: Request) -> str:
        # The prefix keeps other hosts of the domain, such as virtual-hosted buckets, from setting the cookie.
        return f"__Host-{self._name}" if head_of(request).scheme == "https" else self._name


def require_same_origin(request: Request) -> None:
    """Raises AdminError (403) if a page of another origin may have caused the request.

    Source: OWASP's Cross-Site Request Forgery Prevention Cheat Sheet, on Fetch Metadata and on custom headers.
    """
    site = request.headers.get("sec-fetch-site")
    origin = request.headers.get("origin")
    if site is not None:
        is_own = site in {"same-origin", "none"}
    else:
        is_own = origin is None or origin.partition("://")[2] == head_of(request).host
    if not is_own:
        raise AdminError(403, "a session cannot be used by a page of another origin")
    if request.method not in {"GET", "HEAD"} and request.headers.get(CONSOLE_HEADER) != "1":
        raise AdminError(403, f"this request needs the header {CONSOLE_HEADER}: 1")
