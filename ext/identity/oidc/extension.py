"""The built-in extension `oidc`, which lets people sign in to the console through OpenID Connect providers."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from ext.api import Extension
from ext.site import AdminSite

if TYPE_CHECKING:
    from starlette.routing import BaseRoute


def setup() -> Extension:
    """Returns the extension. Web identities on the S3 port do not depend on it."""
    return Extension(routes=_routes)


def _routes(site: AdminSite) -> Sequence["BaseRoute"]:
    from ext.identity.oidc.sign_in import ProviderSignIn  # noqa: PLC0415 - it imports Starlette

    return ProviderSignIn(site).routes()
