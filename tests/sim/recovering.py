"""A cluster loses its quorum for good, an operator forces a recovery, and new drives restore the redundancy."""

import itertools
from contextlib import suppress
from functools import partial

import attrs
import trio

from cluster.admin.forced_recovery import force_recovery, prepare_recovery
from cluster.base.errors import ClusterError, NotFoundError, UnavailableError
from cluster.base.ids import NodeId
from cluster.erasure.profile import Profile
from cluster.healing.repair.undecodable import Survey
from cluster.healing.settings import span_of
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.layout.partitions import DriveRef, KeySpace
from cluster.layout.quorum import Quorum
from cluster.register.keys import object_key
from cluster.topology.changes.forced_recovery import Risk
from cluster.topology.changes.members import add_node
from cluster.topology.changes.positions import PositionRef, begin_replacement
from cluster.topology.changes.system_set import begin_system_change
from tests.support.objects.local_store import read_all
from tests.support.sim.checkers import ViolationError
from tests.support.sim.content import content, put_request, value_of
from tests.support.sim.scripted import Plan, ScriptedCluster
from tests.support.sim.shapes import Shape

KEYS = [b"key%d" % number for number in range(8)]
SIZES = (100, 100, 20_000)
NEW_NODE = NodeId(99)


class Recovering(ScriptedCluster):
    """`possible` has the values that a read of each key may return; None stands for a deletion."""

    def __init__(self, rng, nursery, plan, log):
        self.new_drives = []
        self._hosts = {}  # the node of each new drive, if it is not NEW_NODE
        super().__init__(rng, nursery, attrs.evolve(plan, grow_after_seconds=2.0), log)
        self.possible = {key: {None} for key in KEYS}
        self.written = {key: set() for key in KEYS}  # at any time
        self.undecodable = set()
        self._numbers = itertools.count()

    def drives(self):
        return super().drives() + self.new_drives

    def drives_on(self, node):
        new = [one for one in self.new_drives if self._hosts.get(one.drive_id, NEW_NODE) == node]
        return new or super().drives_on(node)

    @property
    def living(self):
        return [process for process in self.processes.values() if not process.died.is_set()]

    @property
    def core(self):
        """The core of the node that the operator uses."""
        return self.living[0].core

    async def open(self):
        await self.settle()
        self.nursery.start_soon(self.run_cleanup)
        core = self.core
        await core.registers.write_document(b"layout", core.agreement.encoded)
        while not core.layout.drives:
            await core.agreement.wait_changed()  # the rebalancer lists the drives of a new store
        self.bucket = await core.store.create_bucket("bucket", "root", b"")

    async def propose(self, change):
        with trio.fail_after(60):
            while True:
                with suppress(UnavailableError):
                    return await self.core.agreement.propose(self.core.registers, change)
                await trio.sleep(0.5)

    # -- clients

    async def write(self, key, *, sizes=SIZES, process=None):
        """Puts or deletes a key. Returns whether that was acknowledged."""
        store = (process or self.rng.choice(self.living)).store
        value = None if self.rng.random() < 0.2 else (next(self._numbers), self.rng.choice(sizes))
        self.possible[key].add(value)
        self.written[key].add(value)
        with suppress(UnavailableError):
            if value is None:
                await store.delete(self.bucket, key)
            else:
                await store.put(self.bucket, key, put_request(value, self.rng))
            self.possible[key] = {value}
            self.undecodable.discard(key)
            return True
        return False

    async def check(self, key, process=None):
        """Reads a key. Raises ViolationError, and UnavailableError unless the key was listed as undecodable."""
        store = (process or self.rng.choice(self.living)).store
        try:
            value = value_of((await store.get(self.bucket, key)).version.etag)
        except NotFoundError:
            value = None
        if value not in self.possible[key]:
            raise ViolationError(f"{key} was undone: it is {value}, not {self.possible[key]}")
        self.possible[key] = {value}
        try:
            data = value and await read_all(store, self.bucket, key)
        except ClusterError:
            if key not in self.undecodable:
                raise
        else:
            assert data == (value and content(value))
            assert key not in self.undecodable

    async def check_all(self):
        for key, process in itertools.product(KEYS, self.living):
            await self.check(key, process)

    async def keep_using(self):
        while True:
            key = self.rng.choice(KEYS[2:])  # the first ones are never written again
            with suppress(UnavailableError):
                await self.rng.choice([self.write, self.check])(key)
            await trio.sleep(self.rng.choice([0.01, 0.3]))

    # -- the operator

    async def recover(self):
        """Forces the recovery, and records the keys reported as lost. Returns the worst risk."""
        core = self.core
        planned, _ = await prepare_recovery(core)
        survey = Survey(core.registers, core.layout, core.layout_drives, planned.survivors.drives)
        assert list((await survey.bucket_names()).values()) == ["bucket"]
        found, following = await survey.check_page(span_of(KeySpace.OBJECTS)[0])
        assert following is None
        self.undecodable |= {object_key(lost.owner) for lost in found}
        await force_recovery(core, planned)
        return max(planned.risks.values(), key=list(Risk).index)

    async def replace_lost_drives(self):
        """A new node joins, and its drives take all lost positions. Waits until the layout is whole."""
        places = [
            PositionRef(one.id, number)
            for one in self.core.layout.partitions
            for number, position in enumerate(one.positions)
            if position.recovery == "lost"
        ]
        self.new_drives = [self._drive(4, place.position) for place in places]
        await self._join(NEW_NODE)
        # A rebalancer would use the new drives by itself during a long pause.
        pauses = [0, 0, 0.1, 0.5]
        for place, drive in zip(places, self.new_drives, strict=True):
            new = DriveRef(drive.drive_id, NEW_NODE)
            await self.propose(partial(begin_replacement, target=place, new=new, force=True))
            await trio.sleep(self.rng.choice(pauses))
        await self._wait_until_whole()

    async def replace_lost_machines(self):
        """Adds a new node for each that has lost drives, and waits until the rebalancer has made the layout whole."""
        layout = self.core.layout
        for old in layout.nodes:
            node = NodeId(NEW_NODE + old.node)
            lost = [one for one in self.drives_on(old.node) if one.drive_id in layout.given_up]
            for drive in lost:
                new = self._drive(4, len(self.new_drives))
                new.capacity, self._hosts[new.drive_id] = drive.capacity, node
                self.new_drives.append(new)
            if lost:
                await self._join(node, old.zone)
                await trio.sleep(self.rng.choice([0, 0, 0.1, 6]))
        await self._wait_until_whole()

    async def _join(self, node, zone=""):
        entry = NodeEntry(node, f"n{node}", zone=zone, supported_level=SUPPORTED_LEVEL)
        self.layout = await self.propose(partial(add_node, node=entry))
        self.start(node)

    async def _wait_until_whole(self):
        with trio.fail_after(120):
            while not _is_whole(self.core.layout):
                await self.core.agreement.wait_changed()


def _has_pairs(layout):
    """Whether every set has the two drives that shards need."""
    return all(len(one.positions) - one.lost >= 2 for one in layout.partitions)


def _is_whole(layout):
    positions = [position for one in layout.partitions for position in one.positions]
    is_moving = layout.system_forced or layout.system_next or layout.system_previous
    return not is_moving and all(p.voting and p.data_complete for p in positions)


@attrs.frozen
class Disaster:
    """These nodes, and the drives at these positions of the last set, are lost for good."""

    plan: Plan
    nodes: tuple[int, ...] = ()
    positions: tuple[int, ...] = ()
    risk: Risk | None = Risk.NONE  # None: it depends on how far the system set has moved
    system_size: int = 0  # the system set moves to so many drives, of the last nodes, just before


FOUR_NODES = Plan(profile=Profile(2, 2), nodes=4)
TWO_LARGE = Plan(profile=Profile(3, 3), shape=Shape(2, (4, 4, 3, 3, 3, 3, 2, 2), is_balanced=True))
FOUR_LARGE = Plan(profile=Profile(2, 2), shape=Shape(4, (3, 3, 1, 1, 1, 1, 3, 3), is_balanced=True))
ZONES = Plan(shape=Shape(4, (2, 2, 1, 1, 2, 2, 1, 1), zones="abcc", is_balanced=True))
DISASTERS = {
    "one of two large nodes": Disaster(TWO_LARGE, nodes=(2,)),
    "two of four large nodes": Disaster(FOUR_LARGE, nodes=(3, 4)),
    "two of three zones": Disaster(ZONES, nodes=(2, 3, 4), risk=Risk.WRITES),
    "most of a system set that moves between large nodes": Disaster(
        FOUR_LARGE, nodes=(3, 4), system_size=3, risk=None
    ),
    "one of two nodes": Disaster(Plan(profile=Profile(3, 3), nodes=2), nodes=(2,)),
    "three of six drives": Disaster(Plan(nodes=1), positions=(3, 4, 5)),
    "two of four nodes": Disaster(FOUR_NODES, nodes=(3, 4)),
    "three of four drives": Disaster(FOUR_NODES, positions=(1, 2, 3), risk=Risk.WRITES),
    "one side of a mirror": Disaster(Plan(profile=Profile(1, 1), nodes=2), nodes=(2,)),
    "two of three nodes": Disaster(Plan(), nodes=(2, 3), risk=Risk.WRITES),
    "the next system drive": Disaster(Plan(), nodes=(3,), system_size=1),
    "most of a moving system set": Disaster(FOUR_NODES, nodes=(3, 4), system_size=3, risk=None),
}


def _survivors(world, disaster):
    """Yields as many surviving drives of each set as an accept quorum can omit."""
    dead = [world.bare[-1][position] for position in disaster.positions]
    for drives in world.bare:
        left = [
            d for d in drives if d not in dead and world.node_of(d.drive_id) not in disaster.nodes
        ]
        yield from left[: Quorum(world.plan.profile.n).read - 1]


async def cause_disaster(world, disaster):
    """Causes the disaster, just after a system set change or writes that missed some survivors."""
    rng, behind = world.rng, list(_survivors(world, disaster))
    for key in KEYS:
        assert await world.write(key)
    await trio.sleep(1)
    if disaster.system_size:
        first_nodes = world.nodes[: -disaster.system_size]
        others = [drive.drive_id for node in first_nodes for drive in world.drives_on(node)]
        await world.propose(partial(begin_system_change, size=disaster.system_size, avoid=others))
        await trio.sleep(rng.choice([0, 0.03, 0.1, 0.2, 2]) if disaster.risk is None else 0)
    else:
        for drive in behind:
            drive.faults.hung = True
        for key in rng.sample(KEYS, 6):
            await world.write(key, sizes=(100,))
    for node in disaster.nodes:
        world.crash(node)
    for position in disaster.positions:
        world.bare[-1][position].fail("dead")
    await trio.sleep(2)
    for drive in behind:
        drive.faults.hung = False


async def scenario(rng, trace, disaster=None):
    """Checks the guarantees of a forced recovery, both after it and while the set is refilled."""
    disaster = disaster or DISASTERS[rng.choice(sorted(DISASTERS))]
    async with trio.open_nursery() as nursery:
        world = Recovering(rng, nursery, disaster.plan, trace.log)
        await world.open()
        await cause_disaster(world, disaster)
        assert world.core.describe_lost_quorum()
        risk = await world.recover()
        if risk is Risk.WRITES:
            world.possible = {key: {None, *world.written[key]} for key in KEYS}
        assert disaster.risk in {risk, None}
        await world.check_all()
        assert await world.write(
            KEYS[-1], sizes=(20_000 if _has_pairs(world.core.layout) else 100,)
        )
        if rng.random() < 0.5:
            restarted = rng.choice(world.living).node
            world.crash(restarted)
            world.start(restarted)
            await trio.sleep(2)
        async with trio.open_nursery() as clients:
            clients.start_soon(world.keep_using)
            if disaster.plan is FOUR_NODES:
                await world.replace_lost_drives()
            else:
                await world.replace_lost_machines()
            await trio.sleep(3)
            clients.cancel_scope.cancel()
        await trio.sleep(5)
        await world.check_all()
        # The redundancy is back: as many of the survivors may die as a write quorum allows.
        system = {ref.drive for ref in world.core.layout.system}
        for drive in _survivors(world, disaster):
            if drive.drive_id not in system:
                drive.fail("dead")
        await trio.sleep(2)
        await world.check_all()
        nursery.cancel_scope.cancel()
