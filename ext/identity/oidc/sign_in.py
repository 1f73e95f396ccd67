"""The routes that sign a browser in to the console: the authorization code flow with PKCE (RFC 7636, RFC 9700).

A node stores nothing between the two steps, so they may reach different nodes. The state, the nonce and the code
verifier are all derived from one random value, which only a cookie of the browser holds.
"""

import base64
import hashlib
import hmac
import re
from collections.abc import Mapping
from urllib.parse import urlencode

import attrs
import msgspec
import trio
from starlette.requests import Request
from starlette.responses import JSONResponse, RedirectResponse, Response
from starlette.routing import Route

from cluster.access.records import Provider
from cluster.access.session_tokens import WebOrigin
from cluster.admin.api.base import API_PREFIX, AdminCaller, AdminError
from cluster.admin.api.providers import SignInWithProvider
from cluster.admin.service import supervise_operation
from ext.identity.authenticator import Authenticator
from ext.identity.credentials import NodeCredential
from ext.identity.oidc.errors import IdTokenError, NoPolicyError, ProviderError, WebIdentityError
from ext.identity.oidc.web_identities import WebIdentities
from ext.site import AdminSite, outage_actions

_PATH = f"{API_PREFIX}/oidc"
_BASE = re.compile(r"(/[\w~-][\w.~-]{0,63}){0,8}/", re.ASCII)
_FLOW_SECONDS = 600
_MAX_REDEMPTIONS = 16  # at a time; anybody can cause one
_MAX_BEARER_LENGTH = 3900  # browsers drop a cookie of more than 4,096 bytes
# The console has a message for each of these words. It never shows a text that a link could supply.
_FAILURES = {400: "expired", 401: "refused", 403: "no-policy", 404: "expired"}


class ProviderSignedIn(msgspec.Struct, frozen=True):
    """Event: a web identity has signed in to the console."""

    user: str
    access_key: str  # of its session
    remote: str


class ProviderSignInFailed(msgspec.Struct, frozen=True):
    """Event: a sign-in through a provider has failed. The browser is told less than `reason`."""

    provider: str
    remote: str
    reason: str


@attrs.frozen
class _Flow:
    """One sign-in. `seed` is random. `base` is the console's path, which a reverse proxy may have moved from "/"."""

    seed: str
    base: str

    @classmethod
    def of_cookie(cls, request: Request) -> _Flow:
        seed, slash, rest = request.cookies.get(_cookie_name(request), "").partition("/")
        return cls(seed, _checked_base(slash + rest))

    def derive(self, purpose: str) -> str:
        return _base64(hmac.digest(self.seed.encode(), purpose.encode(), "sha256"))


class ProviderSignIn:
    """Serves the list of providers, and the two steps of a sign-in with each of them."""

    def __init__(self, site: AdminSite, redirect_uris: Mapping[str, str]) -> None:
        self._redirect_uris = redirect_uris
        self._site = site
        self._core = site.node.core
        self._web = WebIdentities(self._core)
        self._authenticator = Authenticator(
            self._core, outage_actions=outage_actions(site.service.operations)
        )
        self._redemptions = trio.CapacityLimiter(_MAX_REDEMPTIONS)

    def routes(self) -> list[Route]:
        """Returns the routes. Each provider has its own callback, which prevents mix-up attacks."""
        return [
            Route(_PATH, self._list),
            Route(f"{_PATH}/{{provider}}/start", self._start),
            Route(f"{_PATH}/{{provider}}/callback", self._finish),
        ]

    async def _list(self, _: Request) -> Response:
        providers = await self._core.credentials.find_providers()
        return JSONResponse(
            [
                {"provider": provider.name, "label": provider.label or provider.name}
                for provider in providers
                if provider.client_id
            ]
        )

    async def _start(self, request: Request) -> Response:
        provider = await self._find_provider(request)
        try:
            client = await self._web.client_of(provider)
            discovery = await client.discover()
        except ProviderError:
            return _to_console("unavailable")
        flow = _Flow(
            self._core.runtime.rng.randbytes(32).hex(),
            _checked_base(request.query_params.get("base", "")),
        )
        query = {
            "response_type": "code",
            "client_id": provider.client_id,
            "redirect_uri": self._redirect_uri(request, provider, flow),
            "scope": " ".join(dict.fromkeys(("openid", *provider.scopes))),
            "state": flow.derive(f"state {provider.name}"),
            "nonce": flow.derive("nonce"),
            "code_challenge": _base64(hashlib.sha256(flow.derive("verifier").encode()).digest()),
            "code_challenge_method": "S256",
        }
        url = discovery.authorization_endpoint
        separator = "&" if "?" in url else "?"
        response = RedirectResponse(f"{url}{separator}{urlencode(query)}", 303)
        _set_flow_cookie(response, request, flow.seed + flow.base)
        return response

    async def _finish(self, request: Request) -> Response:
        name = request.path_params["provider"][:64]
        remote = request.client.host if request.client else ""
        stranger = AdminCaller("anonymous", f"oidc/{name}", remote=remote)
        try:
            with supervise_operation(SignInWithProvider(name), stranger, self._site.emit):
                credential = await self._sign_in(request)
        except AdminError as error:
            self._site.emit(ProviderSignInFailed(name, remote, str(error)))
            response = _to_console(_FAILURES.get(error.status, "unavailable"))
        else:
            self._site.emit(
                ProviderSignedIn(credential.name, credential.identity.access_key, remote)
            )
            response = _to_console("")
            self._site.set_session_cookie(response, request, credential.bearer)
        _set_flow_cookie(response, request, "")
        return response

    async def _sign_in(self, request: Request) -> NodeCredential:
        """Returns the session for a callback. Raises AdminError or ClusterError."""
        provider = await self._find_provider(request)
        query = request.query_params
        flow = _Flow.of_cookie(request)
        state = flow.derive(f"state {provider.name}")
        given_state = query.get("state", "")
        if not flow.seed or not hmac.compare_digest(given_state.encode(), state.encode()):
            raise AdminError(400, "the sign-in has expired, or was begun in another browser")
        if "code" not in query or query.get("iss", provider.issuer) != provider.issuer:
            raise AdminError(401, f"the provider has refused: {query.get('error', 'no code'):.64}")
        if not self._redemptions.available_tokens:
            raise AdminError(503, "too many sign-ins are under way")
        try:
            async with self._redemptions:
                origin = await self._redeem(request, provider, flow)
        except WebIdentityError as error:
            status = {NoPolicyError: 403, ProviderError: 503}.get(type(error), 401)
            raise AdminError(status, str(error)) from error
        credential = await self._authenticator.start_session(origin)
        if credential is None:
            raise AdminError(400, f"provider {provider.name} has just been changed")
        if len(credential.bearer) > _MAX_BEARER_LENGTH:
            raise AdminError(
                401, "the claims and policies of this identity are too long for a cookie"
            )
        return credential

    async def _redeem(self, request: Request, provider: Provider, flow: _Flow) -> WebOrigin:
        client = await self._web.client_of(provider)
        sealed = provider.client_secret
        token = await client.redeem(
            request.query_params["code"],
            redirect_uri=self._redirect_uri(request, provider, flow),
            verifier=flow.derive("verifier"),
            secret=self._core.vault.unseal(sealed).secret_key if sealed else "",
        )
        claims = await client.verify(token, (provider.client_id,))
        if claims.get("nonce") != flow.derive("nonce"):
            raise IdTokenError("the token belongs to another sign-in")
        if claims.get("azp", provider.client_id) != provider.client_id:
            raise IdTokenError("the token was issued to another client")
        return await self._web.origin_of(provider, claims)

    def _redirect_uri(self, request: Request, provider: Provider, flow: _Flow) -> str:
        uri = self._redirect_uris.get(provider.name, f"{_PATH}/{provider.name}/callback")
        console = f"{request.url.scheme}://{request.url.netloc}{flow.base.rstrip('/')}"
        return console + uri if uri.startswith("/") else uri

    async def _find_provider(self, request: Request) -> Provider:
        for provider in await self._core.credentials.find_providers():
            if provider.name == request.path_params["provider"] and provider.client_id:
                return provider
        raise AdminError(404, "no provider of this name signs people in to the console")


def _checked_base(path: str) -> str:
    return path if _BASE.fullmatch(path) else "/"


def _to_console(failure: str) -> Response:
    console = "../" * (_PATH.count("/") + 1)
    return RedirectResponse(f"{console}?sign-in={failure}" if failure else console, 303)


def _cookie_name(request: Request) -> str:
    """Returns the name of the flow's cookie. Its prefix keeps sibling domains from setting it."""
    return "__Host-storectl-oidc" if request.url.scheme == "https" else "storectl-oidc"


def _set_flow_cookie(response: Response, request: Request, value: str) -> None:
    """Sets the cookie, or removes it for an empty value. It is Lax, because the callback comes from the provider."""
    response.set_cookie(
        _cookie_name(request),
        value,
        max_age=_FLOW_SECONDS if value else 0,
        secure=request.url.scheme == "https",
        httponly=True,
        samesite="lax",
    )


def _base64(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
