"""A LocalDrive as a gateway uses it: the index by RPC, and the shard files directly."""

import contextlib
import random

import trio

from cluster.base.supervision import Background
from cluster.node.gateways.drive import OwnNodeDrive
from cluster.node.gateways.leases import GatewayLeases
from cluster.node.gateways.shard_files import ShardFiles
from tests.support.drives.benches import LocalBench
from tests.support.drives.remote_bench import HERE, THERE, serving
from tests.support.sim.network import LinkSettings, SimNetwork
from tests.support.sim.run import SimRuntime


@contextlib.asynccontextmanager
async def through_gateway(drive, cluster, ops):
    """Yields the gateway's view of a drive, with the attributes `files` and `leases` for its two sides."""
    leases, runtime = GatewayLeases(lambda: {drive.drive_id: drive}), SimRuntime(random.Random(1))

    async def ask(batch):
        await trio.lowlevel.checkpoint()
        return await leases.answer(batch)

    async with trio.open_nursery() as nursery:
        network = SimNetwork(random.Random(1), nursery, LinkSettings(delay=0, jitter=0))
        files = ShardFiles(cluster, ask, Background(nursery, runtime.emit), ops, hung_seconds=60)
        files.paths = {drive.drive_id: bytes(drive.root)}
        ends = network.transport(HERE), network.transport(THERE)
        async with serving(drive, *ends, runtime) as node:
            own = OwnNodeDrive(node, drive.drive_id, files)
            own.collect, own.files, own.leases = drive.collect, files, leases
            yield own
        nursery.cancel_scope.cancel()


class GatewayBench(LocalBench):
    """Both sides use the same file functions, and so have the same faults."""

    @contextlib.asynccontextmanager
    async def open(self):
        async with (
            super().open() as drive,
            through_gateway(drive, self.plan.cluster, self.tools) as own,
        ):
            yield own
