"""A cluster of any shape in virtual time, for scripted scenarios and for worlds with their own clients."""

import math
from contextlib import suppress
from random import Random

import attrs
import trio

from cluster.base.ids import ClusterId, DriveId, NodeId
from cluster.drives.drive import DriveError
from cluster.erasure.profile import Profile
from cluster.healing.settings import HealingSettings
from cluster.metadata.commit import RegisterSettings
from cluster.node.coordinator import CoreSettings
from cluster.node.core import Core
from cluster.objects.settings import ObjectSettings
from cluster.register.age_rule import Limits
from cluster.rpc.node import PeerSettings
from cluster.transport.base import PeerDownError, Traffic
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.network import LinkSettings, SimNetwork
from tests.support.sim.run import SimRuntime
from tests.support.sim.shapes import Shape

CLUSTER = ClusterId(b"c" * 16)
DRIVES_A_SET = 32  # the drive numbers that are reserved for each batch of drives


@attrs.define(kw_only=True)
class Plan:
    """The hardware and the settings of a world."""

    profile: Profile = attrs.field(factory=lambda: Profile(4, 2))
    nodes: int = 3
    machines: tuple[str, ...] = ()  # the machine of each node; by default, each has its own
    shape: Shape | None = None  # replaces `nodes`; by default, there are k + m equal drives
    first_drives: int = 0  # if set, the store has one set over this many equal drives
    new_drives: int = 0  # further drives of a store with one set, which the layout does not name
    links: LinkSettings = attrs.field(factory=LinkSettings)
    objects: ObjectSettings = attrs.field(factory=ObjectSettings)
    registers: RegisterSettings = attrs.field(factory=RegisterSettings)
    healing: HealingSettings = attrs.field(factory=HealingSettings)
    limits: Limits = attrs.field(factory=Limits)
    grace_ms: int = 5_000
    grow_after_seconds: float = math.inf


class ScriptedCluster:
    """The nodes, their drives, and the network. Drive p of a batch is on node p modulo the nodes, plus one."""

    def __init__(self, rng: Random, nursery: trio.Nursery, plan: Plan, log=lambda *_: None) -> None:
        self.rng, self.nursery, self.plan, self.log = rng, nursery, plan, log
        self.shape = plan.shape or Shape(plan.nodes, (1,) * plan.first_drives)
        self.nodes = list(self.shape.node_ids)
        self.runtime = SimRuntime(Random(rng.getrandbits(64)))
        self._form()
        self.network = SimNetwork(Random(rng.getrandbits(64)), nursery, plan.links, log)
        self.processes: dict[NodeId, Incarnation] = {}
        for node in self.nodes:
            self.start(node)

    def _form(self) -> None:
        plan, capacities = self.plan, self.shape.capacities(self.plan.profile)
        drives = [self._drive(0, number) for number in range(len(capacities) + plan.new_drives)]
        for drive, capacity in zip(drives, capacities, strict=False):
            drive.capacity = capacity
        self.bare = [drives]
        first = drives[: len(capacities)]
        self.layout = self.shape.form(CLUSTER, first, plan.profile, machines=plan.machines)

    def _drive(self, batch: int, position: int) -> MemoryDrive:
        return MemoryDrive(
            DriveId(bytes([batch * DRIVES_A_SET + position]) * 16), self.runtime, self.nursery,
            position=position, limits=self.plan.limits, grace_ms=self.plan.grace_ms,
        )  # fmt: skip

    def node_of(self, drive: DriveId) -> NodeId:
        return self.nodes[drive[0] % DRIVES_A_SET % len(self.nodes)]

    def drives(self) -> list[MemoryDrive]:
        return [drive for drives in self.bare for drive in drives]

    async def run_cleanup(self) -> None:
        """Runs the cleanup that real drives run by themselves, until cancelled."""
        while True:
            await trio.sleep(self.rng.uniform(0.5, 1.5))
            for drive in self.drives():
                # A drive that crashes meanwhile never answers.
                with suppress(DriveError), trio.move_on_after(1):
                    await drive.collect()

    def drives_on(self, node: NodeId) -> list[MemoryDrive]:
        return [d for drives in self.bare for d in drives if self.node_of(d.drive_id) == node]

    def start(self, node: NodeId) -> Incarnation:
        self.log("start", node)
        self.processes[node] = Incarnation(self, node)
        self.nursery.start_soon(self.processes[node].run)
        return self.processes[node]

    def crash(self, node: NodeId) -> None:
        """Cuts the power of a node, which loses the pending writes of its drives."""
        self.log("crash", node)
        self.processes[node].die()
        self.network.crash(node)
        for drive in self.drives_on(node):
            drive.crash()

    def cut_off(self, node: NodeId) -> None:
        self.log("cut off", node)
        for other in self.nodes:
            if other != node:
                self.network.partition(node, other)

    async def settle(self) -> None:
        """Waits until every node sees all others as up."""
        for process in self.processes.values():
            for peer in self.nodes:
                if peer != process.node:
                    with trio.fail_after(60):
                        await process.core.peers.node(peer).wait_up()


class Incarnation:
    """One process of a node, from its start to its crash.

    After the crash its tasks may run until their deadlines, but they have no effect.
    """

    def __init__(self, world: ScriptedCluster, node: NodeId) -> None:
        self.world, self.node = world, node
        self.died = trio.Event()
        self._scope = trio.CancelScope()
        rng, plan = world.rng, world.plan
        healing = attrs.evolve(plan.healing, grow_after_seconds=plan.grow_after_seconds)
        self.runtime = SimRuntime(Random(rng.getrandbits(64)), offset_ms=rng.randint(-500, 500))
        self._transport = world.network.transport(node)
        own = {drive.drive_id: DriveProxy(drive, self.died) for drive in world.drives_on(node)}
        self.core = Core(
            node, world.layout, own=lambda: own, transport=self, runtime=self.runtime,
            nursery=world.nursery,
            settings=CoreSettings(
                registers=plan.registers, objects=plan.objects, healing=healing,
                peers=PeerSettings(
                    call_seconds=max(5.0, plan.registers.slow_seconds), ping_seconds=0.5, ping_timeout_seconds=1.0
                ),
            ),
        )  # fmt: skip
        self.store = self.core.store
        world.network.on_disconnect[node] = self.core.peers.stay_alert
        for drive in world.drives_on(node):
            drive.on_activity = self.core.activity.note

    async def open_stream(self, peer, traffic=Traffic.CALLS, size=0):
        """Opens a stream to a peer. Raises PeerDownError if this process has crashed."""
        if self.died.is_set():
            raise PeerDownError("we are dead")
        return await self._transport.open_stream(peer, traffic)

    def probe(self, peer):
        return self._transport.probe(peer)

    def disconnect_silent(self, peer, since):
        """Does nothing. The network times out idle connections, and may deliver until then."""

    async def serve(self, handler):
        await self._transport.serve(handler)

    async def run(self) -> None:
        with self._scope:
            await self.core.agreement.open()
            await self.core.run()

    def die(self) -> None:
        self.died.set()
        self._scope.cancel()


class DriveProxy:
    """A proxy for a local drive, which stops working when the process crashes."""

    def __init__(self, inner, died: trio.Event) -> None:
        self._inner, self._died = inner, died

    def __getattr__(self, name):
        found = getattr(self._inner, name)
        if self._died.is_set() and callable(found):  # the properties of a real drive never raise
            raise DriveError("we are dead")
        return DriveProxy.stages(found, self._died) if name == "open_stage" else found

    @staticmethod
    def stages(open_stage, died):
        return lambda *args, **options: DriveProxy(open_stage(*args, **options), died)

    def find_local(self, header):
        """See Drive. Like a real drive that is out of service, it returns None and does not raise."""
        return None if self._died.is_set() else self._inner.find_local(header)

    def exclude_unreferenced(self, bodies):
        """Never raises, as on a real drive: a task that was already woken runs one more step after the crash."""
        if not self._died.is_set():
            self._inner.exclude_unreferenced(bodies)

    def submit(self, request, reply):
        if self._died.is_set():
            return None
        return self._inner.submit(request, lambda m: None if self._died.is_set() else reply(m))

    def report_bad_shard(self, header, reason):
        if not self._died.is_set():
            self._inner.report_bad_shard(header, reason)

    def abort(self):
        self._inner.abort()


def scripted_scenario(plan: Plan, work, seed: int):
    """Returns a scenario that runs `work(world)` once all nodes are connected."""

    async def main(rng, trace):
        async with trio.open_nursery() as nursery:
            world = ScriptedCluster(rng, nursery, plan, trace.log)
            await world.settle()
            await work(world)
            nursery.cancel_scope.cancel()

    return main
