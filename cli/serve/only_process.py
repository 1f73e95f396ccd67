"""The process of a node without workers. cli.serve.team has the same for one of several."""

import os
from collections.abc import Callable, Sequence

import trio

from cluster.base.ids import NodeId
from cluster.base.listening import open_listeners
from cluster.base.runtime import Runtime
from cluster.drives.rows.write_counts import WriteCounts
from cluster.node.core import Core
from cluster.node.running import Node
from cluster.state.config import Config
from s3.http.handover import Handover

FindHosts = Callable[..., frozenset[NodeId]]  # see ObjectStore.find_hosts


class OnlyProcess:
    """The process of a node that has no others."""

    def __init__(self) -> None:
        self.number: int | None = None  # among the workers
        self.workers: int | None = None  # of the node
        self.speaks = True  # for the node: it answers operators, and logs its start and stop
        self.writes: WriteCounts | None = None  # the counts that the workers share

    @property
    def node_process(self) -> int:
        """The process that operators end to stop the node."""
        return os.getpid()

    def configure(self, config: Config) -> Config:
        """Derives the settings of this process from those of the node."""
        return config

    async def listen(self, address: tuple[str, int]) -> Sequence[trio.SocketListener]:
        """Returns the listeners of the S3 port. Raises OSError."""
        return await open_port(address)

    def open_handover(self, find_hosts: FindHosts) -> Handover | None:
        """Opens the way of clients to the worker that has their key; None: there is no other."""
        del find_hosts
        return None

    async def wait_until_ready(self, node: Node) -> None:
        """Waits for the other workers, so that no client meets a node without some of its drives. Not for ever."""

    def note_start(self) -> None:
        """Tells the node's first process that this one serves clients."""

    async def admit_others(self, core: Core, runtime: Runtime, *, may_add: bool) -> None:
        """Lets the other workers start; with `may_add`, also those that the store does not have yet."""

    async def wait_for_others(self) -> None:
        """Waits until no worker has a request in flight: such a request may need this worker's drives."""


async def open_port(address: tuple[str, int]) -> Sequence[trio.SocketListener]:
    """Opens the S3 port. Raises OSError."""
    host, port = address
    try:
        return await open_listeners(host, port)
    except OSError as error:
        why = error.strerror or str(error)
        raise OSError(
            f"cannot listen at {host or 'all addresses'}, port {port} (node.listen): {why}"
        ) from error
