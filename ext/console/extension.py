"""Adds the console to the admin listener. A node without a listener imports nothing more than this module."""

from collections.abc import Sequence

lazy from starlette.routing import BaseRoute

from ext.api import Extension
from ext.site import AdminSite
lazy from ext.console.files import console_routes
lazy from ext.console.manual import manual_route


def setup_console() -> Extension:
    """Returns the extension."""
    return Extension(routes=_routes)


def _routes(_: AdminSite) -> Sequence[BaseRoute]:
    return [*console_routes(), manual_route()]
