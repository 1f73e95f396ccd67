"""The cluster under its usual faults, in which copies of nodes are started as well (I30).

Each process has its own endpoint in the network. As in PeerTransport, a process dials a peer's address, the peer's
CopyGuard judges it, and both then use the newest connection that they have with a node.
"""

import copy
import math
from contextlib import suppress

import trio

from cluster.base.errors import ClusterError
from cluster.base.ids import NodeId
from cluster.drives.drive import DriveState
from cluster.transport.base import PeerDownError, PeerRefusedError, Traffic
from cluster.transport.claims import CopyError
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import ClusterWorld, Process

ELSEWHERE = 100  # added to a node's id, it gives the endpoint of its copy
COPIED_INCARNATIONS = 1000  # a MemoryDrive counts them, where a real drive draws them
FATES = ("runs", "is down", "is unreachable")


class ClaimingTransport:
    """The network as one process sees it, with connections that begin with a challenge."""

    def __init__(self, process: ClaimingProcess) -> None:
        self._process, self._world = process, process.world
        self.connected: dict[NodeId, ClaimingProcess] = {}

    async def open_stream(self, peer, traffic=Traffic.CALLS, size=0):
        if self._process.died.is_set():
            raise PeerDownError("we are dead")
        other = self.connected.get(peer)
        if other is None or other.died.is_set():
            other = await self._dial(peer)
        try:
            return await self._world.network.open_stream(self._process.endpoint, other.endpoint)
        except PeerDownError:
            self.connected.pop(peer, None)
            raise

    async def _dial(self, peer):
        me = self._process
        other = await self._reach(me.core.addresses.address_of(peer))
        host = f"n{me.endpoint}"
        try:
            await other.copy_guard.admit(me.node, host, me.copy_guard.claim, other.transport.ask)
        except CopyError as error:
            raise PeerRefusedError(f"node {peer} refuses this node: {error}") from error
        if me.died.is_set() or other.died.is_set():
            raise PeerDownError("the connection was reset")
        self.connected[peer], other.transport.connected[me.node] = other, me
        return other

    async def ask(self, peer, address, challenge):
        with suppress(PeerDownError):
            return (await self._reach(address)).copy_guard.answer(self._process.node, challenge)
        return None

    async def _reach(self, address):
        network, here, there = self._world.network, self._process.endpoint, int(address[1:])
        is_cut = network.link(here, there).blocked or network.link(there, here).blocked
        await trio.sleep(network.settings.dial_seconds if is_cut else 2 * network.settings.delay)
        other = self._world.at_endpoint.get(there)
        if is_cut or other is None or other.died.is_set():
            raise PeerDownError("no answer")
        return other

    def probe(self, peer):
        other, network = self.connected.get(peer), self._world.network
        if other is None:
            return -math.inf
        return network.transport(self._process.endpoint).probe(other.endpoint)

    def disconnect_silent(self, peer, since):
        self.connected.pop(peer, None)

    async def serve(self, handler):
        async def handle(endpoint, stream):
            await handler(NodeId(endpoint % ELSEWHERE), stream)

        await self._world.network.serve(self._process.endpoint, handle)


class ClaimingProcess(Process):
    """A node on its own drives and at its own address, or on copied drives at another address."""

    def __init__(self, world, node, nursery, copied=()) -> None:
        self.copied, self.endpoint = copied, NodeId(node + ELSEWHERE * bool(copied))
        super().__init__(world, node, nursery)
        self.core.addresses.own = f"n{self.endpoint}"
        world.at_endpoint[self.endpoint] = self
        nursery.start_soon(self.run)

    def find_drives(self):
        return self.copied or super().find_drives()

    def make_transport(self):
        self.transport = ClaimingTransport(self)
        return self.transport

    def die(self) -> None:
        if not self.copied:
            super().die()
            return
        self.died.set()
        self.scope.cancel()
        self.world.network.crash(self.endpoint)
        for drive in self.copied:
            drive.crash()


class CloneWorld(ClusterWorld):
    """A cluster in which an operator rehearses restores without forking the copies."""

    damages_drives = False

    def __init__(self, rng, nursery, trace, mutate=None) -> None:
        self.at_endpoint: dict[int, ClaimingProcess] = {}
        self.fates: list[str] = []
        self._has_rehearsed = False
        super().__init__(rng, nursery, trace, mutate)

    def start(self, node):
        self.trace.log("start", node)
        before = self.processes.get(node)
        process = self.processes[node] = ClaimingProcess(self, node, self._nursery)
        for peer in self.nodes:
            if before is not None and peer != node:  # as PeerWatermarks does
                process.peers.node(peer).watermarks = before.peers.node(peer).watermarks

    def drives_of(self, node):
        return [drive for drive in self.drives if self.node_of(drive) == node]

    def copy_drives(self, node):
        """Returns copies of the node's drives, as a snapshot would make them."""
        copies = []
        for drive in self.drives_of(node):
            new = MemoryDrive(
                drive.drive_id, self.runtime, self._nursery, position=self.drives.index(drive),
                limits=self.extremes.limits, grace_ms=self.extremes.grace_ms, capacity=drive.capacity,
            )  # fmt: skip
            new.disk, new._starts = copy.deepcopy(drive.disk), COPIED_INCARNATIONS
            new.crash()
            copies.append(new)
        return copies

    def start_copy(self, node, copies):
        self.trace.log("start a copy of", node)
        return ClaimingProcess(self, node, self._nursery, copies)

    def list_watermarks(self, node):
        """Returns each peer's commit watermark for each drive of a node, or None if it has none."""
        return [
            self.processes[peer].peers.node(node).watermarks.get(drive.drive_id)
            for peer in self.nodes
            if peer != node
            for drive in self.drives_of(node)
        ]

    async def outdate(self, node):
        """Restarts a node, and waits until all the others have seen that."""
        starts = [drive._starts for drive in self.drives_of(node)] * (len(self.nodes) - 1)
        await self.crash(node, 0.1)
        with trio.fail_after(600):
            while not all(  # noqa: ASYNC110 - a simulator may poll
                mark is not None and mark.incarnation > before
                for mark, before in zip(self.list_watermarks(node), starts, strict=True)
            ):
                await trio.sleep(0.2)

    async def client(self, _, name):
        if name == "client-0":
            await self.rehearse()
            self._has_rehearsed = True
        while not self._has_rehearsed:
            await trio.sleep(1)
            await self.run_step_on(self.pick(), name)
        await super().client(None, name)

    async def rehearse(self):
        node, fate = self.pick(), self.rng.choice(FATES)
        await trio.sleep(self.rng.uniform(0, 2))
        copies = self.copy_drives(node)
        await self.outdate(node)
        if self.rng.random() < 0.5:
            await commit_alone(copies, 500)
        self.trace.log("the original", fate)
        self.fates.append(fate)
        async with trio.open_nursery() as nursery:
            if fate == "is down":
                nursery.start_soon(self.crash, node, 4)
            elif fate == "is unreachable":
                nursery.start_soon(self.isolate, node)
            for _ in range(2):
                clone = self.start_copy(node, copies)
                await self.expect_no_effect(clone)
                clone.die()

    async def expect_no_effect(self, clone):
        """Raises ViolationError if the copy can use the store, or if a node has taken it for the original."""
        await trio.sleep(2)
        marks = self.list_watermarks(clone.node)
        if any(mark is not None and mark.incarnation > COPIED_INCARNATIONS for mark in marks):
            raise ViolationError("I30: a copy has displaced the original")
        with suppress(ClusterError), trio.move_on_after(1):
            await clone.core.registers.write_document(b"rehearsal", b"written through a copy")
            raise ViolationError("I30: a copy has written to the store")
        peers = (process.core for node, process in self.processes.items() if node != clone.node)
        if any(peer.addresses.address_of(clone.node) == clone.core.addresses.own for peer in peers):
            raise ViolationError("I30: a node has adopted the address of a copy")


async def commit_alone(drives, count):
    """Makes commits that no other node sees, as a copy does that is started without a network."""
    for drive in drives:
        for _ in range(count):
            drive._commits.schedule()
            await drive._commits.drain()


async def scenario(rng, trace):
    """Runs clients and copies of a node under faults, then ends the faults and checks the store."""
    async with trio.open_nursery() as nursery:
        world = CloneWorld(rng, nursery, trace)
        with world.extremes.applied():
            await world.settle()
            await world.run_workload(world.chaos, world.collect, world.check_periodically)
            await trio.sleep(4)
            if any(drive.state is not DriveState.ACTIVE for drive in world.drives):
                raise ViolationError("I30: a drive of the original was condemned")
            await world.check(world.processes[rng.choice(world.nodes)].store)
            nursery.cancel_scope.cancel()
    return world
