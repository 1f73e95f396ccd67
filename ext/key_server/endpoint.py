"""Posts JSON to a key server over verified TLS, and translates every failure to KeyServerError."""

import json
from collections.abc import Mapping
from pathlib import Path

import httpx2
import msgspec
import trio

from cluster.access.key_server import KeyServerError
from cluster.base.errors import ConfigError
from cluster.base.listening import is_loopback_host
from cluster.base.timeouts import fail_after_waiting
from cluster.base.tls_client import describe_failure, trust_authorities
from cluster.state.pem_files import read_authorities

REQUEST_SECONDS = 5.0
_MAX_ANSWER_BYTES = 64 * 1024


class KeyServerEndpoint:
    """The address of a key server. The constructor blocks, and raises ConfigError."""

    def __init__(self, url: str, ca_file: str) -> None:
        try:
            parsed = httpx2.URL(url)
        except httpx2.InvalidURL as error:
            raise ConfigError(f"[ext.key_server]: the url is invalid: {error}") from None
        is_local_http = parsed.scheme == "http" and is_loopback_host(parsed.host)
        is_safe = parsed.scheme == "https" or is_local_http
        if not is_safe or not parsed.host or parsed.userinfo or parsed.query:
            raise ConfigError(
                "[ext.key_server]: the master key travels to this server, so the url must be https://HOST[:PORT], "
                "unless the host is a loopback address"
            )
        self.url = url.rstrip("/")
        self.host = parsed.netloc.decode()
        self.path = parsed.path.rstrip("/")
        pem = read_authorities(Path(ca_file)) if ca_file else ""
        self._tls = trust_authorities(pem)

    async def post[T](self, path: str, headers: Mapping[str, str], body: bytes, kind: type[T]) -> T:
        """Returns the decoded answer to a request. Raises KeyServerError."""
        answer = await self.send(path, headers, body)
        try:
            return msgspec.json.decode(answer, type=kind)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            raise KeyServerError(f"{self.url}{path} does not answer like a key server") from None

    async def send(self, path: str, headers: Mapping[str, str], body: bytes) -> bytearray:
        """Returns the body of the answer to a request. Redirects are not followed. Raises KeyServerError."""
        url = self.url + path
        answer = bytearray()
        try:
            async with fail_after_waiting(REQUEST_SECONDS):
                async with (
                    # A proxy of the environment would see a request to a loopback address in the clear.
                    httpx2.AsyncClient(
                        verify=self._tls, trust_env=url.startswith("https"), timeout=None
                    ) as client,
                    client.stream("POST", url, headers=headers, content=body) as response,
                ):
                    async for data in response.aiter_bytes():
                        answer += data
                        if len(answer) > _MAX_ANSWER_BYTES:
                            break
        except trio.TooSlowError:
            raise KeyServerError(f"{url} does not answer") from None
        except httpx2.LocalProtocolError:  # its text would repeat the credential
            raise KeyServerError(f"the credential for {url} is not valid in a header") from None
        except (httpx2.HTTPError, httpx2.InvalidURL, OSError) as error:
            raise KeyServerError(f"{url} cannot be reached: {describe_failure(error)}") from None
        if response.status_code not in {200, 204}:
            raise KeyServerError(
                f"{url} answers with status {response.status_code}{_reason(answer)}"
            )
        return answer


def _reason(answer: bytes | bytearray) -> str:
    """Returns the explanation in an error of Vault or KMS, as one short line that begins with a colon."""
    try:
        fields = json.loads(answer)
        parts = [
            *fields.get("errors", ()),
            *(fields.get(name) for name in ("__type", "message", "Message")),
        ]
    except ValueError, AttributeError, TypeError, RecursionError:
        return ""
    words = " ".join(str(part) for part in parts if part).split()
    return f": {' '.join(words):.200}" if words else ""
