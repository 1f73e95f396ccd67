"""Simulates machines that are replaced in turn by a tool that asks only the stop gate (I40).

A starting node has no Core yet. The world takes its steps: it sends the real query to a member, and acts on the real
decisions. Every consent of the gate is compared with the shards and rows that the other drives really hold.
"""

from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from cluster.base.errors import ClusterError, ConfigError
from cluster.base.ids import NodeId
from cluster.drive_lifecycle.mount_depths import find_depth
from cluster.engine.local.file_system.mount_table import parse_mounts
from cluster.erasure.profile import Profile
from cluster.layout.encoding import decode_layout
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.node.join import member, member_queries, succession
from cluster.node.join.cluster_secret import ClusterSecret, MemberQuery
from cluster.node.join.secret_history import SecretHistory
from cluster.node.join.server import JoinPendingError
from cluster.register.keys import object_row
from cluster.topology.changes.members import add_node, add_successor, change_node
from cluster.topology.planner import assignment
from cluster.transport.tls.identity import Authority
from tests.sim.moving import STILL, MovingWorld
from tests.sim.tolerance_oracle import measure_tolerance
from tests.support.sim.checkers import ViolationError
from tests.support.sim.mutants import replaced
from tests.support.sim.shapes import Shape
from tests.support.sim.world import with_retries

SECRET = ClusterSecret("0123456789abcdef" * 2)
DRIVE = Path("/drives/1")
# The mount tables of a container whose host has mounted a disk at /mnt/disk, and has not.
MOUNTED = "2 1 8:16 / /drives/1 rw - xfs /dev/sdb rw"
UNMOUNTED = "2 1 8:1 /mnt/disk /drives/1 rw - ext4 /dev/sda1 rw"
FILL_SECONDS = 900


def measure(mountinfo):
    return {str(DRIVE): find_depth(parse_mounts(mountinfo), DRIVE)}


class ReplacingWorld(MovingWorld):
    """A cluster of pods. `nodes` are those whose machines exist."""

    profiles = (Profile(4, 2), Profile(2, 1))
    shapes = (Shape(), Shape(3, (1,) * 9), Shape(4, (1,) * 8, zones="abcd"))
    mixed_share = 0
    grow_after_seconds, rebuild_seconds = 10.0, 6 * 3600.0
    damages_drives = False

    def __init__(self, rng, nursery, trace, mutate=None):
        self._taken_disks = {}  # the DiskImage of each drive whose machine is gone
        self._gone = set()
        super().__init__(rng, nursery, trace, mutate)

    def first_node_of(self, drive):
        return self.shape.node_ids[drive.drive_id[0] % self.shape.nodes]

    def start(self, node):
        if node not in self._gone:  # a fault may have begun before its machine was taken
            super().start(node)

    def members_meet(self):
        return all(self.processes[a].core.is_up(b) for a in self.nodes for b in self.nodes)

    def pick(self):
        return self.rng.choice(self.nodes)

    async def keep_working(self):
        """Runs a client until the last machine is gone. The faults end earlier, because they keep the gate closed."""
        while not self._gone.issuperset(self.shape.node_ids):
            await trio.sleep(2)
            await self.run_step_on(self.pick(), "steady")

    def entry_of(self, node):
        return next(entry for entry in self.newest_layout.nodes if entry.node == node)

    async def describe(self, node, **fields):
        while not await self.change("entry", partial(change_node, node=node, **fields)):  # noqa: ASYNC110
            await trio.sleep(0.1)

    async def prepare_pods(self):
        await self.prepare()
        for node in self.nodes:
            mounts = tuple(measure(MOUNTED).items())
            await self.describe(node, name=f"pod{node}", address=f"n{node}", mounts=mounts)

    # -- a node that starts

    def find_seed(self):
        """Returns the Core of a running member with the newest layout."""
        running = (process.core for process in self.processes.values() if not process.died.is_set())
        return max(running, key=lambda core: core.layout.epoch)

    async def query(self, query, secret=SECRET):
        """Returns the reply of a running member, or None if it refuses the secret."""

        async def ask(node, _address, challenge):
            process = self.processes[node]
            return None if process.died.is_set() else await process.copy_guard.claim(challenge)

        message = secret.make_member_query(query, self.rng)
        reply = await member_queries.answer_member_query(
            message,
            secret,
            self.find_seed(),
            ask,
            lambda: [Authority(b"ca", b"key")],
            SecretHistory(secret.id, {SECRET.id: 0}).is_revoked,
        )
        return secret.read_member_reply(message, reply)

    async def start_empty(self, name, address, *, mountinfo=MOUNTED, zone="", drives=None):
        """Lets a node with empty volumes join, and returns its id. Raises ConfigError if it refuses to start."""
        node = NodeId(max(self.processes) + 1)
        entry = NodeEntry(node, address, name=name, zone=zone, supported_level=SUPPORTED_LEVEL)
        empty = succession.EmptyNode(
            name=name,
            address=address,
            locations=[DRIVE],
            depths=measure(mountinfo),
            replace_volumes="mounted",
        )
        while node not in self.newest_layout.members:
            reply = await self.query(MemberQuery(name))
            old = succession.find_predecessor(decode_layout(reply.layout), reply.running, empty)
            if old is None:
                await self.change("join", partial(add_node, node=entry))
            else:
                await self._succeed(old, empty, entry)
            await trio.sleep(0.1)
        self.layout = self.newest_layout  # as its admission has it
        for _ in range(
            len(self.shape.capacities(self.profile)) // self.shape.nodes
            if drives is None
            else drives
        ):
            self.add_drive(node)
        self.start(node)
        self.nodes = (*self.nodes, node)
        return node

    async def _succeed(self, old, empty, entry):
        """Makes one attempt to take the place of the member `old`. Raises ConfigError if the node has to exit."""
        verdict = succession.judge_succession(old, empty)
        if isinstance(verdict, succession.Denied):
            raise ConfigError(verdict.reason)
        with suppress(JoinPendingError):
            await member.require_dispensable(self.find_seed(), old.node)
            await self.change("succeed", partial(add_successor, node=entry, predecessor=old.node))

    # -- the tool

    async def evict(self, node):
        """Waits until the gate lets the node enter maintenance. Raises ViolationError if it is wrong, or never does."""
        with trio.move_on_after(FILL_SECONDS):
            while True:
                await trio.sleep(0.2)
                process = self.processes[node]
                with suppress(ClusterError):
                    if not process.died.is_set() and await process.core.maintenance.enter() is None:
                        self._check_spare(node)
                        await self.describe(node, in_maintenance=True)
                        return
        raise ViolationError(f"I40: a successor is never filled: {self.unfinished()}")

    def _check_spare(self, node):
        disks = {drive.drive_id: drive.disk for drive in self.hosted} | self._taken_disks
        down = {
            *self._taken_disks,
            *(drive.drive_id for drive in self.hosted if self.node_of(drive) == node),
        }
        rows = [object_row(self.still.bucket_id, key) for key in STILL]
        if measure_tolerance(self.newest_layout, disks, down, rows)["read_drives"] < 0:
            raise ViolationError(
                f"I40: the store cannot spare node {node}, but the gate lets it stop"
            )

    def take_machine(self, node):
        """Destroys a node with its drives."""
        self.trace.log("take the machine of", node)
        self._gone.add(node)
        if not self.processes[node].died.is_set():
            self.processes[node].die()
        self.nodes = tuple(other for other in self.nodes if other != node)
        for drive in [drive for drive in self.hosted if self.node_of(drive) == node]:
            self._taken_disks[drive.drive_id] = drive.disk
            self.discard(drive)
        self.follow()

    async def replace_machine(self, node):
        """Returns the id with which the pod of this node has returned, possibly in another zone."""
        await self.evict(node)
        entry = self.entry_of(node)
        self.take_machine(node)
        await trio.sleep(self.rng.choice([0, 1, 5]))
        with trio.move_on_after(FILL_SECONDS):
            zone = entry.zone and self.rng.choice("ab")
            return await self.start_empty(entry.name, entry.address, zone=zone)
        raise ViolationError(
            f"I40: the gate let node {node} stop, but its successor is never admitted"
        )

    async def replace_all(self):
        for node in self.rng.sample(self.nodes, len(self.nodes)):
            successor = await self.replace_machine(node)
            if self.rng.random() < 0.3:  # it has landed on the machine that is drained next
                await trio.sleep(self.rng.uniform(0, 8))
                await self.replace_machine(successor)

    def unfinished(self):
        left = [
            f"node {node} is not removed"
            for node in self._gone.intersection(self.newest_layout.members)
        ]
        return super().unfinished() + left


async def scenario(rng, trace):
    """Replaces all machines while clients work under faults, and then checks the store."""
    async with trio.open_nursery() as nursery:
        world = ReplacingWorld(rng, nursery, trace)
        trace.log("shape", world.shape, world.profile, world.links, *world.extremes.turned)
        with world.extremes.applied(), replaced(assignment, "POSITIONS_PER_DISK", lambda _: 2):
            await world.prepare_pods()
            async with trio.open_nursery() as collector:
                async with trio.open_nursery() as tool:
                    tool.start_soon(world.replace_all)
                    tool.start_soon(world.keep_working)
                    await world.run_workload(
                        world.chaos, world.collect, world.check_periodically, world.watch_still
                    )
                    # The gate also waits for hints that only the removal of a deleted bucket's rows drops.
                    collector.start_soon(world.collect)
                collector.cancel_scope.cancel()
            await world.wait_converged()
            store = world.processes[world.pick()].store
            await with_retries(partial(world.check_static_bucket, store, STILL))
            await world.check(store)
            nursery.cancel_scope.cancel()
    return world
