"""Real nodes with the same secret and the same seeds, as a StatefulSet or a compose file starts them."""

import json
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.e2e.cluster import free_port, is_ready
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.waiting import block_until

SECRET = secrets.token_hex(32)


def share(secret: str) -> dict[str, str]:
    return NO_RESERVE | {"STORECTL_CLUSTER_SECRET": secret}


@contextmanager
def identical_nodes(directory: Path, count: int) -> Iterator[list[NodeProcess]]:
    """Yields nodes with two drives each that have not been started. The first three are the seeds."""
    addresses = sorted(f"127.0.0.1:{free_port()}" for _ in range(count))
    seeds = [f"--seed={address}" for address in addresses[:3]]
    made = []
    for number, address in enumerate(addresses):
        root = directory / f"node{number}"
        root.mkdir()
        arguments = (f"--name=node{number}", f"--peer-listen={address}", *seeds)
        made.append(NodeProcess(root, 2, "root", SECRET[:20], arguments, share(SECRET)))
    try:
        yield made
    finally:
        for node in made:
            if node.process is not None:
                node.kill()


def wait_for_one_cluster(*nodes: NodeProcess) -> str:
    for node in nodes:
        node.wait_ready()
        block_until(lambda node=node: is_ready(node), describe=node.log.read_text)
    (cluster,) = {json.loads((node.state / "node.json").read_text())["cluster"] for node in nodes}
    return cluster
