"""Simulates one node with a random erasure code, several proposers and a budget of faults."""

from random import Random

import trio
from msgspec import msgpack
from msgspec.structs import replace

from cluster.base.clock import HybridClock
from cluster.base.ids import ClusterId, DriveId, NodeId
from cluster.base.supervision import Background
from cluster.erasure.profile import Profile
from cluster.layout.encoding import encode_layout
from cluster.layout.quorum import Quorum
from cluster.layout.votes import voters_of
from cluster.metadata.register_client import RegisterClient
from cluster.objects.store import ObjectStore
from cluster.objects.write_counts import WriteCounts
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.extremes import Extremes, LossyDriveProxy
from tests.support.sim.oracle import holdings_of
from tests.support.sim.partition_oracle import PartitionOracle
from tests.support.sim.run import SimRuntime, WallClockOffset
from tests.support.sim.shapes import Shape
from tests.support.sim.workload import WorkloadProfile
from tests.support.sim.world import World, is_faulty

FAULTS = (
    "crash", "crash", "slow", "hung", "fsync", "eio", "rot", "misdirect", "full", "row", "clock",
)  # fmt: skip


class SingleNode(World):
    """A simulated node with its drives and client history."""

    further_drives = (0, 1, 2, 2, 3)  # beyond k + m; each seed takes one of these numbers

    def __init__(self, rng: Random, nursery: trio.Nursery, trace, mutate=None):
        self.rng, self.trace = rng, trace
        self.calendar = WallClockOffset()
        self.runtime = SimRuntime(Random(rng.getrandbits(64)), calendar=self.calendar)
        profile = rng.choice([Profile(4, 2), Profile(2, 1), Profile(2, 2), Profile(1, 1)])
        # At most m drives are impaired at once, and an accept quorum always remains.
        self.budget = min(profile.m, profile.n - Quorum(profile.n).accept)
        self.extremes = Extremes.draw(rng, round_seconds=0.5, hedge_seconds=0.02, grace_ms=1_000)
        # All coordinators know when a register is written, as the gateways of a node do.
        self.writes = WriteCounts(NodeId(1))
        count = profile.n + rng.choice(self.further_drives)
        self.shape = Shape(1, tuple(rng.choices((2, 3, 4), k=count)), is_balanced=True)
        self.drives = [
            MemoryDrive(
                DriveId(bytes([i]) * 16),
                self.runtime,
                nursery,
                position=i,
                limits=self.extremes.limits,
                grace_ms=self.extremes.grace_ms,
                cache_bytes=self.extremes.cache_bytes,
                capacity=capacity,
                on_write=self.writes.add,
            )
            for i, capacity in enumerate(self.shape.capacities(profile))
        ]
        self.oracle = PartitionOracle()
        self.oracle.layout = lambda: self.layout
        watched = [
            self.oracle.watch(mutate(drive) if mutate else drive, drive) for drive in self.drives
        ]
        self.drive_proxies = [
            LossyDriveProxy(drive, rng, self.extremes.drop_replies) for drive in watched
        ]
        formed = self.shape.form(ClusterId(b"c" * 16), self.drives, profile)
        self.layout = replace(formed, block=self.extremes.block, chunk=self.extremes.chunk)
        for drive in self.drives:
            _store_layout(drive, self.layout)
        self.clocks: list[SimRuntime] = []
        client_profile = WorkloadProfile.draw(
            rng, profile.k, self.extremes.block, self.extremes.chunk, (0, 0.001, 0.01, 0.1)
        )
        self.clients = self.make_clients(rng, trace, client_profile)
        self.clients.acknowledged = self.oracle.acknowledged

    def drives_of(self, partition):
        return [self.drive_proxies[ref.drive[0]] for ref in voters_of(self.layout, partition).refs]

    def coordinator(self, nursery):
        """Returns a new ObjectStore on the same drives, which acts as an independent proposer."""
        rng = self.rng
        runtime = SimRuntime(
            Random(rng.getrandbits(64)),
            offset_ms=rng.randint(-2000, 2000),
            drift=rng.choice([0, 0, 0.01, -0.01]),
            calendar=self.calendar,
        )
        self.clocks.append(runtime)
        clock = HybridClock(runtime.wall_ms, rng.getrandbits(64))
        registers = RegisterClient(
            drives_of=self.drives_of,
            layout=lambda: self.layout,
            clock=clock,
            runtime=runtime,
            settings=self.extremes.core.registers,
        )
        nursery.start_soon(registers.run)
        return ObjectStore(
            registers=registers, drives_of=self.drives_of, layout=lambda: self.layout, clock=clock, runtime=runtime,
            node_id=NodeId(1), nursery=Background(nursery, runtime.emit),
            settings=self.extremes.core.objects, writes=self.writes,
        )  # fmt: skip

    async def client(self, store, name):
        """Runs one client on one coordinator."""
        for _ in range(self.clients.client_profile.step_count):
            await trio.sleep(self.rng.choice(self.clients.client_profile.pauses))
            await self.clients.run_step(store, name)

    # -- faults, which stay within what the code and the quorums tolerate, so any violation is a bug

    async def chaos(self):
        """Injects one fault after another, until cancelled."""
        while True:
            await trio.sleep(self.rng.uniform(0.01, 0.5))
            fault, drive = self.rng.choice(FAULTS), self.rng.choice(self.drives)
            if self.try_inject_fault(fault, drive):
                self.trace.log("fault", fault, drive.drive_id[0])
            if self.rng.random() < 0.3:
                healed = self.rng.choice(self.drives)
                healed.faults.hung = healed.faults.full = False

    def try_inject_fault(self, fault, drive):
        """Injects a fault if the budget allows it, and returns whether it did."""
        rng = self.rng
        faulty = [d for d in self.drives if is_faulty(d) or self.has_queued_repairs(d)]
        if fault == "clock":
            rng.choice(self.clocks).offset_ms += rng.choice([-20_000, -500, 500, 20_000])
            return True
        if fault == "slow":
            drive.faults.commit_seconds = rng.choice([0.002, 0.02, 0.3])
            return True
        if len(faulty) >= self.budget or (drive in faulty and fault != "crash"):
            return False
        self.inject_fault(drive, fault)
        return True


def _store_layout(drive, layout):
    """Restarts a new drive with the layout on its disk. This world has no LayoutAgreement that would write it."""
    holdings = holdings_of(drive).under(drive.drive_id, layout)
    drive.disk.index.ctl |= {
        "epoch": b"%d" % layout.epoch,
        "layout": encode_layout(layout),
        "holdings": msgpack.encode(holdings.record),
    }
    drive.crash()


async def scenario(rng, trace, *, mutate=None):
    """Runs clients under faults, then ends the faults and checks the store."""
    async with trio.open_nursery() as nursery:
        world = SingleNode(rng, nursery, trace, mutate)
        trace.log("shape", world.shape)
        trace.log("extremes", *world.extremes.turned)
        with world.extremes.applied():
            stores = [world.coordinator(nursery) for _ in range(rng.randint(1, 3))]
            async with trio.open_nursery() as around:
                around.start_soon(world.chaos)
                around.start_soon(world.collect)
                around.start_soon(world.check_periodically)
                around.start_soon(world.pass_days)
                async with trio.open_nursery() as clients:
                    for number in range(world.clients.client_profile.clients):
                        clients.start_soon(world.client, rng.choice(stores), f"client-{number}")
                around.cancel_scope.cancel()
            world.end_faults()
            await trio.sleep(2)
            await world.check(stores[0])
            nursery.cancel_scope.cancel()
    return world
