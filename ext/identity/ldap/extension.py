"""The built-in extension `ldap`. Without it, a node signs nobody in, but accepts people's keys and sessions."""

from collections.abc import Sequence
from functools import partial

import msgspec
lazy from starlette.responses import JSONResponse
lazy from starlette.routing import BaseRoute, Route

from cluster.admin.api.base import API_PREFIX
from cluster.admin.api.ldap import AuthenticateLdapUser
from cluster.admin.service import AdminOperation
from ext.api import Extension
from ext.identity.ldap.client import DIRECTORIES, LdapClient
from ext.identity.ldap.operations import LdapHandlers
from ext.identity.ldap.sign_in import PasswordCheck
from ext.identity.ldap.sync import Synchronizer
from ext.site import AdminSite


class LdapNodeSettings(msgspec.Struct, frozen=True):
    """The table [ext.ldap]. Without `sign_in`, the node accepts no password of the directory, but still follows it."""

    sign_in: bool = True


def setup_ldap(settings: LdapNodeSettings) -> Extension:
    """Returns the extension."""
    client = LdapClient()
    synchronizer = Synchronizer(client)
    operations = LdapHandlers(client, synchronizer).operations()
    if settings.sign_in:
        operations.append(AdminOperation(AuthenticateLdapUser, PasswordCheck(client).handle))
    return Extension(
        admin_operations=operations,
        routes=partial(_routes, settings),
        task=synchronizer.run,
    )


def _routes(settings: LdapNodeSettings, site: AdminSite) -> Sequence[BaseRoute]:
    async def is_offered(_: object) -> JSONResponse:
        """Tells the sign-in page whether the store has a directory."""
        return JSONResponse(
            settings.sign_in and bool(await site.node.core.registries.of(DIRECTORIES).all())
        )

    return [Route(f"{API_PREFIX}/ldap/offered", is_offered)]
