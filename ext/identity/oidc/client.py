"""Talks to one OpenID Connect provider: discovery, its signing keys, and the token endpoint.

Requests go only to the URL that an operator has configured, and to those that its discovery document names. However
many tokens arrive, a process asks a provider for its keys at most once in REFETCH_SECONDS.
"""

import json
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any
from urllib.parse import quote_plus

import httpx2
import msgspec
import trio

from cluster.access.records import Provider
from cluster.base.errors import ConfigError
from cluster.base.runtime import Runtime
from cluster.base.timeouts import fail_after_waiting
from cluster.base.tls_client import describe_failure, trust_authorities
from ext.identity.oidc.errors import ProviderError, UnknownSignerError
from ext.identity.oidc.id_tokens import SigningKey, parse_key_set, verify_id_token

FRESH_SECONDS = 300.0  # how long a key that the provider has withdrawn is still accepted
STALE_SECONDS = 3600.0  # the same while the provider is down
REFETCH_SECONDS = 2.0
_REQUEST_SECONDS = 5.0
_MAX_ANSWER_BYTES = 256 * 1024


class Discovery(msgspec.Struct, frozen=True):
    """The fields of a discovery document that are used (OpenID Connect Discovery 1.0, section 3)."""

    issuer: str
    jwks_uri: str
    authorization_endpoint: str = ""
    token_endpoint: str = ""
    token_endpoint_auth_methods_supported: tuple[str, ...] = ("client_secret_basic",)


class ProviderUnreachable(msgspec.Struct, frozen=True):
    """Event: the keys of an OpenID Connect provider could not be fetched. It is published once for each outage."""

    provider: str
    reason: str


class ProviderClient:
    """The cached keys of a provider. The coroutines raise ProviderError."""

    def __init__(self, provider: Provider, runtime: Runtime, now: Callable[[], float]) -> None:
        """Blocks while it loads certificates. Raises ConfigError if those or the given keys are invalid.

        Tokens expire by `now`, which returns seconds since 1970.
        """
        self.provider = provider
        self._runtime = runtime
        self._now = now
        self._discovery: Discovery | None = None
        self._keys: Sequence[SigningKey] = ()
        self._fetched_at = -math.inf  # when the last successful attempt ended
        self._began_at = -math.inf  # when the last attempt began
        self._tried_at = -math.inf  # when the last attempt ended
        self._problem = ""  # why the last attempt has failed
        self._fetching = trio.Lock()
        self._tls = trust_authorities(provider.ca_certificates)
        try:
            self._keys = parse_key_set(json.loads(provider.keys)) if provider.keys else ()
        except (ValueError, RecursionError) as error:
            raise ConfigError(f"the key set cannot be used: {error}") from None

    async def verify(self, token: str, audiences: Sequence[str]) -> Mapping[str, Any]:
        """Returns the claims of a valid token. An unknown key makes it fetch the keys again. Raises IdTokenError."""
        arrived = trio.current_time()

        def verified() -> Mapping[str, Any]:
            now = self._now()
            issuer = self.provider.issuer
            return verify_id_token(token, self._keys, issuer=issuer, audiences=audiences, now=now)

        await self.require_keys()
        try:
            return verified()
        except UnknownSignerError:
            if self.provider.keys:
                raise
        await self._refresh(arrived)
        if self._problem:
            raise ProviderError(self._problem)
        return verified()

    async def require_keys(self) -> None:
        """Fetches the keys unless they are fresh or were given. Stale ones are good enough if that fails."""
        now = trio.current_time()
        if self.provider.keys or now - self._fetched_at < FRESH_SECONDS:
            return
        has_stale_keys = now - self._fetched_at < STALE_SECONDS
        if not (has_stale_keys and self._fetching.locked()):
            await self._refresh(now - REFETCH_SECONDS)
        if trio.current_time() - self._fetched_at >= STALE_SECONDS:
            raise ProviderError(self._problem)

    async def discover(self) -> Discovery:
        """Returns the discovery document of a provider that signs people in."""
        await self.require_keys()
        discovery = self._discovery
        if (
            discovery is None
            or not discovery.authorization_endpoint
            or not discovery.token_endpoint
        ):
            raise ProviderError("the provider has no authorization endpoint or no token endpoint")
        return discovery

    async def redeem(self, code: str, *, redirect_uri: str, verifier: str, secret: str) -> str:
        """Exchanges an authorization code for an ID token (RFC 6749, section 4.1.3, and RFC 7636)."""
        discovery = await self.discover()
        client_id = self.provider.client_id
        form = {
            "grant_type": "authorization_code",
            "code": code,
            "redirect_uri": redirect_uri,
            "code_verifier": verifier,
        }
        basic = None
        if secret and "client_secret_basic" in discovery.token_endpoint_auth_methods_supported:
            basic = quote_plus(client_id), quote_plus(secret)
        else:
            form["client_id"] = client_id
            if secret:
                form["client_secret"] = secret
        answer = await self._ask(discovery.token_endpoint, form, basic)
        token = answer.get("id_token")
        if not isinstance(token, str):
            raise ProviderError("the token endpoint has returned no ID token")
        return token

    async def _refresh(self, since: float) -> None:
        """Returns when an attempt to fetch the keys has ended after `since`. Concurrent callers share it."""
        async with self._fetching:
            if self._tried_at >= since:
                return
            await trio.sleep(max(0, self._began_at + REFETCH_SECONDS - trio.current_time()))
            self._began_at = trio.current_time()
            try:
                await self._fetch_keys()
                self._problem = ""
                self._fetched_at = trio.current_time()
            except ProviderError as error:
                if not self._problem:
                    self._runtime.emit(ProviderUnreachable(self.provider.name, str(error)))
                self._problem = str(error)
            self._tried_at = trio.current_time()

    async def _fetch_keys(self) -> None:
        issuer = self.provider.issuer
        url = f"{issuer.rstrip('/')}/.well-known/openid-configuration"
        try:
            discovery = msgspec.convert(await self._ask(url), Discovery)
        except msgspec.ValidationError as error:
            raise ProviderError(f"{url} is not a discovery document: {error}") from None
        if discovery.issuer != issuer:
            raise ProviderError(f"{url} names another issuer, {discovery.issuer!r}")
        schemes = ("https://",) if issuer.startswith("https://") else ("https://", "http://")
        for named in (
            discovery.jwks_uri,
            discovery.authorization_endpoint,
            discovery.token_endpoint,
        ):
            if named and not named.startswith(schemes):
                raise ProviderError(f"{url} names {named!r}, which is not an https:// URL")
        try:
            self._keys = parse_key_set(await self._ask(discovery.jwks_uri))
        except ValueError as error:
            raise ProviderError(f"{discovery.jwks_uri} cannot be used: {error}") from None
        self._discovery = discovery

    async def _ask(
        self, url: str, form: Mapping[str, str] | None = None, basic: tuple[str, str] | None = None
    ) -> Mapping[str, Any]:
        """Returns the JSON object with which a URL answers a GET, or the POST of a form."""
        method = "GET" if form is None else "POST"
        body = bytearray()
        headers = {"accept": "application/json", "accept-encoding": "identity"}
        try:
            async with fail_after_waiting(_REQUEST_SECONDS):
                async with (
                    httpx2.AsyncClient(
                        verify=self._tls, auth=basic, headers=headers, timeout=None
                    ) as client,
                    client.stream(method, url, data=form) as response,
                ):
                    async for data in response.aiter_raw():
                        body += data
                        if len(body) > _MAX_ANSWER_BYTES:
                            break
            answer = json.loads(body)
        except trio.TooSlowError:
            raise ProviderError(f"{url} does not answer") from None
        except (httpx2.HTTPError, httpx2.InvalidURL, OSError) as error:
            raise ProviderError(f"{url} cannot be reached: {describe_failure(error)}") from None
        except ValueError, RecursionError:
            raise ProviderError(f"{url} does not answer with JSON") from None
        if response.status_code != 200 or not isinstance(answer, dict):
            code = answer.get("error", "") if isinstance(answer, dict) else ""
            raise ProviderError(
                f"{url} answers with status {response.status_code} {code!s:.64}".strip()
            )
        return answer
