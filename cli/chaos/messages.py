"""An S3 request before it is signed, and its reply, as the clients of a chaos run see them."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple


class HttpRequest(NamedTuple):
    """`path` is not percent-encoded yet; `query` is. The names of the headers are in lower case."""

    method: str
    path: str
    query: str = ""
    body: bytes = b""
    headers: Mapping[str, str] = MappingProxyType({})


class HttpReply(NamedTuple):
    """Status 0 means that no complete response arrived. The names of the headers are in lower case."""

    status: int = 0
    body: bytes = b""
    headers: Mapping[str, str] = MappingProxyType({})

    @property
    def is_server_error(self) -> bool:
        """Whether the status is 5xx, or there is none. The request may have taken effect, or may still do so."""
        return not 0 < self.status < 500
