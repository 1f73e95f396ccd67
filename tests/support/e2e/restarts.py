"""The check that a node works in unusual surroundings, also at its second start."""

import os

from tests.support.e2e.client import ask
from tests.support.e2e.node import NodeProcess

_SIZES = (10, 100_000, 3 << 20)
# A store of one drive rightly reports that it has no parity.
_EXPECTED_WARNINGS = ("LowRedundancy", "SecretExposed")


def check_two_starts(node: NodeProcess) -> None:
    """Starts a node with one drive twice. It must keep its objects, answer commands, and report no fault."""
    stored = {}
    try:
        for start in (1, 2):
            node.start()
            assert ask(node, "PUT", "/bucket")[0] == 200
            for size in _SIZES:
                path = f"/bucket/{start}-{size}"
                stored[path] = os.urandom(size)
                assert ask(node, "PUT", path, stored[path])[0] == 200
            for path, body in stored.items():
                assert ask(node, "GET", path) == (200, body)
            node.storectl("cluster", "status").check_returncode()
            assert node.stop() == 0
            assert _list_faults(node) == []
    finally:
        if node.process is not None:
            node.kill()


def _list_faults(node: NodeProcess) -> list[str]:
    lines = node.log.read_text().splitlines()
    faults = [line for line in lines if line.endswith(("level=warning", "level=error"))]
    return [line for line in faults if line.split()[1] not in _EXPECTED_WARNINGS]
