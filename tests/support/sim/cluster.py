"""A 4+2 store on three or four nodes with MemoryDrives, over the simulated network, with clients and faults."""

import math
from random import Random

import trio
from msgspec.structs import replace

from cluster.base.ids import ClusterId, DriveId, NodeId
from cluster.drives.drive import DriveError
from cluster.erasure.profile import Profile
from cluster.node.copies.guard import make_copy_guard
from cluster.node.core import Core
from cluster.transport.base import PeerDownError, Traffic
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.extremes import Extremes, LossyDriveProxy
from tests.support.sim.network import LinkSettings, SimNetwork, SimTransport
from tests.support.sim.oracle import holdings_of
from tests.support.sim.partition_oracle import PartitionOracle
from tests.support.sim.run import SimRuntime, WallClockOffset
from tests.support.sim.shapes import CLUSTERS, draw_shape
from tests.support.sim.workload import WorkloadProfile
from tests.support.sim.world import World, is_damaged

PROFILE = Profile(4, 2)
NODES = tuple(NodeId(number) for number in (1, 2, 3))  # some shapes have a fourth
CLUSTER = ClusterId(b"c" * 16)
SPACE_SHARE = 0.1  # the share of seeds that damage no drive, and check for leaks and convergence
FAULTS = (
    "crash", "crash", "isolate", "one-way", "one-way", "clog", "clog", "slow", "hung", "full",
    "harm", "harm", "harm", "clock", "late",
)  # fmt: skip
LASTING = ("fsync", "eio", "rot", "misdirect", "row", "row")
JUMPS_MS = (-20_000, -500, 500, 20_000)
MAX_SKEW_MS = 25_000  # in either direction; wrong_clocks.py covers large errors
LINKS = {
    "calm": LinkSettings(),
    "lossy": LinkSettings(loss=0.1, jitter=0.01),
    "resetting": LinkSettings(reset=0.01, duplicate=0.05),
    "slow": LinkSettings(delay=0.02, jitter=0.05, bandwidth=2e6),
    "mixed": LinkSettings(loss=0.05, jitter=0.03, reset=0.01, duplicate=0.1, bandwidth=10e6),
}


class Process:
    """One process of a node, from its start to its crash.

    After the crash its tasks may run until their deadlines, but they have no effect.
    """

    def __init__(self, world: ClusterWorld, node: NodeId, nursery: trio.Nursery) -> None:
        self.world, self.node = world, node
        self.died = trio.Event()
        self.scope = trio.CancelScope()
        self.runtime = SimRuntime(
            Random(world.rng.getrandbits(64)), offset_ms=world.rng.randint(-2000, 2000),
            drift=world.rng.choice([0, 0, 0.01, -0.01]), calendar=world.calendar,
        )  # fmt: skip
        self.own = {}
        self.core = Core(
            node, world.layout, own=lambda: self.own, transport=self.make_transport(), runtime=self.runtime,
            nursery=nursery, settings=world.settings,
        )  # fmt: skip
        self.copy_guard = make_copy_guard(self.core)
        self.store, self.peers = self.core.store, self.core.peers
        world.network.on_disconnect[node] = self.peers.stay_alert
        for drive in self.find_drives():
            self.add_drive(drive)

    def add_drive(self, drive: MemoryDrive) -> None:
        self.own = self.own | {drive.drive_id: LocalDriveProxy(drive, self.died)}
        drive.on_activity = self.core.activity.note
        self.core.activity.note()

    def remove_drive(self, drive: MemoryDrive) -> None:
        self.own = {other: proxy for other, proxy in self.own.items() if other != drive.drive_id}
        self.core.activity.note()

    def find_drives(self):
        return [drive for drive in self.world.hosted if self.world.node_of(drive) == self.node]

    def make_transport(self):
        return ProcessTransport(self)

    async def run(self) -> None:
        with self.scope:
            await self.core.agreement.open()
            await self.core.run()

    def die(self) -> None:
        self.died.set()
        self.scope.cancel()
        # Keep the timers running, so that the pending requests of this process time out.
        self.world._nursery.start_soon(self.core.registers.run)
        self.world.network.crash(self.node)
        for drive in self.world.hosted:
            if self.world.node_of(drive) == self.node:
                drive.crash()


class ProcessTransport:
    """The transport of one process, which opens no streams after the process has crashed."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._transport = SimTransport(process.world.network, process.node)

    async def open_stream(self, peer, traffic=Traffic.CALLS, size=0):
        if self._process.died.is_set():
            raise PeerDownError("we are dead")
        return await self._transport.open_stream(peer, traffic)

    def probe(self, peer):
        return self._transport.probe(peer)

    def disconnect_silent(self, peer, since):
        """Does nothing. The network times out idle connections, and may deliver until then."""

    async def serve(self, handler):
        await self._transport.serve(handler)


class LocalDriveProxy:
    """A proxy for a local drive, which stops working when the process crashes."""

    def __init__(self, drive: MemoryDrive, died: trio.Event) -> None:
        self._drive, self._died = drive, died

    def __getattr__(self, name):
        return getattr(self._drive, name)

    def submit(self, request, reply):
        if self._died.is_set():
            return None
        return self._drive.submit(request, lambda m: None if self._died.is_set() else reply(m))

    def open_stage(self, header, size_hint, **options):
        self._check()
        return LocalStage(self, self._drive.open_stage(header, size_hint, **options))

    async def read_blocks(self, header, first, lengths, into=None):
        self._check()
        return await self._drive.read_blocks(header, first, lengths, into)

    async def read_digests(self, header, stripes):
        self._check()
        return await self._drive.read_digests(header, stripes)

    def report_bad_shard(self, header, reason):
        if not self._died.is_set():
            self._drive.report_bad_shard(header, reason)

    def _check(self):
        if self._died.is_set():
            raise DriveError("we are dead")


class LocalStage:
    def __init__(self, drive_proxy: LocalDriveProxy, stage) -> None:
        self._face, self._stage = drive_proxy, stage

    async def write(self, blocks):
        self._face._check()
        await self._stage.write(blocks)

    async def close(self, digests, last=()):
        self._face._check()
        await self._stage.close(digests, last)

    def abort(self):
        self._stage.abort()


class ClusterWorld(World):
    """A simulated cluster with its nodes, drives, network and client history."""

    shapes = CLUSTERS  # each seed takes one of them
    shares = (0.0, 0.1, 0.1, 0.3)  # the possible shares of settings with extreme values
    layout_seconds = 5.0  # the interval between polls of the layout register
    grow_after_seconds = math.inf  # scenarios change the layout themselves
    rebuild_seconds = math.inf  # until a drive that is out of service is rebuilt on the others
    profile, make_oracle = PROFILE, PartitionOracle
    damages_drives = True  # whether faults include permanent damage

    def __init__(self, rng: Random, nursery: trio.Nursery, trace, mutate=None) -> None:
        self.rng, self.trace, self._nursery = rng, trace, nursery
        self.calendar = WallClockOffset()
        self.runtime = SimRuntime(Random(rng.getrandbits(64)), calendar=self.calendar)
        self.extremes = Extremes.draw(
            rng, round_seconds=1.0, hedge_seconds=0.05, grace_ms=5_000, shares=self.shares,
            layout_seconds=self.layout_seconds, grow_after_seconds=self.grow_after_seconds,
            rebuild_seconds=self.rebuild_seconds,
        )  # fmt: skip
        self.settings = self.extremes.core
        self.shape = draw_shape(rng, self.shapes)
        self.nodes = self.shape.node_ids  # those that get faults and clients
        self.drives = [
            MemoryDrive(
                DriveId(bytes([i]) * 16), self.runtime, nursery, position=i, limits=self.extremes.limits,
                grace_ms=self.extremes.grace_ms, cache_bytes=self.extremes.cache_bytes, capacity=capacity,
            )
            for i, capacity in enumerate(self.shape.capacities(self.profile))
        ]  # fmt: skip
        self.oracle = self.make_oracle()
        self.oracle.layout = lambda: self.newest_layout
        watched = [
            self.oracle.watch(mutate(drive) if mutate else drive, drive) for drive in self.drives
        ]
        self.drive_proxies = [
            LossyDriveProxy(drive, rng, self.extremes.drop_replies) for drive in watched
        ]
        self.hosted = list(self.drive_proxies)  # includes drives without a position in the layout
        formed = self.shape.form(CLUSTER, self.drives, self.profile)
        self.layout = replace(formed, block=self.extremes.block, chunk=self.extremes.chunk)
        self.links = rng.choice(sorted(LINKS))
        self.network = SimNetwork(
            Random(rng.getrandbits(64)),
            nursery,
            LINKS[self.links],
            trace.log,
        )
        client_profile = WorkloadProfile.draw(
            rng,
            self.profile.k,
            self.extremes.block,
            self.extremes.chunk,
            (0, 0.001, 0.01, 0.1, 0.5),
        )
        self.clients = self.make_clients(rng, trace, client_profile)
        self.clients.acknowledged = self.oracle.acknowledged
        self.processes: dict[NodeId, Process] = {}
        for node in self.nodes:
            self.start(node)

    @property
    def newest_layout(self):
        """The newest layout that any drive has stored."""
        stored = filter(None, (holdings_of(drive).layout for drive in self.oracle.drives))
        return max((self.layout, *stored), key=lambda layout: layout.epoch)

    def node_of(self, drive) -> NodeId:
        return self.nodes[drive.drive_id[0] % len(self.nodes)]

    def start(self, node: NodeId) -> None:
        self.trace.log("start", node)
        self.processes[node] = Process(self, node, self._nursery)
        self._nursery.start_soon(self.processes[node].run)

    async def settle(self) -> None:
        """Waits until every node sees all others as up."""
        for process in self.processes.values():
            for peer in self.nodes:
                if peer != process.node:
                    with trio.fail_after(60):
                        await process.peers.node(peer).wait_up()

    # -- clients

    async def client(self, _, name):
        """Runs one client, which sends each operation to a random node."""
        for _ in range(self.clients.client_profile.step_count):
            await trio.sleep(self.rng.choice(self.clients.client_profile.pauses))
            await self.run_step_on(self.pick(), name)

    async def run_workload(self, *around) -> None:
        """Runs all clients to completion alongside the tasks `around`, and then ends the faults."""
        async with trio.open_nursery() as nursery:
            for task in around:
                nursery.start_soon(task)
            async with trio.open_nursery() as clients:
                for number in range(self.clients.client_profile.clients):
                    clients.start_soon(self.client, None, f"client-{number}")
            nursery.cancel_scope.cancel()
        self.end_faults()
        await self.settle()

    def pick(self) -> NodeId:
        """Returns the node for a client's next request."""
        return self.rng.choice(self.nodes)

    def coordinator_of(self, node: NodeId):
        """Returns the process of the node that serves the next request."""
        return self.processes[node]

    async def run_step_on(self, node: NodeId, name: str) -> None:
        """Runs one step of a client on a node. If the node crashes, the outcome is unknown."""
        process, done = self.coordinator_of(node), trio.Event()
        if process.died.is_set():
            return

        async def work():
            await self.clients.run_step(process.store, f"{name}@{node}")
            done.set()

        async def until_dead():
            await process.died.wait()
            done.set()

        self._nursery.start_soon(work)
        self._nursery.start_soon(until_dead)
        await done.wait()

    # -- faults, one or two at a time. Transient faults may affect any number of drives. Permanent
    # damage is limited to one drive, because an acknowledged write may have only k + 1 shards.

    async def chaos(self):
        while True:
            await trio.sleep(self.rng.uniform(0.05, 2))
            fault = self.rng.choice(FAULTS)
            node = self.rng.choice(self.nodes)
            self.trace.log("fault", fault, node)
            match fault:
                case "crash":
                    await self.crash(node)
                case "late":
                    await self.come_back_late(node)
                case "isolate":
                    await self.isolate(node)
                case "one-way":
                    await self.one_way(node)
                case "clog":
                    await self.swizzle_clog()
                case "slow":
                    drive = self.rng.choice(self.drives)
                    drive.faults.commit_seconds = self.rng.choice([0.002, 0.02, 0.3])
                case "clock":
                    runtime, jump = self.processes[node].runtime, self.rng.choice(JUMPS_MS)
                    runtime.offset_ms = max(
                        -MAX_SKEW_MS, min(MAX_SKEW_MS, runtime.offset_ms + jump)
                    )
                case "hung" | "full":
                    drive = self.rng.choice(self.drives)
                    self.inject_fault(drive, fault)
                    await trio.sleep(self.rng.choice([0.1, 2, 8]))
                    drive.faults.hung = drive.faults.full = False
                case "harm" if self.damages_drives:
                    self.damage_drive()

    def damage_drive(self) -> None:
        """Fails or corrupts one drive, unless a drive is already damaged.

        A drive with a corrupt row counts as intact again once the row is rewritten.
        """
        for drive in self.drives:
            if getattr(drive, "lost_row", False) and not drive.disk.index.corrupt:
                drive.lost_row = drive.damaged = False
        drive, what = self.rng.choice(self.drives), self.rng.choice(LASTING)
        if not any(is_damaged(other) for other in self.drives):
            self.trace.log("harm", what, drive.drive_id[0])
            self.inject_fault(drive, what)
            drive.lost_row = what == "row"

    def _how_long(self) -> float:
        """Returns a fault's duration, which may be below or above the ping and idle timeouts."""
        return self.rng.choice([0.05, 0.5, 2, 8])

    async def crash(self, node, seconds=None):
        process = self.processes[node]
        if not process.died.is_set():
            process.die()
            await trio.sleep(self._how_long() if seconds is None else seconds)
            if self.processes[node] is process:  # or else `end_faults` has started it
                self.start(node)

    async def come_back_late(self, node):
        """Crashes a node, and restarts it after the wall clocks have advanced by 90 days."""
        self._nursery.start_soon(self.crash, node, 4.0)
        await trio.sleep(self.rng.uniform(0.5, 3))
        self.calendar.advance_wall_clock(24 * 90)
        await trio.sleep(4)

    async def isolate(self, node):
        others = [other for other in self.nodes if other != node]
        for other in others:
            self.network.partition(node, other)
        await trio.sleep(self._how_long())
        for other in others:
            self.network.unblock(node, other)
            self.network.unblock(other, node)

    async def one_way(self, node):
        """Blocks either all outgoing or all incoming traffic of a node for a while."""
        mute = self.rng.random() < 0.5
        pairs = [(node, other) if mute else (other, node) for other in self.nodes if other != node]
        for pair in pairs:
            self.network.block(*pair)
        await trio.sleep(self._how_long())
        for pair in pairs:
            self.network.unblock(*pair)

    async def swizzle_clog(self):
        """Blocks a random subset of links one by one, and unblocks them in a random order."""
        pairs = [(one, other) for one in self.nodes for other in self.nodes if one != other]
        chosen = self.rng.sample(pairs, self.rng.randint(min(1, len(pairs)), len(pairs)))
        for pair in chosen:
            self.network.block(*pair)
            await trio.sleep(self.rng.uniform(0, 0.3))
        self.rng.shuffle(chosen)
        for pair in chosen:
            self.network.unblock(*pair)
            await trio.sleep(self.rng.uniform(0, 0.3))

    def end_faults(self):
        super().end_faults()
        self.network.use(LinkSettings())
        for node in self.nodes:
            if self.processes[node].died.is_set():
                self.start(node)


async def scenario(rng, trace, *, mutate=None, checks_space=False, make_world=ClusterWorld):
    """Runs clients on every node under faults, then ends the faults and checks the store."""
    async with trio.open_nursery() as nursery:
        world = make_world(rng, nursery, trace, mutate)
        world.checks_space = checks_space or rng.random() < SPACE_SHARE
        # Damage that no repair has found would fail the check for convergence.
        world.damages_drives = not world.checks_space
        trace.log("shape", world.shape)
        trace.log("links", world.links)
        trace.log("extremes", *world.extremes.turned)
        with world.extremes.applied():
            await world.settle()
            faults = [world.chaos] * rng.choice([1, 1, 2])  # two faults at once must be safe too
            await world.run_workload(
                *faults, world.collect, world.check_periodically, world.pass_days
            )
            await trio.sleep(4)
            await world.check(world.processes[rng.choice(world.nodes)].store)
            nursery.cancel_scope.cancel()
    return world


async def space_scenario(rng, trace):
    """Runs `scenario`, and also checks that no garbage remains and that the replicas converge."""
    return await scenario(rng, trace, checks_space=True)
