"""Adds the console to the admin listener. A node without a listener imports nothing more than this module."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from ext.api import Extension
from ext.site import AdminSite

if TYPE_CHECKING:
    from starlette.routing import BaseRoute


def setup_console() -> Extension:
    """Returns the extension."""
    return Extension(routes=_routes)


def _routes(_: AdminSite) -> Sequence[BaseRoute]:
    from ext.console.files import console_routes  # noqa: PLC0415 - it imports Starlette
    from ext.console.manual import manual_route  # noqa: PLC0415 - likewise

    return [*console_routes(), manual_route()]
