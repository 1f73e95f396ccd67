"""Finds the gateway processes of a node."""

from cli.serve.supervisor import GATEWAY_NAME, find_children
from tests.support.e2e.node import NodeProcess

PATIENCE = 120.0  # seconds, on a busy machine


def gateways_of(node: NodeProcess) -> list[int]:
    children = find_children(node.process.pid)
    return [pid for name, pid in children.items() if name.startswith(GATEWAY_NAME)]
