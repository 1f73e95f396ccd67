"""A cluster with the default timers, whose links or disks cannot carry what its clients send.

While the clients write, the tolerance in the status is compared with the shards that the drives really have (I37).
"""

from collections import Counter
from functools import partial
from itertools import count, cycle
from random import Random

import attrs
import trio

from cluster.admin.slow_drives import warn_of_slow_drives
from cluster.base.errors import UnavailableError
from cluster.node.recent_writes import RecentWrites
from cluster.register.keys import object_row
from cluster.topology.remaining import remaining_tolerance
from tests.sim.tolerance_oracle import measure_tolerance
from tests.support.sim.content import Bytes, content, put_request
from tests.support.sim.network import LinkSettings
from tests.support.sim.ports import Port
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, scripted_scenario
from tests.support.sim.shapes import Shape

MI = 1 << 20
# On a full link, some TCP connection always waits for a retransmission.
_LINKS = LinkSettings(bandwidth=1e12, loss=0.005, retransmit_seconds=0.6)
_NEWEST_CHECKED = 30  # objects, with each status


@attrs.frozen(kw_only=True)
class Load:
    """The hardware and the clients. Rates are in bytes per second."""

    machines: int = 3
    link_rate: float = 2e6
    disk_rate: float = 50e6
    # How many times slower the link of the last machine is, which then has no clients.
    slow_link: float = 1
    slow_disk: float = 1  # likewise for one disk of that machine
    slow_commits: bool = False  # that disk learns of writes only after seconds
    clients: int = 20
    size: int = MI
    seconds: float = 6


@attrs.define
class Outcome:
    """What the clients and the operator have seen."""

    shards: Counter = attrs.field(factory=Counter)  # acknowledged objects, by their durable shards
    errors: list = attrs.field(factory=list)
    warnings: set = attrs.field(factory=set)
    spare_machines: set = attrs.field(factory=set)  # according to the statuses
    rate: float = 0.0  # acknowledged bytes per second
    sent: float = 0.0  # bytes between the machines, for each acknowledged byte


async def _pass_through(port, stream, size):
    sent = trio.Event()
    port.send(stream, size, sent.set)
    await sent.wait()


def limit_disk(world, drive, rate):
    """Makes all shard writes of a drive share a rate. Returns the Port, whose rate may be changed."""
    disk, open_stage = Port(rate, world.rng, world.nursery), drive.open_stage

    async def write(stage, inner, blocks):
        for block in blocks:
            await _pass_through(disk, stage, len(block))
        await inner(blocks)

    def open_limited(*arguments, **options):
        stage = open_stage(*arguments, **options)
        stage.write = partial(write, stage, stage.write)
        return stage

    drive.open_stage = open_limited
    return disk


class _Upload(Bytes):
    """A body that arrives over the link of its node."""

    def __init__(self, data, port):
        super().__init__(data, Random(1))
        self._port, self._arrived = port, 0

    async def readinto(self, buffer):
        if self.at == self._arrived < len(self.data):
            await _pass_through(self._port, self, self._port.packet_bytes * 2)
            self._arrived += self._port.packet_bytes * 2
        return await super().readinto(buffer[: self._arrived - self.at])


class _Run:
    def __init__(self, world, load, bucket):
        self._world, self._load, self._bucket = world, load, bucket
        self._numbers, self._rows, self.outcome = count(), [], Outcome()

    async def write(self, node, until):
        world, value = self._world, (1, self._load.size)
        while trio.current_time() < until:
            key = b"%d" % next(self._numbers)
            source = _Upload(content(value), world.network.downlinks[node])
            request = put_request(value, world.rng, source=source)
            try:
                version = await world.processes[node].store.put(self._bucket, key, request)
            except UnavailableError as error:
                self.outcome.errors.append(error)
                await trio.sleep(1)
            else:
                self.outcome.shards[sum(part.staged.bit_count() for part in version.parts)] += 1
                self._rows.append(object_row(self._bucket.bucket_id, key))

    async def check_statuses(self, core, recent):
        disks = {drive.drive_id: drive.disk for drive in self._world.drives()}
        while True:
            await trio.sleep(self._world.rng.uniform(0.1, 0.5))
            rows = self._rows[-_NEWEST_CHECKED:]
            lag = await recent.read_lag()
            statuses, _ = recent.apply(lag, await core.drive_statuses())
            claimed = remaining_tolerance(core.layout, statuses)
            for name, real in measure_tolerance(core.layout, disks, set(), rows).items():
                assert (getattr(claimed, name) or 0) <= real, f"I37: the status overstates {name}"
            self.outcome.spare_machines.add(claimed.read_nodes)
            self.outcome.warnings.update(warn_of_slow_drives(core.layout, statuses, lag.slow))


def draw_load(rng):
    """Returns a random load, in which one link or one disk may be slower by any degree."""
    degree = 100 ** rng.random()
    slow = rng.choice([{}, {"slow_link": degree}, {"slow_disk": degree, "disk_rate": 2e6}])
    size, clients = rng.choice([(20_000, 40), (200_000, 60), (MI, 30), (5 * MI, 12)])
    return Load(machines=rng.choice([3, 5]), size=size, clients=clients, seconds=5, **slow)


def overload(load, seed=1):
    """Runs the load, and returns its Outcome. Raises AssertionError if a status claims too much."""
    runs = []

    async def work(world):
        core, last = world.processes[world.nodes[0]].core, world.nodes[-1]
        run = _Run(world, load, await core.store.create_bucket("sim", "me", b""))
        recent = RecentWrites(core)
        world.nursery.start_soon(recent.watch)
        await trio.sleep(5)
        for node in world.nodes:
            world.network.limit(node, load.link_rate / (load.slow_link if node == last else 1))
        for drive in world.drives():
            is_slow = drive is world.drives_on(last)[0]
            if is_slow and load.slow_commits:
                drive.faults.commit_seconds = 10
            limit_disk(world, drive, load.disk_rate / (load.slow_disk if is_slow else 1))
        world.nursery.start_soon(run.check_statuses, core, recent)
        nodes = cycle(world.nodes[:-1] if load.slow_link > 1 else world.nodes)
        begun = trio.current_time()
        async with trio.open_nursery() as clients:
            for _ in range(load.clients):
                clients.start_soon(run.write, next(nodes), begun + load.seconds)
        stored = max(1, run.outcome.shards.total() * load.size)
        run.outcome.rate = stored / (trio.current_time() - begun)
        run.outcome.sent = sum(port.sent for port in world.network.uplinks.values()) / stored
        runs.append(run)

    names = tuple(f"m{number}" for number in range(load.machines))
    shape = Shape(load.machines, (1,) * 2 * load.machines)
    simulate(
        scripted_scenario(Plan(shape=shape, machines=names, links=_LINKS), work, seed), seed=seed
    )
    return runs[0].outcome
