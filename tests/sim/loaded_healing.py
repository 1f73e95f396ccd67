"""Measures a repair, a move or a change of the code on limited links, beside clients that never pause."""

import math
from functools import partial

import attrs
import trio
from msgspec.structs import replace

from cluster.base.errors import ClusterError
from cluster.erasure.shard_format import ShardHeader
from cluster.layout.partitions import Code
from cluster.metadata.commit import RegisterSettings
from cluster.objects.settings import ObjectSettings
from tests.sim.quiet_moves import fill
from tests.support.objects.local_store import read_all
from tests.support.sim.content import put_request
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, scripted_scenario

MIB = 1 << 20


@attrs.define
class Outcome:
    """How long the background work took, and what happened meanwhile."""

    seconds: float = math.inf
    sent: int = 0  # bytes, by all machines
    received_by_last: int = 0  # bytes, by the last machine
    shards: int = 0  # that were rebuilt or moved
    took: list[float] = attrs.field(factory=list)  # the seconds of each request
    errors: list[str] = attrs.field(factory=list)


async def wait_until(is_reached):
    while not is_reached():  # noqa: ASYNC110 - a simulator may poll
        await trio.sleep(0.1)


def count_written_shards(world):
    """Returns the number of shards that all nodes have rebuilt or moved."""
    return sum(process.core.repair.count.shards for process in world.processes.values())


async def repair(world, count, size):
    """Stores objects, and removes the shards of one drive. Returns the bucket, and a test for the end of the work."""
    drive = world.drives_on(world.nodes[-1])[0]
    bucket = await fill(world, count, size)
    await trio.sleep(1)
    while drive.disk.shards:
        row = drive.disk.shards.popitem()[1].row
        header = ShardHeader(
            data_id=row.data_id, owner=row.owner, position=row.position, k=4, m=2,
            block=world.layout.block, codec=world.layout.codec,
        )  # fmt: skip
        drive.report_bad_shard(header, "lost")
    return bucket, lambda: count_written_shards(world) >= count


async def move(world, count, size):
    """Like `repair`, but lets the store grow by two drives."""
    bucket, core = await fill(world, count, size), world.processes[1].core
    await core.rebalancer.list_drives()
    await wait_until(lambda: core.layout.has_moves)
    return bucket, lambda: not core.layout.has_moves


async def recode(world, count, size):
    """Like `repair`, but changes the code to 3+3."""
    bucket, core = await fill(world, count, size), world.processes[1].core
    await core.rebalancer.change_code(Code(3, 3), await core.rebalancer.take_inventory())
    return (
        bucket,
        lambda: sum(p.core.recoder.count.bodies for p in world.processes.values()) >= count,
    )


def heal(
    begin,
    rates,
    *,
    count=12,
    size=MIB,
    readers=0,
    writers=0,
    after=0,
    budget=64 * MIB,
    limit=300,
    seed=1,
):
    """Runs the work of `begin` on `count` objects, for at most `limit` seconds.

    `rates` are those of the nodes' links in MiB/s. The clients begin `after` seconds later than the work.
    """
    outcome = Outcome()

    async def work(world):
        background = world.processes[1].core.background
        await background.change(partial(replace, is_paused=True))
        bucket, is_done = await begin(world, count, size)
        await world.processes[1].store.put(bucket, b"read", put_request((1, MIB), world.rng))
        for node, rate in zip(world.nodes, rates, strict=True):
            world.network.limit(node, rate * MIB)

        async def run_client(number):
            store = world.processes[world.nodes[-1 - number % len(rates)]].store
            await trio.sleep(after)
            while True:
                begun = trio.current_time()
                try:
                    if number < readers:
                        await read_all(store, bucket, b"read")
                    else:
                        await store.put(bucket, b"w%d" % number, put_request((1, MIB), world.rng))
                    outcome.took.append(trio.current_time() - begun)
                except ClusterError as error:
                    outcome.errors.append(str(error))
                    await trio.sleep(1)

        await background.change(partial(replace, is_paused=False))
        begun = trio.current_time()
        async with trio.open_nursery() as clients:
            for number in range(readers + writers):
                clients.start_soon(run_client, number)
            with trio.move_on_after(limit):
                await wait_until(is_done)
                outcome.seconds = trio.current_time() - begun
            outcome.sent = sum(port.sent for port in world.network.uplinks.values())
            outcome.received_by_last = world.network.downlinks[world.nodes[-1]].sent
            outcome.shards = count_written_shards(world)
            clients.cancel_scope.cancel()

    plan = Plan(
        nodes=len(rates),
        first_drives=6,
        new_drives=2 * (begin is move),
        registers=RegisterSettings(slow_seconds=60),
        objects=ObjectSettings(buffer_budget=budget),
    )
    simulate(scripted_scenario(plan, work, 1), seed=seed)
    return outcome
