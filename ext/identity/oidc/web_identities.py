"""Turns the ID token of an OpenID Connect provider into the origin of a session.

The HTTP client and the JOSE library are imported in a worker thread when the first token arrives.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from cluster.access.records import BUILT_IN_POLICIES, Provider, policy_name
from cluster.access.session_tokens import WebOrigin
from cluster.node.coordinator import Coordinator
from ext.identity.oidc.claims import (
    MAX_CLAIMED_POLICIES,
    carried_claims,
    claimed_policies,
    granted_policies,
    require_granting_claims,
)
from ext.identity.oidc.errors import IdTokenError, NoPolicyError
lazy from ext.identity.oidc.client import ProviderClient
lazy from ext.identity.oidc.id_tokens import read_unverified


class WebIdentities:
    """The clients of one process for the cluster's providers.

    The coroutines raise the errors of ext.identity.oidc.errors, and UnavailableError.
    """

    def __init__(self, core: Coordinator) -> None:
        self._core = core
        self._clients: dict[str, ProviderClient] = {}  # by the name of the provider

    async def find_provider(self, token: str, role: str, account: str = "") -> Provider:
        """Returns the provider that a token claims to be from.

        If several fit, `role` must be the name of one, or `account` the account of one.
        """
        providers = await self._core.credentials.find_providers()
        if not providers:
            raise IdTokenError("the cluster has no OpenID Connect provider")
        issuer, audiences = await self._core.runtime.offload(partial(_read_unverified, token))
        fitting = [
            provider
            for provider in providers
            if provider.issuer == issuer and not set(audiences).isdisjoint(audiences_of(provider))
        ]
        if len(fitting) > 1:
            of_account = [provider for provider in fitting if provider.account == account]
            fitting = of_account or [provider for provider in fitting if provider.name == role]
            if not fitting:
                raise IdTokenError("several providers accept the token: name one as the role")
        if not fitting:
            raise IdTokenError("no provider has the issuer and the audience of the token")
        return fitting[0]

    async def client_of(self, provider: Provider) -> ProviderClient:
        """Returns the client for a provider's current settings. Raises ConfigError if they cannot be used."""
        client = self._clients.get(provider.name)
        if client is None or client.provider != provider:
            made = await self._core.runtime.offload(partial(self._make_client, provider))
            client = self._clients.get(provider.name)  # another request may have been faster
            if client is None or client.provider != provider:
                client = made
                self._clients[provider.name] = client
        return client

    def _make_client(self, provider: Provider) -> ProviderClient:
        return ProviderClient(provider, self._core.runtime, self._core.access_clock.now)

    async def origin_of(self, provider: Provider, claims: Mapping[str, Any]) -> WebOrigin:
        """Returns the origin for verified claims. Raises NoPolicyError if they give it no policy."""
        origin = await find_web_origin(self._core, provider, claims)
        if not origin.policies:
            raise NoPolicyError(f"provider {provider.name} grants no policy to {claims['sub']!r}")
        return origin


async def find_web_origin(
    core: Coordinator, provider: Provider, claims: Mapping[str, Any]
) -> WebOrigin:
    """Returns the origin for verified claims, which may have no policy. Raises IdTokenError or UnavailableError."""
    require_granting_claims(provider, claims)
    policies = granted_policies(provider, claims)
    claimed = claimed_policies(provider, claims)
    if len(claimed) > MAX_CLAIMED_POLICIES:
        raise IdTokenError(f"the token names more than {MAX_CLAIMED_POLICIES} policies")
    for name in claimed:
        if name in BUILT_IN_POLICIES or await core.credentials.find_record(policy_name(name)):
            policies.add(name)
    return WebOrigin(
        provider.name,
        provider.generation,
        claims["sub"],
        tuple(sorted(policies)),
        carried_claims(provider, claims),
    )


def _read_unverified(token: str) -> tuple[str, Sequence[str]]:
    return read_unverified(token)


def audiences_of(provider: Provider) -> Sequence[str]:
    """Returns the audiences that the web identity tokens of a provider may have."""
    return provider.audiences or (provider.client_id,)
