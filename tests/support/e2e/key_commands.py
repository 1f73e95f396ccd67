"""Runs commands that must succeed."""

from cli import exits
from tests.support.e2e.node import NodeProcess


def done(node: NodeProcess, *command: str, status: int = exits.OK) -> str:
    ended = node.storectl(*command)
    assert ended.returncode == status, ended
    return ended.stdout if status == exits.OK else ended.stderr
