"""An HTTP proxy on the way to another server (RFC 9110, section 9.3.6, and RFC 9112, section 3.2.2)."""

import base64
import ipaddress
from contextlib import suppress
from urllib.parse import unquote, urlsplit
from urllib.request import getproxies_environment, proxy_bypass

import attrs
import httpcore2

from cluster.base.errors import ConfigError


@attrs.frozen
class HttpProxy:
    """The address of a proxy, and the headers with its credentials."""

    origin: httpcore2.Origin
    headers: list[tuple[bytes, bytes]] = attrs.field(repr=False)

    async def tunnel(
        self, stream: httpcore2.AsyncNetworkStream, server: httpcore2.Origin, seconds: float
    ) -> httpcore2.AsyncNetworkStream:
        """Turns a connection to the proxy into one to a server. Raises the errors of httpcore2."""
        host = b"[%b]" % server.host if b":" in server.host else server.host
        target = b"%b:%d" % (host, server.port)
        own = self.origin
        request = httpcore2.Request(
            "CONNECT",
            httpcore2.URL(scheme=own.scheme, host=own.host, port=own.port, target=target),
            headers=[(b"host", target), *self.headers],
            extensions={"timeout": {"read": seconds, "write": seconds}},
        )
        connection = httpcore2.AsyncHTTP11Connection(own, stream)
        response = await connection.handle_async_request(request)
        if not 200 <= response.status < 300:
            await connection.aclose()
            raise httpcore2.ConnectError(f"the proxy has answered with status {response.status}")
        tunnel: httpcore2.AsyncNetworkStream = response.extensions["network_stream"]
        return tunnel


def proxy_of_environment(url: str) -> HttpProxy | None:
    """Returns the proxy that HTTPS_PROXY, HTTP_PROXY and NO_PROXY name for a server. Raises ConfigError.

    As in MinIO's client, a loopback address is always reached directly.
    """
    server = urlsplit(url)
    text = getproxies_environment().get(server.scheme)
    if not text or _is_loopback(server.hostname or "") or proxy_bypass(server.netloc):
        return None
    with suppress(ValueError):
        proxy = urlsplit(text if "://" in text else f"http://{text}")
        if proxy.scheme == "http" and proxy.hostname:
            origin = httpcore2.Origin(b"http", proxy.hostname.encode("idna"), proxy.port or 80)
            pair = unquote(f"{proxy.username}:{proxy.password or ''}").encode()
            credentials = b"proxy-authorization", b"Basic " + base64.b64encode(pair)
            return HttpProxy(origin, [credentials] if proxy.username else [])
    # The value is not quoted, because it may have a password.
    raise ConfigError(
        f"{server.scheme.upper()}_PROXY must look like http://HOST:PORT. To do without it, add "
        f"{server.hostname} to NO_PROXY"
    )


def _is_loopback(host: str) -> bool:
    with suppress(ValueError):
        return ipaddress.ip_address(host).is_loopback
    return host == "localhost"
