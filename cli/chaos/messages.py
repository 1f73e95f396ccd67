"""The HTTP requests and responses of the chaos clients."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple


class HttpRequest(NamedTuple):
    """An unsigned request. `query` is percent-encoded, but `path` is not. Header names are in lower case."""

    method: str
    path: str
    query: str = ""
    body: bytes = b""
    headers: Mapping[str, str] = MappingProxyType({})


class HttpReply(NamedTuple):
    """A response. Status 0 means that no complete response arrived. Header names are in lower case."""

    status: int = 0
    body: bytes = b""
    headers: Mapping[str, str] = MappingProxyType({})

    @property
    def is_early(self) -> bool:
        """Whether the status was sent before the outcome was known, as for a slow copy or completion."""
        return "transfer-encoding" in self.headers

    @property
    def has_late_error(self) -> bool:
        """Whether an error has followed an early status."""
        return self.is_early and b"<Error>" in self.body

    @property
    def is_server_error(self) -> bool:
        """Whether the status is 5xx, or there is none. The request may have taken effect, or may still do so."""
        return not 0 < self.status < 500
