"""The interface through which an extension adds a kind of drive, and the lookup of a kind by URL scheme (ADR 51).

A kind is imported only when the location of a drive has its scheme.
"""

import functools
from contextlib import AbstractAsyncContextManager
from importlib.metadata import entry_points
from typing import Protocol

from cluster.base.errors import ConfigError
from cluster.base.extras import advise_extra
from cluster.base.ids import DriveId
from cluster.engine.local.kinds.indexed_drive import IndexedDrive
from cluster.engine.local.kinds.storage import DriveOpening
from cluster.state.locations import DriveUrl

_ENTRY_POINT_GROUP = "storectl.drives"


class DriveKind(Protocol):
    """A kind of drive. Its entry point names a class, of which each process makes one instance without arguments.

    All methods raise OSError for a fault that may pass by itself, and ConfigError for one that needs an operator. No
    message may hold any part of `DriveUrl.secret_url` that is not in the name.
    """

    def read_format(self, url: DriveUrl) -> bytes | None:
        """Returns the document that identifies the drive, or None if the location is unused. Blocking."""
        ...

    def read_layout(self, url: DriveUrl) -> bytes | None:
        """Returns the control value "layout" of the drive's index, or None if there is none. Blocking.

        It must neither write nor claim the drive, because the caller may refuse the store for its feature level.
        """
        ...

    def write_format(self, url: DriveUrl, drive: DriveId, document: bytes) -> None:
        """Makes an unused location a drive, or replaces the document of that drive, durably. Blocking."""
        ...

    def open_drive(
        self, url: DriveUrl, opening: DriveOpening
    ) -> AbstractAsyncContextManager[IndexedDrive]:
        """Opens the drive and keeps all other nodes out of it, for the duration of the block.

        The drive is opened again whenever it has left service and `read_format` succeeds.
        """
        ...


def find_drive_kind(url: DriveUrl) -> DriveKind:
    """Returns the kind of drive for a URL. Raises ConfigError if it is not installed."""
    return _load(url.scheme)


@functools.cache
def _load(scheme: str) -> DriveKind:
    """Imports and instantiates the kind of drive for a URL scheme, once per process. Raises ConfigError."""
    installed = entry_points(group=_ENTRY_POINT_GROUP)
    if scheme not in installed.names:
        known = ", ".join(f"{name}://" for name in sorted(installed.names)) or "none"
        raise ConfigError(f"no extension serves drives at {scheme}:// (installed: {known})")
    entry_point = installed[scheme]
    try:
        kind: DriveKind = entry_point.load()()
    except ImportError as error:
        package = entry_point.dist
        advice = ""
        if package:
            for extra in entry_point.extras:
                advice += f"; {advise_extra(extra, package.name)}"
        raise ConfigError(
            f"drives at {scheme}:// need a library that is missing ({error}){advice}"
        ) from error
    return kind
