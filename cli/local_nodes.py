"""Finds the nodes that are running on this machine, in the kernel's table of processes (ADR 101).

A node names its process "storectl", keeps its state directory open, and holds an empty anonymous file whose name gives
the descriptor of that directory. All this ends with the process, so nothing is written, and nothing can be stale.
"""

import os
import re
from collections.abc import Iterator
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
    # The links in /proc to its state directory, and to any that a mount has hidden.
    handles: tuple[Path, ...]

    def is_reachable(self) -> bool:
        """Returns whether `state` leads to the node's directory, which it need not for a node in a container."""
        for handle in self.handles:
            with suppress(OSError):
                if self.state.samefile(handle):
                    return True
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
            for node in _inspect(process):
                # A node that has just forked counts once, but equal paths in two containers count twice.
                key = node.state, node.user, (process / "ns/mnt").readlink()
                first = nodes.get(key, node._replace(handles=()))
                nodes[key] = first._replace(handles=first.handles + node.handles)
    return sorted(node for node in nodes.values() if node.state.is_relative_to(root))


def _inspect(process: Path) -> Iterator[RunningNode]:
    """Yields a node for each mark of a process."""
    if (process / "comm").read_bytes().rstrip() != _PROCESS_NAME:
        return
    user = process.stat().st_uid
    for link in (process / "fd").iterdir():
        with suppress(FileNotFoundError):  # the descriptor has been closed
            mark = _MARK_LINK.match(str(link.readlink()))
            # Anyone can pass a mark to a set-user-ID program, but the mark still belongs to its maker.
            if mark and link.stat().st_uid == user:
                handle = link.with_name(mark[1])
                yield RunningNode(handle.readlink(), user, int(process.name), (handle,))
