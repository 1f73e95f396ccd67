"""The built-in extension `oidc`, which lets people sign in to the console through OpenID Connect providers."""

from collections.abc import Sequence
from functools import partial

import msgspec
lazy from starlette.routing import BaseRoute

from ext.api import Extension
from ext.site import AdminSite
lazy from ext.identity.oidc.sign_in import ProviderSignIn


class OidcSettings(msgspec.Struct, frozen=True):
    """The table `[ext.oidc]`.

    Attributes:
        redirect_uris: By provider, the redirect URI that is registered there, if it is not the provider's callback.
            Whatever serves it must send the browser on to that callback. A path is relative to the console.
    """

    redirect_uris: dict[str, str] = {}


def setup(settings: OidcSettings) -> Extension:
    """Returns the extension. Web identities on the S3 port do not depend on it."""
    return Extension(routes=partial(_routes, settings))


def _routes(settings: OidcSettings, site: AdminSite) -> Sequence[BaseRoute]:
    return ProviderSignIn(site, settings.redirect_uris).routes()
