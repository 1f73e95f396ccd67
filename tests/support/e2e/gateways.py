"""Finds the gateway processes of a node, and makes it start them."""

import contextlib
import json
import time
from functools import partial

from cli.chaos.faults import demand_gateways
from cli.serve.supervisor import GATEWAY_NAME, STORAGE_NAME, find_children
from tests.support.e2e.client import connect_to
from tests.support.e2e.process_usage import tcp_connections

PATIENCE = 120.0  # seconds, on a busy machine


def gateways_of(node) -> list[int]:
    return [pid for name, pid in _children_of(node).items() if name.startswith(GATEWAY_NAME)]


def start_gateways(node) -> list[int]:
    """Puts a node under load until each of its gateways takes clients, and returns them. One worker has none."""
    if STORAGE_NAME not in _children_of(node):
        return []
    deadline = time.monotonic() + PATIENCE
    while not _do_all_take_clients(node):
        assert time.monotonic() < deadline, f"a gateway takes no client:\n{node.log.read_text()}"
        demand_gateways(partial(_connect, node))
    return gateways_of(node)


def _do_all_take_clients(node):
    """New connections go to the process that has the fewest, so each gateway soon has one of these."""
    gateways = gateways_of(node)
    if not gateways:
        return False
    port = int(node.endpoint.rpartition(":")[2])
    with contextlib.ExitStack() as stack, contextlib.suppress(FileNotFoundError):  # one has ended
        for _ in range(2 * len(gateways) + 2):
            stack.enter_context(_connect(node))
            time.sleep(0.03)
            if all(tcp_connections(pid, port) for pid in gateways):
                return True
    return False


def _connect(node):
    connection = connect_to(node.endpoint, timeout=PATIENCE)
    connection.connect()
    return connection.sock


def _children_of(node):
    return find_children(json.loads((node.state / "endpoint.json").read_text())["pid"])
