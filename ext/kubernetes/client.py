"""Calls the API server with the pod's service account. The official client is large, and does not run on Trio."""

import os
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import attrs
import httpx2
import msgspec
import trio
from cryptography import x509

from cluster.base.tls_client import describe_failure

_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_REQUEST_SECONDS = 10.0
_IDLE_SECONDS = 60.0


class KubernetesError(Exception):
    """A request has failed. `status` is that of the response, or 0 if there was no usable one."""

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.status = status


class _Status(msgspec.Struct):
    message: str


@attrs.frozen
class KubernetesClient:
    """A connection to the API server. Each request takes at most ten seconds, and raises KubernetesError."""

    _http: httpx2.AsyncClient
    _server_name: str
    namespace: str

    async def get[T](self, path: str, kind: type[T]) -> T:
        """Returns an object."""
        return await self._send("GET", path, b"", kind)

    async def patch(self, path: str, changes: object) -> None:
        """Applies a JSON merge patch (RFC 7386)."""
        await self._send("PATCH", path, msgspec.json.encode(changes), msgspec.Raw)

    async def _send[T](self, method: str, path: str, body: bytes, kind: type[T]) -> T:
        try:
            with trio.fail_after(_REQUEST_SECONDS):
                token = await trio.Path(_ACCOUNT, "token").read_text()  # the kubelet renews it
                response = await self._http.request(
                    method,
                    path,
                    content=body,
                    extensions={"sni_hostname": self._server_name},
                    headers={
                        "authorization": f"Bearer {token}",
                        "content-type": "application/merge-patch+json",
                    },
                )
            if response.is_success:
                return msgspec.json.decode(response.content, type=kind)
            refusal = msgspec.json.decode(response.content, type=_Status)
        except (OSError, httpx2.HTTPError, trio.TooSlowError, msgspec.DecodeError) as error:
            reason = describe_failure(error)
            raise KubernetesError(f"the API server cannot be reached: {reason}") from error
        raise KubernetesError(refusal.message, response.status_code)


@asynccontextmanager
async def open_client() -> AsyncIterator[KubernetesClient]:
    """Yields a client for the cluster in which this process runs. Raises KubernetesError."""
    try:
        host = os.environ["KUBERNETES_SERVICE_HOST"]
        port = os.environ["KUBERNETES_SERVICE_PORT"]
        namespace = await trio.Path(_ACCOUNT, "namespace").read_text()
        trusted = await trio.Path(_ACCOUNT, "ca.crt").read_text()
        # Unlike the default context, this one accepts the authorities of older clusters.
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.load_verify_locations(cadata=trusted)
        server_name = choose_server_name(host, trusted)
        url = httpx2.URL(scheme="https", host=host, port=int(port))
    except (KeyError, OSError, ValueError) as error:
        raise KubernetesError(f"this process has no usable service account: {error}") from error
    limits = httpx2.Limits(keepalive_expiry=_IDLE_SECONDS)
    async with httpx2.AsyncClient(
        base_url=url, verify=tls, trust_env=False, timeout=_REQUEST_SECONDS, limits=limits
    ) as http:
        yield KubernetesClient(http, server_name, namespace)


def choose_server_name(host: str, trusted_pem: str) -> str:
    """Returns the name for which the API server's certificate must be valid, which is normally `host`.

    A cluster without an authority gives its pods the server's own certificate, which may lack the address of the
    Service. The server is then verified by the address that this certificate names. Raises ValueError.
    """
    certificate, *others = x509.load_pem_x509_certificates(trusted_pem.encode())
    addresses = [
        str(address)
        for extension in certificate.extensions
        if isinstance(extension.value, x509.SubjectAlternativeName)
        for address in extension.value.get_values_for_type(x509.IPAddress)
    ]
    if others or not addresses or host in addresses:
        return host
    return addresses[0]
