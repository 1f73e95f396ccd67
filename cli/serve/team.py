"""What a process needs to know of the others that run the same node.

Most nodes have one process. A node with several workers has a first process, which opens what they share and forks
them.
"""

import enum
import mmap
import os
import socket
from collections.abc import Sequence
from pathlib import Path

import trio

from cli.serve.only_process import FindHosts, OnlyProcess
from cli.serve.reloading import LiveConfig
from cluster.base.ids import NodeId
from cluster.base.runtime import Runtime
from cluster.drives.rows.write_counts import count_writes
from cluster.node.core import Core
from cluster.node.join.workers import admit_workers, configure_worker
from cluster.node.running import Node
from cluster.state.config import Config
from s3.http.handover import Handover

_TOGETHER_SECONDS = 10.0  # for the drives of all workers to vote, once they are open
_LOOK_SECONDS = 0.02  # between two looks at how far the others have come


class WorkerStage(enum.IntEnum):
    """How far a worker has come since its start."""

    STARTING = 0
    OPEN = 1  # its drives are
    READY = 2  # it has its keys, and a quorum of every set
    SERVING = 3  # clients


class Team:
    """The workers of a node: their settings, their nodes in the layout, and what they share."""

    def __init__(
        self,
        settings: LiveConfig,
        state: Path,
        nodes: Sequence[NodeId],
        listeners: Sequence[trio.SocketListener],
    ) -> None:
        """`listeners`: of the S3 port. Any worker may accept a client."""
        self.settings, self.state, self.nodes, self.listeners = settings, state, nodes, listeners
        self.writes = count_writes(nodes, board_bytes=settings.current.row_cache_mib << 20)
        # Of each worker: where it takes clients, and where the others hand them on to it.
        self.channels = [socket.socketpair(type=socket.SOCK_SEQPACKET) for _ in nodes]
        self.stops = mmap.mmap(-1, 1)  # not zero: all workers stop, not one alone
        self.stages = mmap.mmap(-1, len(nodes))  # of each worker
        self.is_out = mmap.mmap(-1, len(nodes))  # not zero: that worker has died while it started
        # Each worker holds the second end until it has answered its requests: then the first end can be read.
        self.serving = os.pipe()

    def stop(self) -> None:
        """Makes the workers wait for each other when they end."""
        self.stops[0] = 1
        os.close(self.serving[1])


class Worker(OnlyProcess):
    """One of several workers."""

    def __init__(self, team: Team, index: int) -> None:
        super().__init__()
        self.team, self.index = team, index
        self.config = self.configure(team.settings.current)  # at its start
        self.number, self.workers, self.speaks = index, len(team.nodes), index == 0
        self.writes = team.writes.of(index)

    @property
    def node_process(self) -> int:
        """See OnlyProcess."""
        return os.getppid()

    def configure(self, config: Config) -> Config:
        """See OnlyProcess."""
        return configure_worker(config, self.team.state, self.index, self.team.nodes)

    async def listen(self, address: tuple[str, int]) -> Sequence[trio.SocketListener]:
        """See OnlyProcess."""
        return self.team.listeners

    def open_handover(self, find_hosts: FindHosts) -> Handover:
        """See OnlyProcess."""
        channels, workers = self.team.channels, {node: n for n, node in enumerate(self.team.nodes)}
        del workers[self.team.nodes[self.index]]

        def find_worker(bucket: str, key: bytes, *, is_read: bool) -> int | None:
            hosts = find_hosts(bucket, key, is_read=is_read)
            worker = next((workers[host] for host in hosts if host in workers), None)
            # Clients wait for a worker that is being replaced, but not for one that cannot start.
            return None if worker is None or is_out[worker] else worker

        outboxes = {number: channels[number][1] for number in workers.values()}
        inbox, stops, is_out = channels[self.index][0], self.team.stops, self.team.is_out
        stages = self.team.stages
        return Handover(
            inbox, outboxes, find_worker, self._list_turns(),
            is_end=lambda: bool(stops[0]), takes_clients=lambda worker: stages[worker] == WorkerStage.SERVING,
        )  # fmt: skip

    def _list_turns(self) -> list[int | None]:
        """Lists the workers that get new clients: one for each core, because more would find its caches cold.

        The others get clients for their own keys. Behind TLS no client moves, so there all workers have a turn.
        """
        turns = [None if worker == self.index else worker for worker in range(len(self.team.nodes))]
        return turns if self.config.tls_certificate else turns[: len(os.sched_getaffinity(0))]

    async def wait_until_ready(self, node: Node) -> None:
        """See OnlyProcess."""
        team, known = self.team, {entry.node for entry in node.layout.nodes}
        awaited = [worker for worker, its_node in enumerate(team.nodes) if its_node in known]

        def have_come_to(stage: WorkerStage) -> bool:
            here = (team.is_out[worker] or team.stages[worker] >= stage for worker in awaited)
            return bool(team.stops[0]) or all(here)

        team.stages[self.index] = WorkerStage.OPEN
        while not have_come_to(WorkerStage.OPEN):  # noqa: ASYNC110 - other processes do it
            await trio.sleep(_LOOK_SECONDS)
        with trio.move_on_after(_TOGETHER_SECONDS):
            while not have_come_to(WorkerStage.READY):
                if (await node.ready())[0]:
                    team.stages[self.index] = WorkerStage.READY
                await trio.sleep(_LOOK_SECONDS)

    def note_start(self) -> None:
        """See OnlyProcess."""
        self.team.stages[self.index], self.team.is_out[self.index] = WorkerStage.SERVING, 0

    async def admit_others(self, core: Core, runtime: Runtime, *, may_add: bool) -> None:
        """See OnlyProcess."""
        if self.speaks:
            await admit_workers(core, self.config, runtime, may_add=may_add)

    async def wait_for_others(self) -> None:
        """See OnlyProcess. A worker that stops alone waits for nobody."""
        os.close(self.team.serving[1])
        if self.team.stops[0]:
            await trio.lowlevel.wait_readable(self.team.serving[0])
