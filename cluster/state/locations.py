"""Where a drive is: in a directory, or at a URL that an extension serves (ADR 51)."""

import re
from collections.abc import Iterable
from pathlib import Path

import attrs

from cluster.base.errors import ConfigError

_SCHEME = r"[A-Za-z][A-Za-z0-9+.-]*://"
# With a second "@", or one after a "/", a part of the password could be mistaken for the host or the path.
_URL = re.compile(rf"(?P<scheme>{_SCHEME})(?:[^@/]*@)?(?P<place>[^@/?#]*/[^@?#]+)(?:\?[^@]*)?")


@attrs.frozen
class DriveUrl:
    """The location of a drive that is not a directory. Two are equal if their names are.

    Attributes:
        name: The URL without its user information and its query. Only the name is ever shown or stored.
        secret_url: The whole URL, which may hold a password.
    """

    name: str
    secret_url: str = attrs.field(eq=False, repr=False)

    def __str__(self) -> str:
        return self.name

    @property
    def scheme(self) -> str:
        """The scheme, which selects the kind of drive."""
        return self.name.partition(":")[0]


type DriveLocation = Path | DriveUrl


def is_url(text: str) -> bool:
    """Returns whether the text is meant as a URL. A malformed one must not be used, and shown, as a path."""
    return "://" in text


def parse_location(text: str) -> DriveLocation:
    """Parses a URL, or returns the absolute path of a directory. The ConfigError for a bad URL does not repeat it."""
    if not is_url(text):
        return Path(text).absolute()
    url = _URL.fullmatch(text)
    if url is None:
        raise ConfigError(
            "the URL of a drive must have the form SCHEME://[USER[:PASSWORD]@]HOST[:PORT]/PATH[?OPTIONS]. In a user "
            'name, a password or an option, write %40 for "@", %2F for "/" and %2C for ","'
        )
    return DriveUrl(url["scheme"] + url["place"], text)


def only_directories(locations: Iterable[DriveLocation]) -> list[Path]:
    """Returns those of the locations that are directories."""
    return [location for location in locations if isinstance(location, Path)]
