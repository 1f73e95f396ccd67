"""Simulates a cluster in which some or all clocks are ahead or behind, by up to ten years."""

from collections import defaultdict

import trio

from cluster.base.clock import BALLOT_ZERO
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import ClusterWorld

HOUR_MS, DAY_MS = 3_600_000, 86_400_000
ERRORS_MS = (100_000, 2 * HOUR_MS, 400 * DAY_MS, 3650 * DAY_MS)


class WrongClocksWorld(ClusterWorld):
    """A cluster whose drives use their node's clock, and whose clock errors survive restarts."""

    def __init__(self, rng, nursery, trace):
        self.errors_ms = defaultdict(int)
        super().__init__(rng, nursery, trace)

    def start(self, node):
        super().start(node)
        runtime = self.processes[node].runtime
        runtime.offset_ms += self.errors_ms[node]
        for drive in self.drives:
            if self.node_of(drive) == node:
                drive._runtime = runtime
                drive.crash()  # opens it again

    def set_clocks(self, nodes, error_ms):
        self.trace.log("clocks", error_ms, *nodes)
        for node in nodes:
            self.processes[node].runtime.jumped_ms += error_ms - self.errors_ms[node]
            self.errors_ms[node] = error_ms

    async def restart(self, nodes):
        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(self.crash, node, 0.5)

    async def mislead_clocks(self):
        """Sets clocks wrong and corrects them, each time with or without a restart."""
        rng = self.rng
        while True:
            nodes = rng.sample(self.nodes, rng.choice([1, 1, 2, *[len(self.nodes)] * 2]))
            for error_ms in (rng.choice((1, 1, -1)) * rng.choice(ERRORS_MS), 0):
                await trio.sleep(rng.uniform(0.05, 1.5))
                self.set_clocks(nodes, error_ms)
                if rng.random() < 0.4:
                    await self.restart(nodes)

    async def check_ballots_rise(self):
        """Checks that, after the nodes have exchanged messages, new ballots exceed stored ones."""
        held = max((head.ballot for head in self.newest().values()), default=BALLOT_ZERO)
        await trio.sleep(3)
        for process in self.processes.values():
            if process.core.clock.tick() <= held:
                raise ViolationError(f"node {process.node} draws ballots below {held}")


async def scenario(rng, trace):
    """Runs clients with wrong clocks and faults, then corrects the clocks and checks the store."""
    async with trio.open_nursery() as nursery:
        world = WrongClocksWorld(rng, nursery, trace)
        world.checks_space, world.damages_drives = True, False
        trace.log("extremes", *world.extremes.turned)
        with world.extremes.applied():
            await world.settle()
            faults = [world.mislead_clocks, *[world.chaos] * rng.choice([0, 1])]
            await world.run_workload(*faults, world.collect, world.check_periodically)
            world.set_clocks(world.nodes, 0)
            if rng.random() < 0.5:
                await world.restart(world.nodes)
                await world.settle()
            await trio.sleep(4)
            await world.check(world.processes[rng.choice(world.nodes)].store)
            await world.check_ballots_rise()
            nursery.cancel_scope.cancel()
    return world
