"""Simulates a store of version 1.0 while an operator changes its layout.

Drives are replaced and moved, nodes join, leave and rejoin, a pool is added, and the system set
changes. A rolling upgrade must finish such changes at feature level 1.

A replaced drive may be dead, reachable, or still running behind a network partition. Only one
position at a time lacks its data, so any loss of data is a bug.
"""

from functools import partial
from itertools import count

import trio
from msgspec.structs import replace

from cluster.base.errors import ClusterError, ConfigError
from cluster.base.ids import DriveId, NodeId
from cluster.layout.levels import FIRST_LEVEL
from cluster.layout.members import NodeEntry
from cluster.layout.partitions import SYSTEM, DriveRef
from cluster.layout.votes import voters_of
from cluster.topology.changes.members import add_node, remove_node
from cluster.topology.changes.positions import (
    PositionRef,
    begin_replacement,
    change_positions,
    position_at,
)
from cluster.topology.changes.system_set import begin_system_change, cancel_system_change
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import NODES, ClusterWorld, LocalDriveProxy
from tests.support.sim.oracle import Oracle
from tests.support.sim.shapes import Shape
from tests.support.version_1 import add_pool, begin_move, bodies_leave_weak_sets

EXTRA_NODE = NodeId(4)
CHANGES = ("replace", "replace", "move", "system", "cancel", "extra node", "extra node", "pool")
MOST_SETS = 2


class ChangingWorld(ClusterWorld):
    """A cluster with an operator.

    `drives` are the drives that have a position in any set, and `hosted` are all that exist.
    """

    shapes, feature_level, make_oracle = (Shape(),), FIRST_LEVEL, Oracle
    checks_space = True
    damages_drives = False  # the operator already destroys one drive at a time

    def __init__(self, rng, nursery, trace, mutate=None):
        self._homes = {}
        self._ids = count(100)
        # Layouts with a new system set. A proposal that got no reply may still be chosen.
        self._proposed = []
        super().__init__(rng, nursery, trace, mutate)
        self.drives = list(self.hosted)
        self._sets, self._newest = [self.drives], self.layout
        self.oracle.sets = lambda: self.sets
        self.oracle.system = self.system_drives
        # The check of acknowledged writes assumes that positions keep their drives.
        self.clients.acknowledged = lambda row, version_ballot: None
        self.changes = []  # the names of the layout changes that took effect
        self.cut_off = 0  # counts replacements of a drive behind a network partition

    def node_of(self, drive):
        return self._homes.get(drive.drive_id) or self.first_node_of(drive)

    def first_node_of(self, drive):
        """Returns the node of one of the initial drives."""
        return super().node_of(drive)

    async def settle(self):
        """Waits until every member sees all others as up."""
        with trio.fail_after(60):
            while not self.members_meet():  # noqa: ASYNC110 - a simulator may poll
                await trio.sleep(0.5)

    def members_meet(self):
        members = [node.node for node in self.newest_layout.nodes]
        return all(
            self.processes[one].peers.node(other).is_up
            for one in members
            for other in members
            if one != other
        )

    # -- adding and removing drives

    def add_drive(self, node, place):
        """Adds an empty drive to a node, and returns it."""
        drive_id = DriveId(next(self._ids).to_bytes(16, "big"))
        self._homes[drive_id] = node
        bare = MemoryDrive(
            drive_id, self.runtime, self._nursery, set_id=place.set_id, position=place.position,
            limits=self.extremes.limits, grace_ms=self.extremes.grace_ms, cache_bytes=self.extremes.cache_bytes,
        )  # fmt: skip
        drive = self.oracle.watch(bare, bare)
        self.hosted.append(drive)
        process = self.processes.get(node)
        if process is not None and not process.died.is_set():
            process.own = process.own | {drive_id: LocalDriveProxy(drive, process.died)}
        return drive

    def discard(self, drive):
        """Removes a drive and its data permanently."""
        drive.vanish()
        self.hosted.remove(drive)
        self.oracle.forget(drive)
        process = self.processes.get(self.node_of(drive))
        if process is not None:
            process.own = {
                i: drive_proxy for i, drive_proxy in process.own.items() if i != drive.drive_id
            }

    @property
    def sets(self):
        """The drives of each set by position. A lost drive is listed until it is replaced."""
        self.follow()
        return self._sets

    def drives_for(self, row, part):
        return self.sets[part.set_id]

    def at(self, place):
        """Returns the drive at a position."""
        return self.sets[place.set_id][place.position]

    def follow(self):
        """Updates the lists of drives from the newest layout, and returns that layout."""
        layout = self.newest_layout
        if layout is not self._newest:
            self.changes += [
                "switch"
                for place in all_positions(self._newest)
                if has_moved(self._newest, layout, place)
            ]
            self._newest = layout
            by_id = {drive.drive_id: drive for drive in (*self.drives, *self.hosted)}
            self._sets = [[by_id[p.drive] for p in one.positions] for one in layout.partitions]
            self.drives = [drive for drives in self._sets for drive in drives]
        return layout

    def system_drives(self):
        """Returns the drives of the system set."""
        refs = voters_of(self.newest_layout, SYSTEM).refs
        return [d for d in self.hosted if d.drive_id in {ref.drive for ref in refs}]

    # -- the operator

    @property
    def newest_layout(self):
        known = (process.core.layout for process in self.processes.values())
        return max((self._newest, *known), key=lambda layout: layout.epoch)

    async def change(self, what, change):
        """Proposes a change through a random node. Returns the new layout, or None on failure."""
        node = self.rng.choice(sorted(self.processes))
        process = self.processes[node]
        if process.died.is_set():
            return None
        with trio.move_on_after(10):
            try:
                layout = await process.core.agreement.propose(process.core.registers, change)
            except ClusterError as error:
                self.trace.log("refused", what, type(error).__name__)
                return None
            self.trace.log("layout", layout.epoch, what)
            self.changes.append(what)
            self.follow()
            return layout
        return None

    @property
    def is_whole(self):
        """Whether no shard is missing and no move is running, so that a drive may be destroyed."""
        positions = [p for one in self.newest_layout.partitions for p in one.positions]
        present = {drive.drive_id for drive in self.hosted}
        settled = all(
            p.drive in present and p.voting and p.data_complete and p.learner is None
            for p in positions
        )
        return settled and not any(self.has_queued_repairs(drive) for drive in self.drives)

    async def operate(self):
        """Makes layout changes of every kind in random order, until cancelled."""
        left = []
        while True:
            await trio.sleep(self.rng.uniform(0.1, 1))
            layout = self.follow()
            place = PositionRef(
                self.rng.randrange(len(layout.partitions)), self.rng.randrange(layout.n)
            )
            position = position_at(layout, place)
            left = left or self.rng.sample(CHANGES, len(CHANGES))
            what = left.pop()
            if what == "replace" and self.is_whole:
                await self.replace(place, position)
            elif what == "move" and self.is_whole:
                await self.move(place, position)
            elif what == "system":
                await self.change("system", partial(self.begin_system, self.rng.choice([1, 3, 5])))
            elif what == "cancel":
                await self.change("cancel-system", cancel_system_change)
                await self.change("cancel-move", lambda now, place=place: cancel_move(now, place))
            elif what == "extra node":
                await self.toggle_extra_node()
            elif what == "pool" and self.is_whole and len(layout.partitions) < MOST_SETS:
                await self.pool()

    def begin_system(self, size, layout):
        self._proposed.append(begin_system_change(layout, size, avoid=self.lost))
        return self._proposed[-1]

    @property
    def lost(self):
        """The ids of destroyed drives that still have a position.

        A system set that consisted of these could never be changed again.
        """
        hosted = {drive.drive_id for drive in self.hosted}
        return [drive.drive_id for drive in self.drives if drive.drive_id not in hosted]

    async def replace(self, place, position):
        """Replaces a dead or working drive with a new one, on the same node or another."""
        old = self.at(place)
        layout = self.newest_layout
        undecided = [one.system_next for one in self._proposed if one.epoch > layout.epoch]
        systems = layout.system, layout.system_next, layout.system_previous, *undecided
        alone = [refs for refs in systems if len(refs) == 1]
        # A system set of one drive tolerates no loss, so that drive is never destroyed.
        is_dead = self.rng.random() < 0.5 and all(s.drive != old.drive_id for (s,) in alone)
        self.trace.log("lost", place, "dead" if is_dead else "alive")
        if is_dead:
            self.discard(old)
        elif self.rng.random() < 0.5:  # it keeps running, and is not told of its replacement
            node = self.node_of(old)
            self.trace.log("cut off", node)
            self.cut_off += 1
            self._nursery.start_soon(self.isolate, node)
        await self.propose_replacement(place, old.drive_id)

    async def propose_replacement(self, place, old):
        """Proposes a new drive for the position of the drive `old`."""
        layout = self.newest_layout
        members = [node.node for node in layout.nodes]
        here = position_at(layout, place).node
        node = self.rng.choice([here, self.rng.choice(members)])
        new = self.add_drive(node, place)

        def change(now):
            if position_at(now, place).drive != old:
                raise ConfigError("it was replaced meanwhile")
            return begin_replacement(now, place, DriveRef(new.drive_id, node), force=True)

        await self.change("replace", change)

    async def move(self, place, position):
        members = [node.node for node in self.newest_layout.nodes]
        node = self.rng.choice(members)
        new = self.add_drive(node, place)
        await self.change("move", lambda now: begin_move(now, place, DriveRef(new.drive_id, node)))

    async def pool(self):
        """Adds an erasure set on new drives of all members, which is used immediately."""
        layout = self.newest_layout
        members = [node.node for node in layout.nodes]
        drives_of = {node: [] for node in members}
        for position in range(layout.n):
            node = members[position % len(members)]
            new = self.add_drive(node, PositionRef(len(layout.partitions), position))
            drives_of[node].append(new.drive_id)
        await self.change("pool", lambda now: add_pool(now, "second", drives_of))

    async def toggle_extra_node(self):
        """Adds the fourth node, or tries to remove it. It keeps running after its removal."""
        members = {node.node for node in self.newest_layout.nodes}
        if EXTRA_NODE not in members:
            if EXTRA_NODE not in self.processes:
                self.start(EXTRA_NODE)
            await self.change("join", lambda now: add_node(now, NodeEntry(EXTRA_NODE, "n4")))
        else:
            await self.change("leave", lambda now: remove_node(now, EXTRA_NODE))

    async def finish(self):
        """Replaces lost drives until cancelled. The nodes finish all other changes themselves."""
        while True:
            await trio.sleep(self.rng.uniform(0.2, 1))
            layout = self.follow()
            for place in all_positions(layout):
                position = position_at(layout, place)
                if position.learner is not None:
                    continue  # its node continues the move
                if all(position.drive != drive.drive_id for drive in self.hosted):
                    await self.propose_replacement(place, position.drive)

    async def wait_converged(self):
        """Waits until all layout changes are complete, after the faults have ended."""
        async with trio.open_nursery() as operator:
            operator.start_soon(self.finish)
            operator.start_soon(self.collect)
            await self.until_whole()
            operator.cancel_scope.cancel()

    async def until_whole(self):
        with trio.move_on_after(120):
            while True:
                layout = self.newest_layout
                if self.is_whole and not (layout.system_next or layout.system_previous):
                    break
                await trio.sleep(0.5)
            while any(  # noqa: ASYNC110 - a simulator may poll
                drive_proxy.layout.epoch != self.newest_layout.epoch
                for node in layout.nodes
                for drive_proxy in self.processes[node.node].own.values()
            ):
                await trio.sleep(0.5)
            return
        unrepaired = [
            place
            for place in all_positions(self.newest_layout)
            if self.has_queued_repairs(self.at(place))
        ]
        epochs = {
            node: [drive_proxy.layout.epoch for drive_proxy in process.own.values()]
            for node, process in self.processes.items()
        }
        raise ViolationError(
            f"the layout does not converge: {unrepaired=}, {epochs=}, {self.newest_layout}"
        )

    def pick(self):
        """Returns a random node for a client. A removed node is included, and must not serve."""
        return self.rng.choice(sorted(self.processes))


def cancel_move(layout, place):
    """Returns the layout without the successor of a position, as version 1.0 could make it."""
    position = position_at(layout, place)
    if position.learner is None:
        raise ConfigError(f"{place} is not moving")
    return change_positions(layout, {place: lambda *_: replace(position, learner=None)})


def has_moved(before, after, place):
    """Returns whether the position passed to its learner between these layouts."""
    learner = position_at(before, place).learner
    return learner is not None and position_at(after, place).ref == learner


def all_positions(layout):
    """Returns all positions of all sets."""
    return [
        PositionRef(one.set_id, number) for one in layout.partitions for number in range(layout.n)
    ]


async def scenario(rng, trace, *, mutate=None, make_world=ChangingWorld):
    """Runs clients and an operator under faults, then ends the faults and checks the store."""
    async with trio.open_nursery() as nursery:
        world = make_world(rng, nursery, trace, mutate)
        trace.log("links", world.links)
        trace.log("extremes", *world.extremes.turned)
        with world.extremes.applied(), bodies_leave_weak_sets():
            await world.settle()
            await world.run_workload(
                world.chaos,
                world.operate,
                world.finish,
                world.collect,
                world.check_periodically,
                world.pass_days,
            )
            await world.wait_converged()
            await trio.sleep(4)
            await world.check(world.processes[rng.choice(NODES)].store)
            nursery.cancel_scope.cancel()
    return world
