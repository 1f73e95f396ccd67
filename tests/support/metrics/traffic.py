"""Sends requests that the metrics then count."""

import contextlib

from tests.support.e2e.client import Client

MIB = 1 << 20


@contextlib.contextmanager
def connected(node):
    with contextlib.closing(Client(node.endpoint, node.access_key, node.secret_key)) as client:
        yield client


def ask(node, *request, status=200, **options):
    with connected(node) as client:
        answer = client.ask(*request, **options)
    assert answer[0] == status, answer
    return answer[2]
