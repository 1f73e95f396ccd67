"""Copies a node, and turns the copy into a store of its own."""

import contextlib
import shutil

import attrs

from tests.support.e2e.node import NodeProcess
from tests.support.tier.processes import run


def copy_of(node: NodeProcess, root) -> NodeProcess:
    shutil.copytree(node.root, root, ignore=shutil.ignore_patterns("*.sock"))
    return attrs.evolve(node, root=root)


def fork(node: NodeProcess, parent: str, *options: str, status: int = 0) -> str:
    drives = f"--drives={node.root}/drive{{1...{node.drives}}}"
    output = run(node, "cluster", "fork", drives, f"--confirm={parent}", *options, status=status)
    return " ".join(output.split())


@contextlib.contextmanager
def running(node: NodeProcess):
    try:
        node.start()
        yield
    finally:
        node.kill()
