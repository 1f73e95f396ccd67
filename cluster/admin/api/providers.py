"""Messages about OpenID Connect providers."""

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse, Name
from cluster.admin.api.details import EntityTags

DEFAULT_CLAIMS = ("email", "preferred_username")
DEFAULT_SCOPES = ("email", "profile")


class PolicyGrant(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Grants a policy if each of these claims has a value that matches its pattern, in which * and ? are wildcards."""

    policy: Name
    claims: dict[str, str]


class ProviderSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The settings of an OpenID Connect provider. A dot in the name of a claim may stand for a nested object.

    Attributes:
        issuer: The `iss` claim of its tokens. Unless `keys` is given, this is the URL of its discovery document.
        audiences: A web identity token must have one of these in `aud`. The default is the client id.
        grants: The rules that give policies to identities.
        policy_claim: A claim whose values are names of policies.
        claims: The claims that policies can use as `jwt:NAME`, in addition to `sub` and `iss`.
        account: The account of its identities. The default is `root`.
        client_id: The id of the console at the provider. If empty, the console does not offer this provider.
        scopes: The scopes that the console asks for in addition to `openid`.
        label: The provider's name on the sign-in page.
        ca_certificates: The certificate authorities to trust for the provider, in PEM. The default is the system's.
        keys: A JSON Web Key Set to use instead of discovery.
        allow_http: Whether an issuer other than a loopback address may use plain HTTP.
        tags: Labels without any effect. Changing them ends no session.
    """

    issuer: Name
    audiences: tuple[Name, ...] = ()
    grants: tuple[PolicyGrant, ...] = ()
    policy_claim: str = ""
    claims: tuple[Name, ...] = DEFAULT_CLAIMS
    account: str = ""
    client_id: str = ""
    scopes: tuple[Name, ...] = DEFAULT_SCOPES
    label: str = ""
    ca_certificates: str = ""
    keys: str = ""
    allow_http: bool = False
    tags: EntityTags | msgspec.UnsetType = msgspec.UNSET


class ProviderInfo(AdminResponse, frozen=True):
    """A provider, without its client secret."""

    provider: str
    settings: ProviderSettings
    has_client_secret: bool


class ProviderCheck(AdminResponse, frozen=True):
    """The outcome of storing a provider. `problem` says why this node cannot get its keys now, if it cannot."""

    is_changed: bool
    problem: str | None


class ListProviders(AdminRequest[list[ProviderInfo]], frozen=True):
    """Lists the OpenID Connect providers."""

    route = "GET /oidc-providers"


class SetProvider(AdminRequest[ProviderCheck], frozen=True):
    """Creates or replaces an OpenID Connect provider. Any change ends the sessions of its identities."""

    route = "POST /oidc-provider/set"
    unlogged = frozenset({"client_secret"})
    provider: Name
    settings: ProviderSettings
    client_secret: str = ""


class RemoveProvider(AdminRequest[None], frozen=True):
    """Removes an OpenID Connect provider, and ends the sessions of its identities."""

    route = "POST /oidc-provider/remove"
    provider: Name


class SignInWithProvider(AdminRequest[None], frozen=True):
    """Describes the end of a sign-in through a provider for the audit log. It is not an operation of the table."""

    route = "POST /oidc/callback"
    provider: str
