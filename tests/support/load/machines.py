"""Runs a cluster with the default settings on the machines of a switch."""

import contextlib
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import attrs

from cluster.base.capacity import fitting_workers, memory_bytes, usable_cores
from tests.support.disks.namespace import enter_mount_namespace
from tests.support.e2e.cluster import running_cluster
from tests.support.e2e.node import NodeProcess
from tests.support.load.switch import Switch

DRIVES = 2  # of each machine


@contextlib.contextmanager
def running_machines(
    root: Path, switch: Switch, count: int, source: Path | None
) -> Iterator[list[NodeProcess]]:
    """Yields the nodes of a new store with the code 4+2. `source` is another checkout to run."""
    enter_mount_namespace()  # its watchdog ends the nodes if this process is killed
    workers = fitting_workers(usable_cores(), memory_bytes())  # the default
    with running_cluster(
        root,
        nodes=count,
        drives=DRIVES,
        workers=workers,
        place_of=lambda n: attrs.evolve(switch.place(n, source), stays_quiet=True),
    ) as cluster:
        try:
            yield cluster.nodes
        finally:
            for node in cluster.nodes:
                destroy(node)


def destroy(node: NodeProcess) -> None:
    """Kills all processes of a machine at the same moment."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(node.process.pid, signal.SIGKILL)
