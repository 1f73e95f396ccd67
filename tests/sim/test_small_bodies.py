"""Small shards travel with the messages of their record (ADR 34), and each message takes the path for its size."""

from collections import defaultdict
from functools import partial
from random import Random

import pytest
import trio

from cluster.base.errors import UnavailableError
from cluster.drives.slow_drives import SlowDrives
from cluster.erasure.shard_format import block_crc
from cluster.metadata.queries import QuorumQuery
from cluster.objects.read.piece import decode_small
from cluster.rpc import drive_requests, node
from cluster.rpc.transfers import store_small_shard
from cluster.transport.base import Traffic
from tests.sim.seeds import find_violation
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import NODES
from tests.support.sim.content import content, put_request
from tests.support.sim.mutants import edited, replaced
from tests.support.sim.quiet import QuietWorld, quiet_world
from tests.support.sim.run import simulate
from tests.support.sim.workload import Workload

pytestmark = pytest.mark.sim
DELAY, COMMIT = 0.010, 0.003
TRIP = 2 * DELAY


class Client:
    """Writes and reads one key through the first node."""

    def __init__(self, world, bucket):
        self.world, self.bucket, self.store = world, bucket, world.processes[NODES[0]].store
        self.value = 1, 4 * world.layout.block  # the largest small body

    async def put(self):
        return await self.store.put(self.bucket, b"key", put_request(self.value, Random(1)))

    async def get(self):
        """Returns the seconds that the read took."""
        begun = trio.current_time()
        found = await self.store.get(self.bucket, b"key", for_reading=True)
        if await Workload.read_bytes(found, 0, self.value[1]) != content(self.value):
            raise ViolationError("I13: wrong bytes")
        return trio.current_time() - begun


def in_world(work, make_world=QuietWorld):
    async def main(rng, trace):
        async with quiet_world(
            rng, trace, delay=DELAY, commit=COMMIT, make_world=make_world
        ) as made:
            await work(Client(*made))

    return main


def recording(sent):
    """Adds each register operation for another node to `sent`, with its path."""

    def wrap(traffic_for):
        def record(request):
            sent.append((request, traffic_for(request)))
            return sent[-1][1]

        return record

    return replaced(node, "traffic_for", wrap)


@pytest.mark.parametrize("seed", range(3))
def test_a_small_body_is_written_in_two_rounds_and_read_in_one(seed):
    async def work(client):
        await client.put()
        begun = trio.current_time()
        await client.put()
        assert trio.current_time() - begun < 3 * TRIP
        assert await client.get() == pytest.approx(TRIP)

    simulate(in_world(work), seed=seed)


def test_messages_with_data_take_the_path_of_shards_and_small_ones_do_not():
    async def paths_of(operation):
        await trio.sleep(2)
        sent, paths = [], defaultdict(set)
        with recording(sent):
            await operation()
        for request, traffic in sent:
            if (name := type(request).__name__) == "StoreShard" or getattr(
                request, "row", b""
            ).endswith(b"key"):
                paths[traffic].add(name)
        return paths

    async def work(client):
        store, bucket, write = client.store, client.bucket, {"Prepare", "Accept", "Learn"}
        assert await paths_of(client.put) == {Traffic.SHARDS: {"StoreShard", *write}}
        assert await paths_of(client.get) == {Traffic.SHARDS: {"Query"}}
        assert await paths_of(partial(store.get, bucket, b"key")) == {Traffic.CALLS: {"Query"}}
        assert await paths_of(partial(store.delete, bucket, b"key")) == {Traffic.CALLS: write}
        client.value = 2, 100
        assert await paths_of(client.put) == {Traffic.CALLS: write}
        client.value = 3, 4096
        assert await paths_of(client.put) == {Traffic.SHARDS: write}

    simulate(in_world(work), seed=0)


async def read_a_wrong_shard(client):
    key = (await client.put()).parts[0].data_id, 0
    shard = client.world.drives[0].disk.shards[key]
    wrong = bytes(len(shard.blocks[0][0]))
    shard.blocks[0] = wrong, block_crc(*key, 0, wrong)
    await client.get()


async def write_while_syncs_fail(client):
    for drive in client.world.drives[1:3]:
        drive.faults.fsync_fails = True
    (part,) = (await client.put()).parts
    assert (part.k, part.staged) == (3, 0b111001)
    await client.get()


async def read_beside_hung_drives(client):
    """Three drives are a read quorum, so the record must be found without the fourth shard."""
    await client.put()
    await trio.sleep(2)
    for drive in client.world.drives[3:]:
        drive.faults.hung = True
    with trio.move_on_after(0.8) as scope:
        found = await client.store.get(client.bucket, b"key", for_reading=True)
    if scope.cancelled_caught:
        raise ViolationError("the quorum waits for a shard")
    with pytest.raises(UnavailableError):
        await found.open(0, 1)


async def read_beside_a_slow_drive(client):
    await client.put()
    await trio.sleep(2)
    client.world.drives[0].faults.read_seconds = 0.5
    await client.get()
    if max([await client.get() for _ in range(10)]) > 1.5 * TRIP:
        raise ViolationError("reads wait for a slow drive")
    await trio.sleep(2)
    assert await client.get() > 1.5 * TRIP, "the drive gets no second chance"


RULES = {
    "shards that come with a record are verified": (
        in_world(read_a_wrong_shard),
        lambda: edited(decode_small, "piece.is_right(digests, None)", "True"),
        "I13",
    ),
    "a shard is confirmed only when it is durable": (
        in_world(write_while_syncs_fail),
        lambda: edited(drive_requests._store_small, "rpc.pack_error(error, drive.state)", ""),
        "I4",
    ),
    "a refused shard does not count": (
        in_world(write_while_syncs_fail),
        lambda: edited(store_small_shard, "answer.failure is not None", "False"),
        "I4",
    ),
    "a quorum does not wait long for shards": (
        in_world(read_beside_hung_drives),
        lambda: edited(QuorumQuery._hedge, "self._wanted = self.needed", "pass"),
        "waits for a shard",
    ),
    "a slow drive is asked last": (
        in_world(read_beside_a_slow_drive),
        lambda: edited(SlowDrives.find, "not entries", "True"),
        "a slow drive",
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("rule", RULES)
def test_the_rule_holds_and_its_mutant_is_caught(rule):
    scenario, mutant, output = RULES[rule]
    simulate(scenario, seed=0)
    with mutant():
        find_violation(scenario, [0], output)
