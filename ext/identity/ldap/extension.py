"""The built-in extension `ldap`. Without it, a node signs nobody in, but accepts people's keys and sessions."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from cluster.admin.api.base import API_PREFIX
from cluster.admin.api.ldap import AuthenticateLdapUser
from cluster.admin.service import AdminOperation
from ext.api import Extension
from ext.identity.ldap.client import DIRECTORIES, LdapClient
from ext.identity.ldap.operations import LdapHandlers
from ext.identity.ldap.sign_in import PasswordCheck
from ext.identity.ldap.sync import Synchronizer
from ext.site import AdminSite

if TYPE_CHECKING:
    from starlette.routing import BaseRoute


def setup_ldap() -> Extension:
    """Returns the extension."""
    client = LdapClient()
    synchronizer = Synchronizer(client)
    return Extension(
        admin_operations=[
            *LdapHandlers(client, synchronizer).operations(),
            AdminOperation(AuthenticateLdapUser, PasswordCheck(client).handle),
        ],
        routes=_routes,
        task=synchronizer.run,
    )


def _routes(site: AdminSite) -> Sequence["BaseRoute"]:
    from starlette.responses import JSONResponse  # noqa: PLC0415 - slow to load
    from starlette.routing import Route  # noqa: PLC0415

    async def is_offered(_: object) -> JSONResponse:
        """Tells the sign-in page whether the store has a directory."""
        return JSONResponse(bool(await site.node.core.registries.of(DIRECTORIES).all()))

    return [Route(f"{API_PREFIX}/ldap/offered", is_offered)]
