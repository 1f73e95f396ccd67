"""Reads a system document for the status, which must answer even when that cannot be read."""

from contextlib import suppress

import trio

from cluster.base.errors import ClusterError
from cluster.metadata.document import Document
from cluster.node.core import Core

_READ_SECONDS = 3.0


async def read_if_possible[T](core: Core, document: Document[T]) -> T | None:
    """Returns the value of a document, or None if that cannot be read now."""
    if not core.describe_lost_quorum():
        with trio.move_on_after(_READ_SECONDS), suppress(ClusterError):
            return await document.read()
    return None
