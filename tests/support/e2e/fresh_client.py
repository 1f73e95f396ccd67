"""Opens a new connection to a node."""

import contextlib

from tests.support.e2e.client import Client


@contextlib.contextmanager
def client_of(node):
    """A connection of its own: an idle one is closed after a minute."""
    with contextlib.closing(Client(node.endpoint, node.access_key, node.secret_key)) as client:
        yield client
