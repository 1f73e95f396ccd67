"""A MemoryDrive on another node, which is reached by RPC over a transport."""

import contextlib
import random
from collections.abc import AsyncIterator
from itertools import count

import trio

from cluster.base.clock import HybridClock
from cluster.base.ids import ClusterId, NodeId
from cluster.rpc.drive import RemoteDrive
from cluster.rpc.node import CallerIdentity, PeerSettings, RemoteNode
from cluster.rpc.server import DriveServer
from cluster.transport.base import Transport
from tests.support.drives.benches import MemoryBench
from tests.support.sim.network import LinkSettings, SimNetwork
from tests.support.transport.networks import Cluster

CLUSTER = ClusterId(b"c" * 16)
HERE, THERE = NodeId(1), NodeId(2)


@contextlib.asynccontextmanager
async def serving(drive, here, there, runtime) -> AsyncIterator[RemoteNode]:
    """Serves the drive on the transport `there`, and yields the client on `here`."""
    async with trio.open_nursery() as nursery:
        server = DriveServer(
            cluster=CLUSTER, node=THERE, epoch=lambda: 1, drives=lambda: {drive.drive_id: drive},
            clock=HybridClock(runtime.wall_ms, 2), runtime=runtime,
        )  # fmt: skip
        nursery.start_soon(there.serve, server.handle)
        await trio.testing.wait_all_tasks_blocked()
        me = CallerIdentity(cluster=CLUSTER, node=HERE, epoch=lambda: 1, start=1)
        node = RemoteNode(
            here, THERE, me=me, clock=HybridClock(runtime.wall_ms, 1), runtime=runtime,
            numbers=count(), settings=PeerSettings(call_seconds=60, ping_seconds=0.1),
        )  # fmt: skip
        nursery.start_soon(node.run)
        with trio.fail_after(60):
            await node.wait_up()
        yield node
        nursery.cancel_scope.cancel()


class RemoteBench(MemoryBench):
    """A bench that sends requests through a RemoteDrive, and injects faults into its
    MemoryDrive.
    """

    def fresh(self) -> RemoteBench:
        return type(self)()

    @contextlib.asynccontextmanager
    async def transports(self) -> AsyncIterator[tuple[Transport, Transport]]:
        """Yields the transports of the client and of the server."""
        async with trio.open_nursery() as nursery:
            network = SimNetwork(random.Random(1), nursery, LinkSettings(delay=0, jitter=0.0005))
            yield network.transport(HERE), network.transport(THERE)
            nursery.cancel_scope.cancel()

    @contextlib.asynccontextmanager
    async def open(self) -> AsyncIterator[RemoteDrive]:
        async with (
            super().open() as drive,
            self.transports() as (here, there),
            serving(drive, here, there, self.runtime) as node,
        ):
            remote = RemoteDrive(node, drive.drive_id)
            remote.collect = drive.collect
            yield remote


class RealRemoteBench(RemoteBench):
    """A RemoteBench that uses QUIC on loopback."""

    @contextlib.asynccontextmanager
    async def transports(self) -> AsyncIterator[tuple[Transport, Transport]]:
        cluster = Cluster()
        async with cluster.open(HERE) as here, cluster.open(THERE) as there:
            yield here, there
