"""Sends requests that the metrics then count."""

from tests.support.e2e.client import client_of

MIB = 1 << 20


def ask(node, *request, status=200, **options):
    with client_of(node) as client:
        answer = client.ask(*request, **options)
    assert answer[0] == status, answer
    return answer[2]
