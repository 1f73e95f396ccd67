"""Simulates a store while the rebalancer splits, moves and rebuilds partitions.

The operator only adds, retires and destroys drives and nodes, and cancels retirements. No client
writes to the bucket "still", so its listing, usage and objects must be exact at all times.
"""

from contextlib import suppress
from functools import partial

import trio

from cluster.base.errors import ClusterError, NotFoundError
from cluster.drives.drive import ANSWERING
from cluster.erasure.profile import Profile
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.layout.partitions import SYSTEM
from cluster.layout.votes import voters_of
from cluster.objects.model import VersionPosition
from cluster.register.keys import AFTER_SYSTEM
from cluster.topology.changes.drive_list import set_drive_state, usable_drives
from cluster.topology.changes.members import add_node, set_node_state
from cluster.topology.changes.positions import PositionRef
from cluster.topology.planner import assignment
from tests.sim.changing import EXTRA_NODE, ChangingWorld
from tests.support.objects.local_store import read_all
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import LINKS, NODES
from tests.support.sim.content import content, put_request
from tests.support.sim.mutants import replaced
from tests.support.sim.network import LinkSettings
from tests.support.sim.shapes import Shape
from tests.support.sim.workload import STILL_BUCKET
from tests.support.sim.world import with_retries
from tests.support.topology.layouts import list_positions

PROFILES = (
    Profile(4, 2),
    Profile(4, 2),
    Profile(2, 1),
    Profile(2, 1),
    Profile(1, 1),
    Profile(1, 0),
)
SHAPES = (Shape(), Shape(3, (2, 2, 2, 1, 2, 2, 1)), Shape(3, (2, 2, 2, 1, 1, 2, 1, 1), zones="abc"))
CHANGES = ("add", "add", "retire", "retire", "keep", "keep", "kill", "kill", "join", "empty")
STILL = {b"%d" % number: (number, size) for number, size in enumerate((100, 70_000) * 4)}
MOST_ADDED = 4  # drives beyond those that the code needs
REST_SECONDS = 200
HARM_SHARE = 0.25  # of the seeds with parity, in which a drive is damaged and none is destroyed


class MovingWorld(ChangingWorld):
    """A cluster that rebalances. `drives` includes the drives that hold nothing."""

    profiles = PROFILES
    mixed_share = 0.75  # of the seeds; the others begin with as many drives as the code needs
    counts_exactly = True  # the usage is approximate only while a drive lacks rows that it has lost
    grow_after_seconds = 0.5
    rebuild_seconds = 5.0  # shorter than some faults last, so that drives fail and return

    def __init__(self, rng, nursery, trace, mutate=None):
        self.profile = rng.choice(self.profiles)
        if self.mixed_share and rng.random() < self.mixed_share:
            self.shapes = SHAPES if self.profile.m else SHAPES[:1]
        super().__init__(rng, nursery, trace, mutate)
        self.clients.client_profile.pauses = (0, 0.1, 0.5, 1.5, 4)
        self.still = self._still_usage = None
        self._held, self._left = set(), set()  # pairs of a partition and a drive
        self.may_harm = self.profile.n > 2 and rng.random() < HARM_SHARE
        self.checks_space = not self.may_harm  # damage that no read has found would remain

    def first_node_of(self, drive):
        return NODES[drive.drive_id[0] % len(NODES)]

    def follow(self):
        """Returns the newest layout, and notes what the rebalancer is doing in it."""
        layout = super().follow()
        seen = {one.handover or one.voting or "rebuild" for _, one in list_positions(layout)}
        seen |= {one.state for one in layout.drives}
        if layout.mask:
            seen.add("split")
        held = {(target.partition, one.drive) for target, one in list_positions(layout)}
        seen |= {"return" for _ in held & self._left}
        self._left |= self._held - held
        self._held = held
        self.changes += sorted(seen - {True, *self.changes})
        return layout

    def add_drive(self, node, place=None):
        drive = super().add_drive(node, place or PositionRef(0, 0))
        self.follow()
        return drive

    # -- the store before the faults begin

    async def prepare(self):
        """Fills the still bucket."""
        self.network.use(LinkSettings())
        rates = [drive_proxy.rate for drive_proxy in self.drive_proxies]
        self.end_faults()
        await self.settle()
        store = self.processes[NODES[0]].store
        with suppress(ClusterError):
            await store.create_bucket(STILL_BUCKET, "root", b"")
        self.still = await with_retries(partial(store.get_bucket, STILL_BUCKET))
        for key in STILL:
            await with_retries(partial(self._put_still, store, key))
        await trio.sleep(3)  # until every drive has every row
        self._still_usage = await with_retries(partial(store.usage, [self.still]))
        for drive_proxy, rate in zip(self.drive_proxies, rates, strict=True):
            drive_proxy.rate = rate
        self.network.use(LINKS[self.links])

    async def _put_still(self, store, key):
        await store.put(self.still, key, put_request(STILL[key], self.rng))

    async def watch_still(self):
        while True:
            await trio.sleep(self.rng.uniform(0.05, 1))
            self.follow()
            with suppress(ClusterError), trio.move_on_after(3):
                await self.check_static_bucket(
                    self.processes[self.pick()].store, [self.rng.choice([*STILL])]
                )

    async def check_static_bucket(self, store, keys):
        """Checks the listing and the usage of the still bucket, and these objects. Raises ClusterError."""
        listed, start, limit = [], VersionPosition(b""), self.rng.choice([3, 1000])
        while start is not None:
            page = await store.list_versions(
                self.still, prefix=b"", delimiter=b"", start=start, limit=limit
            )
            listed, start = listed + [entry.key for entry in page.entries], page.resume
        if listed != sorted(STILL):
            raise ViolationError(f"the listing is not exact: {listed}")
        if (usage := await store.usage([self.still])) != self._still_usage and self.counts_exactly:
            raise ViolationError(f"the usage is {usage}, not {self._still_usage}")
        for key in keys:
            try:
                body = await read_all(store, self.still, key)
            except NotFoundError as error:
                raise ViolationError(f"{key!r} has vanished") from error
            if body != content(STILL[key]):
                raise ViolationError(f"{key!r} has other bytes")

    # -- the operator

    async def operate(self):
        """Makes changes until cancelled, without waiting for their moves."""
        left = []
        while True:
            await trio.sleep(self.rng.choice([0.2, 1, 3]))
            left = left or self.rng.sample(CHANGES, len(CHANGES))
            await getattr(self, left.pop())(self.follow())

    def width(self, layout):
        """Returns the number of drives that the store needs."""
        return layout.n

    def _usable(self, layout):
        working = {drive.drive_id for drive in self.hosted if drive.state in ANSWERING}
        return [one for one in usable_drives(layout) if one.drive in working]

    def _survives_a_loss(self, layout):
        """Whether the code and the system set are sure to survive the loss of any drive, also in a handover."""
        hosted = {drive.drive_id for drive in self.hosted}
        system = voters_of(layout, SYSTEM)
        return (
            layout.n > 2
            and all(ref.drive in hosted for ref in layout.all_drives())
            and all(one.members.bit_count() > one.needed for one in system.electorate.accept)
            and all(
                one.is_settled or one.handover or one.was_handed_over
                for _, one in list_positions(layout)
            )
        )

    @property
    def damages_drives(self):
        return self.may_harm and self._survives_a_loss(self.follow())

    async def add(self, layout):
        if len(self._usable(layout)) < self.width(layout) + MOST_ADDED:
            node = self.rng.choice([one.node for one in layout.nodes if one.state == "active"])
            self.trace.log("add", node, self.add_drive(node).drive_id[-1])

    async def retire(self, layout):
        if len(usable := self._usable(layout)) > self.width(layout):
            await self.set_state(self.rng.choice(usable), "retiring")
        else:
            await self.add(layout)

    async def set_state(self, entry, state):
        await self.change(state, partial(set_drive_state, drives=[entry.drive], state=state))

    async def keep(self, layout):
        """Cancels a retirement, which reverses its moves."""
        retiring = [one for one in layout.drives if one.state == "retiring"]
        draining = [one.node for one in layout.nodes if one.state == "draining"]
        if draining and self.rng.random() < 0.5:
            await self.change("keep", partial(set_node_state, node=draining[0], state="active"))
        elif retiring:
            await self.set_state(self.rng.choice(retiring), "active")

    async def join(self, layout):
        if EXTRA_NODE not in self.processes:
            self.start(EXTRA_NODE)
        if EXTRA_NODE not in layout.members:
            entry = NodeEntry(EXTRA_NODE, "n4", supported_level=SUPPORTED_LEVEL)
            if await self.change("join", lambda now: add_node(now, entry)):
                self.nodes = (*NODES, EXTRA_NODE)
                self.add_drive(EXTRA_NODE)

    async def empty(self, layout):
        node = self.rng.choice(layout.members)
        is_first = all(one.state == "active" for one in layout.nodes)
        if is_first and sum(one.node != node for one in self._usable(layout)) >= self.width(layout):
            await self.change("drain", partial(set_node_state, node=node, state="draining"))

    async def kill(self, layout):
        """Destroys a drive, for which no spare is waiting."""
        if not self.may_harm and self._survives_a_loss(layout):
            drive = self.rng.choice(self.hosted)
            self.trace.log("kill", drive.drive_id.hex())
            self.changes.append("kill")
            self.discard(drive)
            self.follow()

    async def finish(self):
        """Adds drives where too few are left. Without parity, it also lists them in the layout."""
        while True:
            await trio.sleep(1)
            layout = self.follow()
            if any(drive.drive_id not in layout.entries for drive in self._on_active_nodes(layout)):
                process = self.processes[self.rng.choice(layout.members)]
                with suppress(ClusterError), trio.move_on_after(5):
                    if not layout.target_code.m and not process.died.is_set():
                        await process.core.rebalancer.list_drives()
            elif len(self._usable(layout)) < self.width(layout):
                await self.add(layout)
            elif (node := self._find_unreplaceable(layout)) is not None:
                self.trace.log("add", node, self.add_drive(node).drive_id[-1])

    def _find_unreplaceable(self, layout):
        """Returns a node without a working drive, whose rebuild the others refuse so as to survive a machine."""
        refusals = filter(None, (one.core.rebalancer._refusal for one in self.processes.values()))
        refused = {drive for refusal in refusals for drive in refusal.drives}
        working = {self.node_of(drive) for drive in self.hosted if drive.state in ANSWERING}
        nodes = (one.node for one in usable_drives(layout) if one.drive in refused)
        return next((node for node in nodes if node not in working), None)

    def _on_active_nodes(self, layout):
        active = {one.node for one in layout.nodes if one.state == "active"}
        return [d for d in self.hosted if self.node_of(d) in active and d.state in ANSWERING]

    # -- final checks

    def unfinished(self):
        """Returns descriptions of the work that the rebalancer has yet to do."""
        layout = self.follow()
        usable = {one.drive for one in self._usable(layout)}
        left = [
            f"{target}: {one}"
            for target, one in list_positions(layout)
            if not one.is_settled or one.learner or one.drive not in usable
        ]
        if layout.system_next or layout.system_previous:
            left.append("the system set is changing")
        if any(ref.drive not in usable for ref in layout.system):
            left.append("a system drive is leaving")
        if any(drive.drive_id not in layout.entries for drive in self._on_active_nodes(layout)):
            left.append("a drive is not listed")
        return left

    async def until_whole(self):
        with trio.move_on_after(REST_SECONDS):
            epoch = 0
            while self.unfinished() or epoch != self.newest_layout.epoch:
                epoch = self.newest_layout.epoch
                await trio.sleep(3)
                self.oracle.check_invariants()
            return
        raise ViolationError(
            f"no convergence in epoch {self.newest_layout.epoch}: {self.unfinished()}"
        )

    def check_storage(self):
        self.oracle.check_invariants()

    async def check_hints(self):
        """Checks that every hint for an object is delivered or dropped, since the status is unknown until then."""
        for _ in range(REST_SECONDS):
            left = [
                (drive.drive_id, row)
                for drive in self.hosted
                for row in drive.disk.index.hints
                if row > AFTER_SYSTEM and drive.state in ANSWERING
            ]
            if not left:
                return
            await trio.sleep(1)
        raise ViolationError(f"hints remain: {left}")


async def scenario(rng, trace, *, make_world=MovingWorld):
    """Runs clients and an operator under faults, then ends the faults and checks the store."""
    async with trio.open_nursery() as nursery:
        world = make_world(rng, nursery, trace)
        positions = rng.choice([2, 4, 8])
        trace.log("code", world.profile, world.links)
        trace.log("extremes", *world.extremes.turned)
        with (
            world.extremes.applied(),
            replaced(assignment, "POSITIONS_PER_DISK", lambda _: positions),
        ):
            await world.prepare()
            await world.run_workload(
                world.chaos, world.operate, world.finish, world.collect, world.check_periodically, world.pass_days,
                world.watch_still,
            )  # fmt: skip
            async with trio.open_nursery() as watcher:
                watcher.start_soon(world.watch_still)
                await world.wait_converged()
                watcher.cancel_scope.cancel()
            store = world.processes[rng.choice(NODES)].store
            await with_retries(partial(world.check_static_bucket, store, STILL))
            await world.check(store)
            nursery.start_soon(world.collect)
            await world.check_hints()
            nursery.cancel_scope.cancel()
    return world
