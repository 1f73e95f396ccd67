"""Grows a cluster from one node to three under load and faults, and then crashes the first node.

Two nodes join, a pool is added on all three, positions of the first set move to the new nodes, and
the system set is spread out. The order of these steps is random, within their dependencies.
"""

from collections import Counter

import trio

from cluster.layout.members import NodeEntry
from cluster.layout.partitions import DriveRef
from cluster.topology.changes.members import add_node
from cluster.topology.changes.positions import PositionRef
from cluster.topology.changes.system_set import begin_system_change
from cluster.topology.tolerance import tolerates
from tests.sim import changing
from tests.sim.changing import ChangingWorld
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import NODES
from tests.support.sim.shapes import Shape
from tests.support.version_1 import begin_move

FIRST = NODES[0]
SYSTEM_DRIVES = 3


class GrowingWorld(ChangingWorld):
    """A cluster that starts as one node with one erasure set."""

    shapes = (Shape(nodes=1),)

    def __init__(self, rng, nursery, trace, mutate=None):
        super().__init__(rng, nursery, trace, mutate)
        self.clients.client_profile.pauses = (
            0,
            0.1,
            0.5,
            1.5,
        )  # so that clients run during the growth

    def first_node_of(self, drive):
        return FIRST

    async def operate(self):
        """Grows the cluster while its first set keeps running out of space."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.fill)
            await self.grow()

    async def fill(self):
        """Fills and frees the first set repeatedly once there is a second, so that both are
        used.
        """
        while True:
            await trio.sleep(self.rng.uniform(0.1, 3))
            drives = self.sets[0] if len(self.sets) > 1 else []
            for is_full in (True, False):
                for drive in drives:
                    drive.faults.full = is_full
                await trio.sleep(self.rng.choice([0.5, 2, 5] if is_full else [0.5, 2]))

    async def grow(self):
        """Takes random steps until the cluster has finished growing."""
        while self.is_growing:
            await trio.sleep(self.rng.uniform(0.1, 1))
            await self.rng.choice([self.join, self.widen, self.spread, self.extend])()

    @property
    def is_growing(self):
        """Whether the cluster still has only one set, or cannot write after the loss of a node."""
        layout = self.newest_layout
        return len(layout.partitions) == 1 or tolerates(layout).write_nodes < 1

    async def join(self):
        """Adds the next node. It gets clients and faults once it is a member."""
        members = [node.node for node in self.newest_layout.nodes]
        self.nodes = tuple(members)
        left = [node for node in NODES if node not in members]
        if left:
            if left[0] not in self.processes:
                self.start(left[0])
            await self.change("join", lambda now: add_node(now, NodeEntry(left[0], f"n{left[0]}")))

    async def extend(self):
        """Adds a pool on all three nodes."""
        layout = self.newest_layout
        if len(layout.nodes) == len(NODES) and len(layout.partitions) == 1 and self.is_whole:
            await self.pool()

    async def widen(self):
        """Spreads the system set, which starts as the first set, over the nodes."""
        on = {ref.node for ref in self.newest_layout.system_drives}
        if len(on) < len(self.newest_layout.nodes):
            await self.change("system", lambda now: begin_system_change(now, SYSTEM_DRIVES))

    async def spread(self):
        """Moves one position of the first set to the node that has the fewest."""
        layout = self.newest_layout
        positions = layout.partitions[0].positions
        count = Counter({node.node: 0 for node in layout.nodes})
        count.update(position.node for position in positions)
        (out_of_space, most), (emptiest, fewest) = count.most_common()[0], count.most_common()[-1]
        if most - fewest < 2 or not self.is_whole:
            return
        number = self.rng.choice([i for i, p in enumerate(positions) if p.node == out_of_space])
        await self.take_out(PositionRef(0, number), positions[number], emptiest)

    async def take_out(self, place, position, node):
        new = self.add_drive(node, place)
        await self.change("move", lambda now: begin_move(now, place, DriveRef(new.drive_id, node)))

    async def wait_converged(self):
        """Finishes the growth, and checks that reads and writes work without the first node."""
        with trio.move_on_after(120):
            async with trio.open_nursery() as operator:
                operator.start_soon(self.finish)
                operator.start_soon(self.collect)
                await self.grow()
                operator.cancel_scope.cancel()
        if self.is_growing:
            raise ViolationError(f"the store does not grow: {self.newest_layout}")
        await super().wait_converged()
        self.processes[FIRST].die()
        await self.check_liveness(self.processes[NODES[1]].store)
        self.start(FIRST)
        await self.settle()


async def scenario(rng, trace):
    """Runs tests.sim.changing.scenario in a growing cluster."""
    return await changing.scenario(rng, trace, make_world=GrowingWorld)


class SelfGrowingWorld(GrowingWorld):
    """The cluster spreads the system set by itself."""

    grow_after_seconds = 1.0

    async def widen(self):
        """Does nothing, because the cluster takes this step itself."""


async def self_growing_scenario(rng, trace):
    """Runs one seed in which the cluster spreads the system set itself."""
    return await changing.scenario(rng, trace, make_world=SelfGrowingWorld)
