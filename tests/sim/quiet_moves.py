"""A world without faults, in which the test moves partitions."""

import math
from contextlib import asynccontextmanager, contextmanager, suppress
from random import Random

import trio
from msgspec.structs import replace

from cluster.base.errors import ClusterError
from cluster.drives.drive import ANSWERING
from cluster.engine.rows.queues.hints import HintedHandoff
from cluster.erasure.profile import Profile
from cluster.objects.model import BodySummary, PartChoice
from cluster.register.messages import Accept, Learn
from cluster.topology.changes.drive_list import list_drives, set_drive_state
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.planner import assignment
from tests.sim.moving import MovingWorld
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.objects.local_store import read_all
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import NODES
from tests.support.sim.content import content, part_request, put_request
from tests.support.sim.mutants import replaced
from tests.support.sim.oracle import holdings_of
from tests.support.sim.quiet import quiet_world
from tests.support.topology.layouts import list_positions

FIRST = NODES[0]
LARGE = (1, 70_000)


class QuietMoves(MovingWorld):
    """A world without faults, in which only the test adds and retires drives."""

    mixed_share = 0
    shares = (0.0,)
    grow_after_seconds = rebuild_seconds = math.inf
    kept = ()  # the drives that put off their cleanup

    @property
    def core(self):
        return self.processes[FIRST].core

    @property
    def store(self):
        return self.core.store

    @property
    def positions(self):
        return [one for _, one in list_positions(self.follow())]

    async def collect(self):
        while True:
            for drive in self.hosted:
                if drive not in self.kept and not drive.faults.hung and drive.state in ANSWERING:
                    await drive.collect()
            await trio.sleep(0.2)

    async def until(self, condition):
        with trio.fail_after(120):
            while not condition():
                await trio.sleep(0.05)
                self.oracle.check_invariants()
        self.oracle.check_invariants()

    async def use(self, new, retired=()):
        """Lets the planner use some drives and empty others, in one epoch."""
        known = set(self.follow().entries)
        entries = []
        while not {one.drive_id for one in new} <= known | {one.drive for one in entries}:
            await trio.sleep(0.2)  # until the node of a new drive has given it the layout
            await self.core.peers.refresh_drives()
            entries = (await self.core.rebalancer.take_inventory()).entries()
            known = set(self.follow().entries)

        def change(layout):
            changed = layout
            with suppress(WrongStepError):
                changed = list_drives(changed, entries)
            for drives, state in ((new, "active"), (retired, "retiring")):
                with suppress(WrongStepError):
                    changed = set_drive_state(changed, [one.drive_id for one in drives], state)
            return replace(changed, epoch=layout.epoch + 1)

        await self.core.agreement.propose(self.core.registers, change)

    async def begin_move(self, old, new=None):
        """Retires a drive in favour of another one, by default a new one on the same node, and returns that."""
        new = new or self.add_drive(self.node_of(old))
        await self.use([new], [old])
        return new

    async def until_left(self, old):
        await self.until(lambda: not self.follow().positions_of(old.drive_id))

    async def until_clean(self, old):
        await self.until_left(old)
        await self.until(lambda: not holdings_of(old).roles and not holdings_of(old).stale)

    async def grow(self, count):
        nodes = [NODES[(len(self.hosted) + number) % len(NODES)] for number in range(count)]
        await self.use([self.add_drive(node) for node in nodes])
        await self.until(lambda: self.follow().mask)

    async def until_moved(self):
        await self.until(lambda: not self.unfinished())

    async def purge(self, row):
        """Lets a tombstone grow old, and returns whether its drives have purged it within some seconds."""
        self.oracle.check_invariants()
        self.calendar.advance_wall_clock(1)
        for _ in range(30):
            await trio.sleep(1)
            self.oracle.check_invariants()
            holders = {one.drive for one in self.positions}
            drives = (
                one for one in self.hosted if one.drive_id in holders and one not in self.kept
            )
            if all(row not in drive.disk.index.rows for drive in drives):
                return True
        return False


@asynccontextmanager
async def moves(rng, trace, k, m, *, base=QuietMoves):
    """Yields a world and a bucket. The set has one partition until there are more drives than it needs."""
    make_world = type("Moves", (base,), {"profiles": (Profile(k, m),)})
    with replaced(assignment, "POSITIONS_PER_DISK", lambda _: 2):
        async with (
            quiet_world(rng, trace, delay=0.001, commit=0.001, make_world=make_world) as found,
            trio.open_nursery() as nursery,
        ):
            world = found[0]
            world.links = "calm"
            nursery.start_soon(world.collect)
            yield found
            nursery.cancel_scope.cancel()


def without(owner, name):
    """Returns a context in which an async method does nothing."""

    async def nothing(*_):
        await trio.lowlevel.checkpoint()

    return replaced(owner, name, lambda _: nothing)


def refused(module, step):
    """Returns a context in which a module cannot take this step of a handover."""

    def refuse(*_, **__):
        raise WrongStepError("not yet")

    return replaced(module, step, lambda _: refuse)


@contextmanager
def missed_by(*drives):
    """Temporarily drops all writes to these drives, and stores no hints for them."""
    deaf = {drive.drive_id for drive in drives}

    def lossy(usual):
        def submit(self, request, reply):
            if self.drive_id not in deaf or not isinstance(request, Accept | Learn):
                usual(self, request, reply)

        return submit

    with (
        replaced(MemoryDrive, "submit", lossy),
        replaced(HintedHandoff, "put", lambda _: lambda *_: None),
    ):
        yield


async def require_readable(world, bucket):
    try:
        assert await read_all(world.store, bucket, b"key") == content(LARGE)
    except ClusterError as error:
        raise ViolationError("the object is lost") from error


async def keep_collecting(world):
    while True:
        await trio.sleep(1)
        for drive in world.bare[0]:
            await drive.collect()


async def fill(world, count, size):
    world.nursery.start_soon(keep_collecting, world)
    store = world.processes[1].store
    bucket = await store.create_bucket("sim", "root", b"")
    for number in range(count):
        await store.put(bucket, b"%03d" % number, put_request((number, size), world.rng))
    return bucket


async def put_upload(store, bucket, key, size, count=3):
    upload, choices = await store.create_upload(bucket, key, b""), []
    data, step = content((1, size)), -(-size // count)
    for number in range(count):
        piece = part_request(data[number * step : (number + 1) * step], Random(1))
        part = await store.put_part(bucket, key, upload, number + 1, piece)
        choices.append(PartChoice(number=number + 1, etag=part.etag))
    summary = BodySummary(etag="upload", attributes=b"")
    await store.complete_upload(bucket, key, upload, choices, lambda *_: summary)
