"""The cluster of tests.support.sim.cluster with two gateways on each node, so that nine coordinators compete.

There are no write locks between the processes of a node here: safety must not depend on them.
"""

from random import Random

import attrs
import trio

from cluster.node.gateways.core import GatewayCore
from cluster.transport.base import PeerDownError, Traffic
from tests.support.sim.cluster import ClusterWorld, Process, ProcessTransport, scenario

GATEWAYS = 2  # of each node


class GatewayIncarnation:
    """One gateway process, from its start to its crash, after which its tasks have no effect."""

    def __init__(self, storage: Process, *, is_restart: bool) -> None:
        self._settings = attrs.evolve(storage.world.settings, is_restart=is_restart)
        self.storage, self.world, self.node = storage, storage.world, storage.node
        self.died, self.is_serving, self.scope = trio.Event(), trio.Event(), trio.CancelScope()
        self._is_introduced = trio.Event()  # it has had a state that followed its first report
        self.is_hung = False  # whether it ignores control messages
        self.streams = []
        self.core = None

    @property
    def store(self):
        return self.core.store

    async def run(self) -> None:
        with self.scope:
            await self.storage.core.gateways.follow(self._receive)
            self.die()

    async def _receive(self, state):
        world = self.world
        await trio.sleep(world.rng.choice([0, 0.001, 0.02]))  # so that messages overtake each other
        if self.is_hung or self.died.is_set():
            await trio.sleep_forever()
        if self.core is None:
            self.core = GatewayCore(
                state, transport=GatewayNetwork(self), nursery=world._nursery,
                runtime=SharedClocks(self.storage.runtime, Random(world.rng.getrandbits(64))),
                settings=self._settings,
            )  # fmt: skip
            world._nursery.start_soon(self._serve)
            self.storage.core.gateways.wake()
            return await self.core.apply(state)
        report = await self.core.apply(state)
        self._is_introduced.set()
        return report

    async def _serve(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.core.run)
            nursery.start_soon(self._take_clients)
            await self.died.wait()
            nursery.cancel_scope.cancel()
        await self.core.registers.run()  # so that the pending requests of this process time out

    async def _take_clients(self) -> None:
        await self.core.wait_for_peers(1.0)
        await self._is_introduced.wait()
        self.is_serving.set()

    def die(self) -> None:
        self.died.set()
        self.scope.cancel()
        for stream in self.streams:
            stream.reset()


@attrs.frozen
class SharedClocks:
    """The runtime of the storage process, with other random numbers."""

    machine: object
    rng: Random

    def __getattr__(self, name):
        return getattr(self.machine, name)


class GatewayNetwork(ProcessTransport):
    """The transport of a gateway. Its crash resets its own streams, but not those of its node."""

    async def open_stream(self, peer, traffic=Traffic.CALLS, size=0):
        process, stream = self._process, await super().open_stream(peer, traffic)
        if process.died.is_set():
            stream.reset()
            raise PeerDownError("we are dead")
        process.streams = [*(one for one in process.streams if not one._closed), stream]
        return stream


class GatewayWorld(ClusterWorld):
    """Clients go through any process of a node. Gateways die with their node, and on their own."""

    def __init__(self, *arguments) -> None:
        self.gateways: dict[tuple[int, int], GatewayIncarnation] = {}
        super().__init__(*arguments)

    def start(self, node) -> None:
        super().start(node)
        self._nursery.start_soon(self._end_with, self.processes[node])
        for number in range(GATEWAYS):
            self.start_gateway(node, number)

    def start_gateway(self, node, number) -> GatewayIncarnation:
        is_restart = (node, number) in self.gateways
        process = GatewayIncarnation(self.processes[node], is_restart=is_restart)
        self.gateways[node, number] = process
        self._nursery.start_soon(process.run)
        return process

    async def _end_with(self, storage: Process) -> None:
        await storage.died.wait()
        for process in self.gateways.values():
            if process.storage is storage:
                process.die()

    async def settle(self) -> None:
        await super().settle()
        for process in list(self.gateways.values()):
            await process.is_serving.wait()

    def coordinator_of(self, node):
        serving = [
            process
            for process in self.gateways.values()
            if process.node == node and process.is_serving.is_set()
        ]
        chosen = self.rng.choice([self.processes[node], *serving])
        self.trace.log("through", "gateway" if chosen in serving else "storage")
        return chosen

    async def chaos(self):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(super().chaos)
            while True:
                await trio.sleep(self.rng.uniform(0.05, 3))
                node, number = self.rng.choice(sorted(self.gateways))
                if not self.processes[node].died.is_set():
                    self.trace.log("fault", "gateway", node)
                    self.gateways[node, number].die()
                    self.start_gateway(node, number)


async def gateway_scenario(rng, trace):
    """Runs tests.support.sim.cluster.scenario with gateways."""
    return await scenario(rng, trace, make_world=GatewayWorld)
