"""Handles the admin operations on OpenID Connect providers."""

from contextlib import suppress
from urllib.parse import urlsplit

import msgspec
from msgspec.structs import replace

from cluster.access.records import (
    PROVIDERS,
    Account,
    ClaimRule,
    Provider,
    Providers,
    account_name,
    check_name,
)
from cluster.admin.api import providers as api
from cluster.admin.api.details import EntityDetails
from cluster.admin.handlers.details import stored_details
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError, NotFoundError, SealedError
from cluster.base.ids import DEFAULT_ACCOUNT
from cluster.base.listening import is_loopback_host
from cluster.state.secrets import KeyPair, Vault
from ext.identity.oidc.errors import ProviderError
from ext.identity.oidc.web_identities import WebIdentities

MAX_PROVIDERS_BYTES = 96 * 1024  # of the register that all providers share
_PURPOSE = "client secret"  # the associated data of the encrypted secret; no access key has a space


async def _list(context: AdminContext, _: api.ListProviders) -> list[api.ProviderInfo]:
    return [
        api.ProviderInfo(provider.name, provider_settings(provider), bool(provider.client_secret))
        for provider in await context.node.directory.providers()
    ]


async def _set(context: AdminContext, request: api.SetProvider) -> api.ProviderCheck:
    core = context.node.core
    editor = context.node.directory.editor
    new = await _build_provider(context, request)
    problem = None
    is_changed = True
    try:
        client = await WebIdentities(core).client_of(new)
        await client.require_keys()
    except ProviderError as error:
        problem = str(error)

    def with_new(old: Providers | None) -> Providers:
        nonlocal is_changed
        existing = old.providers if old else ()
        by_name = {provider.name: provider for provider in existing}
        is_changed = new.name not in by_name or not _is_same(by_name[new.name], new, core.vault)
        if is_changed:
            by_name[new.name] = new
        else:
            by_name[new.name] = replace(by_name[new.name], tags=new.tags)
        providers = Providers(tuple(by_name[name] for name in sorted(by_name)))
        if len(msgspec.msgpack.encode(providers)) > MAX_PROVIDERS_BYTES:
            raise ConfigError(f"all providers together may have {MAX_PROVIDERS_BYTES} bytes")
        return providers

    await editor.put(PROVIDERS, Providers, with_new)
    return api.ProviderCheck(is_changed, problem)


async def _remove(context: AdminContext, request: api.RemoveProvider) -> None:
    def without(old: Providers | None) -> Providers:
        before = old.providers if old else ()
        after = tuple(provider for provider in before if provider.name != request.provider)
        if after == before:
            raise NotFoundError("provider", request.provider)
        return Providers(after)

    await context.node.directory.editor.put(PROVIDERS, Providers, without)


async def _build_provider(context: AdminContext, request: api.SetProvider) -> Provider:
    """Validates the settings of a provider, and returns its record. Raises ConfigError or NotFoundError."""
    settings = request.settings
    directory = context.node.directory
    core = context.node.core
    _check_settings(settings)
    if request.client_secret and not settings.client_id:
        raise ConfigError("a client secret needs a client id")
    for grant in settings.grants:
        await directory.require_policy(grant.policy)
    account = settings.account or DEFAULT_ACCOUNT
    account_id = b""
    if account != DEFAULT_ACCOUNT:
        account_id = (await directory.editor.read(account_name(account), Account))[0].account_id
    secret = KeyPair(access_key=_PURPOSE, secret_key=request.client_secret)
    return Provider(
        name=check_name("provider", request.provider),
        generation=core.runtime.rng.randbytes(8),
        issuer=settings.issuer,
        audiences=settings.audiences,
        rules=tuple(
            ClaimRule(grant.policy, tuple(grant.claims.items())) for grant in settings.grants
        ),
        policy_claim=settings.policy_claim,
        claims=settings.claims,
        account=account,
        account_id=account_id,
        client_id=settings.client_id,
        client_secret=core.vault.seal(secret, core.runtime.rng) if secret.secret_key else b"",
        scopes=settings.scopes,
        label=settings.label,
        ca_certificates=settings.ca_certificates,
        keys=settings.keys,
        allow_http=settings.allow_http,
        tags=stored_details(EntityDetails(tags=settings.tags or {})).tags,
    )


def _check_settings(settings: api.ProviderSettings) -> None:
    if not settings.audiences and not settings.client_id:
        raise ConfigError("a provider needs an audience or a client id")
    if not settings.grants and not settings.policy_claim and settings.client_id:
        raise ConfigError("the console needs a grant or a policy claim, or nobody could sign in")
    if any(not grant.claims for grant in settings.grants):
        raise ConfigError("a grant needs a claim; sub=* matches every identity of the provider")
    if settings.keys and settings.client_id:
        raise ConfigError("the console needs the provider's discovery document: leave out the keys")
    if not settings.keys and not _is_safe_url(settings.issuer, allow_http=settings.allow_http):
        raise ConfigError(
            f"the issuer {settings.issuer!r} must be an https:// URL without a query, unless it is a loopback "
            "address, HTTP is allowed explicitly, or its keys are given"
        )


def _is_safe_url(url: str, *, allow_http: bool) -> bool:
    with suppress(ValueError):
        parts = urlsplit(url)
        if not parts.hostname or parts.query or parts.fragment:
            return False
        if parts.scheme != "http":
            return parts.scheme == "https"
        return allow_http or is_loopback_host(parts.hostname)
    return False


def _is_same(old: Provider, new: Provider, vault: Vault) -> bool:
    with suppress(SealedError):  # the master key has been replaced
        old_secret = vault.unseal(old.client_secret) if old.client_secret else None
        new_secret = vault.unseal(new.client_secret) if new.client_secret else None
        kept = replace(
            new, generation=old.generation, client_secret=old.client_secret, tags=old.tags
        )
        return old_secret == new_secret and kept == old
    return False


def provider_settings(provider: Provider) -> api.ProviderSettings:
    """Returns the settings of a stored provider."""
    fields = {
        name: getattr(provider, name)
        for name in api.ProviderSettings.__struct_fields__
        if name not in {"grants", "tags"}
    }
    grants = tuple(api.PolicyGrant(rule.policy, dict(rule.claims)) for rule in provider.rules)
    return api.ProviderSettings(grants=grants, tags=dict(provider.tags) or msgspec.UNSET, **fields)


PROVIDER_OPERATIONS = (
    AdminOperation(api.ListProviders, _list),
    AdminOperation(api.SetProvider, _set),
    AdminOperation(api.RemoveProvider, _remove),
)
