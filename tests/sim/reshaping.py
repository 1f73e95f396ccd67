"""A random operator changes the shape of a store, and an oracle checks what the store says about its fault tolerance.

A run has several episodes. In each, the operator gives a few commands without waiting and without --force, and then
lets the store come to rest. Names, ids, sizes and the order of the commands are random. Three things must hold:

- The status and the stop gate never claim more than tests.sim.tolerance_oracle finds. At rest, the status is exact.
- The tolerance never falls below both that before the episode and that which its commands lead to.
- When as many machines are switched off as the status allows, every object can be read.
"""

import math
from contextlib import suppress
from functools import partial
from random import Random

import attrs
import trio
from msgspec.structs import asdict, replace

from cluster.admin.code_plan import plan_code
from cluster.base.errors import ClusterError, ConfigError
from cluster.base.ids import DriveId, NodeId
from cluster.drives.drive import DriveError
from cluster.erasure.profile import Profile
from cluster.healing.rebalance.removal import find_shortage
from cluster.healing.settings import HealingSettings
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.layout.partitions import Code
from cluster.node.coordinator import CoreSettings
from cluster.register.keys import object_row
from cluster.topology.changes.drive_list import set_drive_state, usable_drives
from cluster.topology.changes.members import add_node, change_node, set_node_state
from cluster.topology.formation import first_layout
from cluster.topology.outcome import expect_layout, plan_final_assignment
from cluster.topology.planner import assignment
from cluster.topology.remaining import remaining_tolerance
from cluster.topology.tolerance import tolerates
from tests.sim.tolerance_oracle import measure_tolerance
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.objects.local_store import read_all
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import CLUSTER, Process
from tests.support.sim.content import content, put_request
from tests.support.sim.mutants import replaced
from tests.support.sim.network import LinkSettings, SimNetwork
from tests.support.sim.run import SimRuntime, WallClockOffset

# The number of machines, the number of drives in each, and the code.
SHAPES = (
    (1, 1, 1, 0),
    (1, 3, 2, 1),
    (1, 3, 2, 1),
    (3, 1, 2, 1),
    (3, 2, 2, 1),
    (3, 2, 4, 2),
    (3, 2, 4, 2),
    (4, 2, 3, 2),
)
CODES = (Code(2, 1), Code(2, 1), Code(2, 2), Code(3, 1), Code(3, 2), Code(4, 2), Code(4, 2))
COMMANDS = (
    "add_drives", "add_machines", "add_machines", "renew_drives", "retire_drives", "retire_node", "cancel", "recode",
    "recode", "rotate", "switch_off",
)  # fmt: skip
MOST_NODES, MOST_DRIVES = 6, 12
OBJECT_BYTES = 20_000
HINT_SECONDS = 3  # the status learns of a missed write only when its hint is stored
REST_SECONDS = 250
SETTINGS = CoreSettings(
    healing=HealingSettings(
        grow_after_seconds=1, narrow_after_seconds=1, layout_change_seconds=1, at_once=2,
        rebuild_drive_seconds=math.inf, rebuild_node_seconds=math.inf,
    )
)  # fmt: skip


class ReshapingWorld:
    """The nodes, their drives and the stored objects.

    It has what tests.support.sim.cluster.Process needs of a world.
    """

    settings = SETTINGS

    def __init__(self, rng, nursery, trace, shape):
        self.rng, self._nursery, self.trace, self.calendar = rng, nursery, trace, WallClockOffset()
        self.network = SimNetwork(Random(rng.getrandbits(64)), nursery, LinkSettings(), trace.log)
        self._runtime = SimRuntime(Random(rng.getrandbits(64)))
        self.hosted, self._hosts, self.processes = [], {}, {}
        self._zones = [self._make_name() for _ in range(3)] if rng.random() < 0.4 else [""]
        self.bucket, self._written = None, {}  # the time at which each key was written
        machines, drives, *code = shape
        entries = [self.make_entry(number) for number in range(machines)]
        nodes = {entry: [self.add_drive(entry.node) for _ in range(drives)] for entry in entries}
        self.layout = first_layout(CLUSTER, nodes, Profile(*code))
        for entry in entries:
            self.start(entry.node)

    def _make_name(self):
        return self.rng.randbytes(3).hex()

    def make_entry(self, number):
        name, zone = self._make_name(), self._zones[number % len(self._zones)]
        node = NodeId(self.rng.getrandbits(31))
        return NodeEntry(node, name, machine=name, zone=zone, supported_level=SUPPORTED_LEVEL)

    def add_drive(self, node):
        drive = MemoryDrive(DriveId(self.rng.randbytes(16)), self._runtime, self._nursery)
        drive.capacity = self.rng.choice([2, 2, 3, 4]) << 40
        drive.faults.commit_seconds = 0.02  # so that the states in the middle of a move last
        self.hosted.append(drive)
        self._hosts[drive.drive_id] = node
        if (process := self.processes.get(node)) is not None:
            process.add_drive(drive)
        return drive.drive_id

    def node_of(self, drive):
        return self._hosts[drive.drive_id]

    def start(self, node):
        self.processes[node] = Process(self, node, self._nursery)
        self._nursery.start_soon(self.processes[node].run)

    def follow(self):
        """Returns the newest layout that any node knows."""
        known = (process.core.layout for process in self.processes.values())
        self.layout = max(self.layout, *known, key=lambda layout: layout.epoch)
        return self.layout

    def pick(self):
        """Returns the core of a running node that has the newest layout among these."""
        cores = [process.core for process in self.processes.values() if not process.died.is_set()]
        return max(self.rng.sample(cores, len(cores)), key=lambda core: core.layout.epoch)

    async def write(self, count):
        for number in range(len(self._written), len(self._written) + count):
            request = put_request((number, OBJECT_BYTES), self.rng)
            await self.pick().store.put(self.bucket, b"%d" % number, request)
            self._written[b"%d" % number] = trio.current_time()

    async def read(self):
        for key in self._written:
            try:
                body = await read_all(self.pick().store, self.bucket, key)
            except ClusterError as error:
                raise ViolationError(f"{key!r} is unreadable: {error}") from error
            assert body == content((int(key), OBJECT_BYTES))

    def measure(self, without=()):
        """Returns the true tolerance, or what it would be without these nodes."""
        until = trio.current_time() - HINT_SECONDS
        keys = (key for key, time in self._written.items() if time <= until)
        stopped = {node for node, process in self.processes.items() if process.died.is_set()}
        return measure_tolerance(
            self.follow(),
            {drive.drive_id: drive.disk for drive in self.hosted},
            {drive for drive, node in self._hosts.items() if node in stopped or node in without},
            [object_row(self.bucket.bucket_id, key) for key in keys],
        )

    async def ask_status(self):
        """Returns the tolerance that a node reports, after checking that it was true during the call."""
        core, before = self.pick(), self.measure()
        layout = core.layout
        drives = await core.drive_statuses()
        claim = remaining_tolerance(layout, drives)
        for name, value in asdict(claim).items():
            is_higher = name in before and value is not None and value > before[name]
            if is_higher and value > (truth := self.measure()[name]):
                raise ViolationError(f"the status claims {name} = {value}, but it is {truth}")
        return claim

    async def ask_stop_gate(self):
        """Checks the answer of `node ok-to-stop` for a random machine."""
        machine = self.rng.choice(self.follow().nodes).machine
        nodes = [entry.node for entry in self.layout.nodes if entry.machine == machine]
        before = self.measure(nodes)
        if await self.pick().stop_gate.check(nodes) is None and all(
            min(truth.values()) < 0 for truth in (before, self.measure(nodes))
        ):
            raise ViolationError(f"the stop gate does not need the nodes {nodes}")

    async def collect(self):
        while True:
            await trio.sleep(1)
            for drive in self.hosted:
                with suppress(DriveError):
                    await drive.collect()

    async def wait_converged(self):
        with trio.move_on_after(REST_SECONDS):
            while True:
                layout = self.follow()
                await trio.sleep(6)
                usable = {entry.drive for entry in usable_drives(layout)}
                is_busy = layout.has_moves or layout.code_change or layout.system_since
                is_busy = is_busy or any(
                    d.disk.index.heal for d in self.hosted if d.drive_id in usable
                )
                is_emptied = usable.issuperset(ref.drive for ref in layout.all_drives())
                if layout.epoch == self.follow().epoch and is_emptied and not is_busy:
                    return
        raise ViolationError(f"the store does not converge in epoch {self.layout.epoch}")


@attrs.define
class Episode:
    """Some commands of the operator, and the tolerance that the store has until it comes to rest."""

    world: ReshapingWorld
    _seen: list = attrs.field(factory=list)  # true tolerances, until a machine is switched off
    _goals: list = attrs.field(factory=list)  # the tolerances that the commands lead to
    _had_outage: bool = False

    async def run(self, commands):
        world, before = self.world, self.world.measure()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch)
            nursery.start_soon(self._watch_stop_gate)
            for command in commands:
                world.trace.log("command", command)
                try:
                    await getattr(self, command)()
                except ConfigError as refusal:
                    world.trace.log("refused", refusal)
                layout = world.follow()
                self._goals.append(
                    asdict(tolerates(expect_layout(layout, plan_final_assignment(layout))))
                )
                await trio.sleep(world.rng.choice([0, 0.5, 2, 5]))
            await world.wait_converged()
            nursery.cancel_scope.cancel()
        after, claim = world.measure(), asdict(await world.ask_status())
        if not after.items() <= claim.items():
            raise ViolationError(f"after convergence, the status says {claim} instead of {after}")
        for name, value in before.items():
            floor = min(value, *(goal[name] for goal in (after, *self._goals)))
            if (lowest := min(seen[name] for seen in (before, *self._seen))) < floor:
                raise ViolationError(f"{name} fell to {lowest}, between {value} and {after[name]}")

    async def _watch(self):
        world, epoch = self.world, 0
        while True:
            truth, layout = world.measure(), world.layout
            if epoch < layout.epoch:
                epoch = layout.epoch
                world.trace.log("epoch", epoch, layout.history[-1].text, *truth.values())
            if not self._had_outage:
                self._seen.append(truth)
            await world.ask_status()
            with trio.move_on_after(0.7):
                if world.follow().epoch == epoch:
                    await world.pick().agreement.wait_changed()

    async def _watch_stop_gate(self):
        while True:
            await trio.sleep(self.world.rng.uniform(1, 6))
            await self.world.ask_stop_gate()

    async def _propose(self, change):
        core = self.world.pick()
        await core.agreement.propose(core.registers, change)

    async def _take_inventory(self):
        core = self.world.pick()
        await core.peers.refresh_drives()
        return await core.rebalancer.take_inventory()

    async def _apply(self):
        core = self.world.pick()
        await core.peers.refresh_drives()
        await core.rebalancer.list_drives()

    async def _retire(self, drives, change):
        if (shortage := find_shortage(await self._take_inventory(), drives)) is not None:
            raise ConfigError(shortage.describe())
        await self._propose(change)

    async def _retire_each(self, entries):
        for drives in ([entry.drive] for entry in entries):
            await self._retire(drives, partial(set_drive_state, drives=drives, state="retiring"))

    def _shuffle_usable(self):
        usable = usable_drives(self.world.follow())
        return self.world.rng.sample(usable, len(usable))

    # -- the commands

    async def add_drives(self):
        usable = self._shuffle_usable()
        for entry in usable[: self.world.rng.randint(1, 3)] if len(usable) < MOST_DRIVES else ():
            self.world.add_drive(entry.node)
        await self._apply()

    async def add_machines(self):
        world = self.world
        for number in range(len(world.processes), MOST_NODES)[:2]:
            entry = world.make_entry(number)
            if number >= 3 and world.rng.random() < 0.2:  # a second node on a machine
                other = world.rng.choice(world.layout.nodes)
                entry = replace(entry, machine=other.machine, zone=other.zone)
            await self._propose(partial(add_node, node=entry))
            for _ in range(world.rng.randint(1, 2)):
                world.add_drive(entry.node)
            world.follow()
            world.start(entry.node)
            await trio.sleep(3)
        await self._apply()

    async def renew_drives(self):
        """Follows the guide "Move to larger drives"."""
        old = self._shuffle_usable()[: MOST_DRIVES // 2]
        for entry in old:
            self.world.add_drive(entry.node)
        await self._apply()
        await self._retire_each(old)

    async def retire_drives(self):
        await self._retire_each(self._shuffle_usable()[: self.world.rng.randint(1, 4)])

    async def retire_node(self):
        usable = self._shuffle_usable()
        node = usable[0].node
        drives = [entry.drive for entry in usable if entry.node == node]
        await self._retire(drives, partial(set_node_state, node=node, state="draining"))

    async def cancel(self):
        layout = self.world.follow()
        for entry in layout.nodes:
            if entry.state == "draining":
                await self._propose(partial(set_node_state, node=entry.node, state="active"))
        for entry in layout.drives:
            if entry.state == "retiring" and self.world.rng.random() < 0.7:
                await self._propose(partial(set_drive_state, drives=[entry.drive], state="active"))

    async def recode(self):
        inventory = await self._take_inventory()
        for code in self.world.rng.sample(CODES, 4):
            with suppress(ConfigError):
                plan_code(inventory, code, force=False)
                await self.world.pick().rebalancer.change_code(code, inventory)
                return

    async def rotate(self):
        """Does to the layout what a rotation of the authority does. The simulator has neither TLS nor key files."""
        rng, authority = self.world.rng, self.world.rng.randbytes(32)
        for node in rng.sample(self.world.layout.members, len(self.world.layout.members)):
            keys = {"authority": authority, "fingerprint": rng.randbytes(32)}
            await self._propose(partial(change_node, node=node, **keys))

    async def switch_off(self):
        """Stops as many machines as the status allows, and reads and writes without them."""
        world = self.world
        claim, layout = await world.ask_status(), world.follow()
        unit, count = ("zone", claim.zones) if claim.zones else ("machine", claim.nodes or 0)
        lost = world.rng.sample(sorted({getattr(entry, unit) for entry in layout.nodes}), count)
        nodes = [entry.node for entry in layout.nodes if getattr(entry, unit) in lost]
        world.trace.log("off", *nodes)
        for node in nodes:
            self._had_outage = True
            world.processes[node].die()
        await trio.sleep(5)
        await world.read()
        await world.write(6)
        for node in nodes:
            await trio.sleep(HINT_SECONDS)
            world.start(node)
        await trio.sleep(3)


async def scenario(rng, trace, *, shape=None, episodes=None):
    """Runs one seed. The first shape of the store and the commands of each episode are random unless they are given."""
    shape = shape or rng.choice(SHAPES)
    episodes = episodes or [rng.choices(COMMANDS, k=rng.randint(2, 4)) for _ in range(2)]
    trace.log("shape", *shape)
    with replaced(assignment, "POSITIONS_PER_DISK", lambda _: 2):
        async with trio.open_nursery() as nursery:
            world = ReshapingWorld(rng, nursery, trace, shape)
            nursery.start_soon(world.collect)
            await trio.sleep(2)
            world.bucket = await world.pick().store.create_bucket("sim", "root", b"")
            await world.write(16)
            await world.wait_converged()
            for commands in episodes:
                await Episode(world).run(commands)
            await world.read()
            nursery.cancel_scope.cancel()
