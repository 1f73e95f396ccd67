"""IAM's actions on OpenID Connect providers, which it knows by their issuers and not by their names."""

import re
from typing import Any

from msgspec import UNSET
from msgspec.structs import replace

from cluster.access.records import Provider
from cluster.admin.api.providers import ListProviders, ProviderSettings, RemoveProvider, SetProvider
from ext.iam.calls import IamAction, IamCall, no_such_entity
from ext.iam.elements import entity_arn, members, tag_fields
from ext.iam.parameters import PAGING
from ext.identity.oidc.operations import provider_settings
from ext.identity.oidc.web_identities import audiences_of
from s3.policies.trust import short_issuer
from s3.protocol.xml import element, text
from s3.query_protocol import QueryError

_ARN = "OpenIDConnectProviderArn"


def _arn_of(issuer: str) -> str:
    return entity_arn(f"oidc-provider/{short_issuer(issuer)}")


async def _list_own(call: IamCall) -> list[Provider]:
    providers = await call.directory.providers()
    return [provider for provider in providers if provider.account == call.caller.identity.owner]


async def _find(call: IamCall) -> Provider:
    arn = call.given.text(_ARN)
    matching = [provider for provider in await _list_own(call) if _arn_of(provider.issuer) == arn]
    if not matching:
        raise no_such_entity(f"provider: {arn:.700}")
    if len(matching) > 1:
        names = ", ".join(provider.name for provider in matching)
        raise QueryError(
            "InvalidInput", f"the providers {names} have this issuer: use `storectl oidc`"
        )
    return matching[0]


async def _create(call: IamCall) -> str:
    given = call.given
    issuer = given.text("Url")
    if given.texts("ThumbprintList"):
        raise QueryError(
            "InvalidInput",
            "storectl verifies certificates and not thumbprints: leave them out, or use `storectl oidc set` for a "
            "private certificate authority",
        )
    name = re.sub(r"[^A-Za-z0-9.]+", "-", short_issuer(issuer))[-64:]
    arn = _arn_of(issuer)
    owner = call.caller.identity.owner
    for other in await call.directory.providers():
        has_same_issuer = other.account == owner and _arn_of(other.issuer) == arn
        if other.name == name or has_same_issuer:
            raise QueryError("EntityAlreadyExists", f"provider {other.name} exists", 409)
    settings = ProviderSettings(
        issuer, given.texts("ClientIDList"), account=owner, tags=given.tags() or UNSET
    )
    await call.run(SetProvider(name, settings))
    return element(_ARN, arn)


async def _get(call: IamCall) -> str:
    provider = await _find(call)
    return (
        element("Url", provider.issuer.removeprefix("https://"))
        + members("ClientIDList", map(text, audiences_of(provider)))
        + members("ThumbprintList", ())
        + members("Tags", tag_fields(provider.tags).values())
    )


async def _list(call: IamCall) -> str:
    arns = sorted({_arn_of(provider.issuer) for provider in await _list_own(call)})
    return members("OpenIDConnectProviderList", (element("Arn", arn) for arn in arns))


async def _delete(call: IamCall) -> None:
    await call.run(RemoveProvider((await _find(call)).name))


async def _change(call: IamCall, provider: Provider, **changes: Any) -> None:
    if provider.client_secret:  # it would have to be given again
        raise QueryError(
            "InvalidInput", f"provider {provider.name} has a client secret: use `storectl oidc set`"
        )
    await call.run(SetProvider(provider.name, replace(provider_settings(provider), **changes)))


async def _add_client(call: IamCall) -> None:
    provider = await _find(call)
    audiences = dict.fromkeys([*audiences_of(provider), call.given.text("ClientID")])
    await _change(call, provider, audiences=tuple(audiences))


async def _remove_client(call: IamCall) -> None:
    provider = await _find(call)
    removed = call.given.text("ClientID")
    audiences = tuple(audience for audience in audiences_of(provider) if audience != removed)
    if not audiences:
        raise QueryError("InvalidInput", "a provider needs a client id: add the new one first")
    await _change(call, provider, audiences=audiences)


async def _change_tags(call: IamCall) -> None:
    provider = await _find(call)
    removed = call.given.texts("TagKeys")
    kept = {key: value for key, value in provider.tags if key not in removed}
    await _change(call, provider, tags=kept | call.given.tags())


async def _list_tags(call: IamCall) -> str:
    return call.page("Tags", tag_fields((await _find(call)).tags))


IAM_PROVIDER_ACTIONS = {
    "CreateOpenIDConnectProvider": IamAction(
        _create, (SetProvider,), "Url ClientIDList ThumbprintList Tags"
    ),
    "GetOpenIDConnectProvider": IamAction(_get, (ListProviders,), _ARN),
    "ListOpenIDConnectProviders": IamAction(_list, (ListProviders,)),
    "DeleteOpenIDConnectProvider": IamAction(_delete, (RemoveProvider,), _ARN),
    "AddClientIDToOpenIDConnectProvider": IamAction(
        _add_client, (SetProvider,), f"{_ARN} ClientID"
    ),
    "RemoveClientIDFromOpenIDConnectProvider": IamAction(
        _remove_client, (SetProvider,), f"{_ARN} ClientID"
    ),
    "TagOpenIDConnectProvider": IamAction(_change_tags, (SetProvider,), f"{_ARN} Tags"),
    "UntagOpenIDConnectProvider": IamAction(_change_tags, (SetProvider,), f"{_ARN} TagKeys"),
    "ListOpenIDConnectProviderTags": IamAction(_list_tags, (ListProviders,), f"{_ARN} {PAGING}"),
}
