"""Helpers for tests in which data moves between the drives of real nodes."""

import contextlib
import subprocess
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

from cli.client import send_request
from cluster.admin.api.layout import GetLayout, LayoutInfo, ListLayoutHistory
from tests.support.e2e.cluster import ClusterOfProcesses
from tests.support.e2e.commands import id_of, json_output
from tests.support.e2e.node import NodeProcess
from tests.support.tier.processes import run
from tests.support.waiting import block_until

MOVE_SECONDS = 400


def layout_of(node: NodeProcess) -> LayoutInfo:
    return send_request(node.state, GetLayout())


def count_moves(node: NodeProcess) -> int:
    return sum(one.moves for one in layout_of(node).sets)


def shares_of(node: NodeProcess) -> Counter[str]:
    """Returns, by drive, the fraction of each set's objects of which it has a shard, summed over the sets."""
    shares = Counter[str]()
    for one in layout_of(node).sets:
        shares.update({position.drive: position.share for position in one.positions})
    return shares


def wait_until(node: NodeProcess, condition: Callable[[], object]) -> None:
    """Waits for a condition, and shows the history of the layout on a timeout."""
    try:
        block_until(condition, MOVE_SECONDS)
    except AssertionError as error:
        history = send_request(node.state, ListLayoutHistory())
        raise AssertionError("\n".join(one.change for one in history[-20:])) from error


def wait_moving(node: NodeProcess) -> None:
    """Waits until a drive has a position, but not yet all of its shards."""
    wait_until(
        node, lambda: any(not p.is_complete for one in layout_of(node).sets for p in one.positions)
    )


def wait_settled(node: NodeProcess, drives: int) -> None:
    """Waits until the given number of drives hold the data, and nothing is left to move."""

    def is_settled() -> bool:
        layout = layout_of(node)
        holders = {position.drive for one in layout.sets for position in one.positions}
        is_moving = layout.is_system_changing or any(one.moves for one in layout.sets)
        return len(holders) == drives and not is_moving

    wait_until(node, is_settled)


def begin_retirement(asked: NodeProcess, *leaving: NodeProcess) -> list[str]:
    """Returns the ids of the nodes."""
    names = [str(id_of(node)) for node in leaving]
    for name in names:
        json_output(asked, "node", "retire", name, "--yes", "--no-wait")
    return names


def finish_retirement(asked: NodeProcess, name: str) -> None:
    retired = asked.storectl("node", "retire", name, "--yes", timeout=MOVE_SECONDS)
    assert retired.returncode == 0, retired.stderr


def remove(asked: NodeProcess, name: str) -> None:
    run(asked, "node", "remove", name, "--yes")


def crash(cluster: ClusterOfProcesses, number: int) -> None:
    """Kills a node, and starts it again."""
    cluster.nodes[number].kill()
    cluster.nodes[number].start(wait=False)
    cluster.wait_ready(number)


@contextlib.contextmanager
def mounted(directory: Path, mebibytes: int) -> Iterator[None]:
    """Mounts a file system of this size at a new directory."""
    directory.mkdir(parents=True)
    size = f"size={mebibytes}m"
    subprocess.run(["mount", "-t", "tmpfs", "-o", size, "tmpfs", directory], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "-l", directory], check=True)
