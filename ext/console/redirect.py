"""Sends a browser that opens the S3 port to the console, which is on the admin listener."""

import re

from s3.protocol.messages import RequestHead, Response

_HOST = re.compile(r"([\w.-]+|\[[0-9a-fA-F:.]+\])(:[0-9]+)?", re.ASCII)
_ANY_HOST = frozenset({"", "0.0.0.0", "::"})  # noqa: S104 - they are only compared
_LOOPBACK = frozenset({"localhost", "127.0.0.1", "::1"})


def find_browsed_host(head: RequestHead) -> str:
    """Returns the host in the address bar without its port, or "" if the request is not that of a browser."""
    host = _HOST.fullmatch(head.host)
    if host is None or "text/html" not in (head.headers.get(b"accept") or ""):
        return ""
    return host[1]


def redirect_to(location: str, head: RequestHead) -> Response | None:
    """Returns the redirect to an origin, or None if a proxy has sent the request for that origin to the S3 port."""
    if location.rstrip("/") == head.origin:
        return None
    return Response(status=307, headers=[(b"Location", location.encode())])


def redirect_to_listener(
    head: RequestHead, *, scheme: str, host: str, port: int
) -> Response | None:
    """Returns the redirect to the admin listener at this address, or None unless the browser is likely to reach it.

    Nobody is led from a proxy's HTTPS to plain HTTP.
    """
    browsed = find_browsed_host(head)
    if not browsed or not port or head.scheme != scheme:
        return None
    browsed_host = browsed.strip("[]")
    are_both_loopback = host in _LOOPBACK and browsed_host in _LOOPBACK
    if host in _ANY_HOST or host == browsed_host or are_both_loopback:
        return redirect_to(f"{scheme}://{browsed}:{port}", head)
    return None
