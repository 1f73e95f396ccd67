"""Finds the gateway processes of a node."""

import contextlib
import time

from cli.serve.supervisor import GATEWAY_NAME, find_children
from tests.support.e2e.client import Client
from tests.support.e2e.node import NodeProcess

PATIENCE = 120.0  # seconds, on a busy machine


def gateways_of(node: NodeProcess) -> list[int]:
    children = find_children(node.process.pid)
    return [pid for name, pid in children.items() if name.startswith(GATEWAY_NAME)]


@contextlib.contextmanager
def client_of(node: NodeProcess):
    client = Client(node.endpoint, node.access_key, node.secret_key)
    try:
        yield client
    finally:
        client.close()


def until(condition) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)
