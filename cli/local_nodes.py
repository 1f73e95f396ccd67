"""Finds the nodes that are running on this machine, in the kernel's table of processes (ADR 101).

A node names its process "storectl", keeps its state directory open, and holds an empty anonymous file whose name gives
the descriptor of that directory. All this ends with the process, so nothing is written, and nothing can be stale.
"""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from cluster.base.memory_files import SHARED_MEMORY, create_memory_file
from cluster.base.presence import list_matching

_PROCESSES = Path("/proc")
_PROCESS_NAME = b"storectl"
_MARK = "storectl-state-"
_MARK_LINK = re.compile(rf"(?:/memfd:|{SHARED_MEMORY}/){_MARK}([0-9]+)")


class RunningNode(NamedTuple):
    """A node that is starting, serving or stopping."""

    state: Path  # as the node sees it
    user: int
    pid: int
    handle: Path  # the link in /proc to its state directory

    def is_reachable(self) -> bool:
        """Returns whether `state` leads to the node's directory, which it need not for a node in a container."""
        try:
            return self.state.samefile(self.handle)
        except OSError:
            return False


def mark_as_node(state: Path) -> None:
    """Lets commands find this process until it ends. A node also runs where the system forbids that."""
    with suppress(OSError):
        create_memory_file(f"{_MARK}{os.open(state, os.O_PATH)}")
        (_PROCESSES / "self/comm").write_bytes(_PROCESS_NAME)


def list_running_nodes() -> list[RunningNode]:
    """Returns the nodes below STORECTL_SEARCH_ROOT, without touching their disks. Root also sees other users' nodes."""
    root = os.path.realpath(os.environ.get("STORECTL_SEARCH_ROOT") or "/")
    nodes: dict[tuple[Path, int, Path], RunningNode] = {}
    for process in sorted(list_matching(_PROCESSES, "[0-9]*"), key=lambda entry: int(entry.name)):
        with suppress(OSError):  # the process has ended, or is another user's
            node = _inspect(process)
            if node is not None and node.state.is_relative_to(root):
                # A node that has just forked counts once, but equal paths in two containers count twice.
                nodes.setdefault((node.state, node.user, (process / "ns/mnt").readlink()), node)
    return sorted(nodes.values())


def _inspect(process: Path) -> RunningNode | None:
    if (process / "comm").read_bytes().rstrip() != _PROCESS_NAME:
        return None
    user = process.stat().st_uid
    for link in (process / "fd").iterdir():
        with suppress(FileNotFoundError):  # the descriptor has been closed
            mark = _MARK_LINK.match(str(link.readlink()))
            # Anyone can pass a mark to a set-user-ID program, but the mark still belongs to its maker.
            if mark and link.stat().st_uid == user:
                handle = link.with_name(mark[1])
                return RunningNode(handle.readlink(), user, int(process.name), handle)
    return None
