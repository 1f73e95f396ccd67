"""Says on whose behalf a task works, so that what requests share can be divided fairly (ADR 103)."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import NamedTuple


class Requester(NamedTuple):
    """Who asks for something, from the most general to the most specific.

    The two first fields tell users apart, and the clients that share the credentials of one application. The others
    tell apart the presigned URLs that reach the node from one address.
    """

    user: str
    address: str = ""
    bucket: str = ""
    key: bytes = b""


BACKGROUND = Requester("background work")
_UNNAMED = Requester("unnamed")
_CURRENT = ContextVar("requester", default=_UNNAMED)


def current_requester() -> Requester:
    """Returns the requester of the running task."""
    return _CURRENT.get()


@contextmanager
def on_behalf_of(requester: Requester) -> Iterator[None]:
    """Sets the requester of the block, and of the tasks that it starts."""
    token = _CURRENT.set(requester)
    try:
        yield
    finally:
        _CURRENT.reset(token)
