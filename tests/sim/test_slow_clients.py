"""Many slow clients complete their transfers without delaying other clients."""

from random import Random

import attrs
import pytest
import trio

from cluster.objects.read.source import object_source
from cluster.objects.settings import ObjectSettings
from tests.sim.content import Bytes, content, put_request
from tests.sim.network import LinkSettings
from tests.sim.run import simulate
from tests.sim.spread import Plan, in_a_spread
from tests.sim.test_reads import read

pytestmark = pytest.mark.sim
KI, MI = 1 << 10, 1 << 20
PAUSE = 10  # a socket becomes ready only after much of its buffer has drained
SETTINGS = ObjectSettings(buffer_budget=16 * MI)
LINKS = LinkSettings(jitter=0.0, bandwidth=1e9)


def run(work, settings=SETTINGS, seed=1):
    """Runs `work` with a store of six drives and a bucket."""

    async def with_store(world):
        store = world.lives[world.nodes[0]].store
        bucket = await store.create_bucket("sim", "me", b"")
        await work(store, bucket)

    simulate(in_a_spread(Plan(nodes=6, links=LINKS, objects=settings), with_store, seed), seed=seed)


class Slow(Bytes):
    """A body of which `burst` bytes come at once, and then `step` in every `PAUSE` seconds."""

    def __init__(self, data, burst, step):
        super().__init__(data, Random(1))
        self._burst, self._step, self._begun = burst, step, trio.current_time()

    async def readinto(self, buffer):
        while self.at < len(self.data):
            steps = int((trio.current_time() - self._begun) / PAUSE)
            arrived = self._burst + steps * self._step - self.at
            if arrived > 0:
                return await super().readinto(buffer[:arrived])
            await trio.sleep_until(self._begun + (steps + 1) * PAUSE + 0.001)
        return 0


async def take_slowly(store, bucket, size, step):
    """Reads an object as the server does for a client that takes `step` bytes per `PAUSE`."""
    found = await store.get(bucket, b"key")
    reader = await found.open(0, size)
    data, room = bytearray(), step
    while buffers := await reader.next():
        unsent = []
        for buffer in buffers:
            data += buffer[:room]
            unsent += [buffer[room:]] if room < len(buffer) else []
            room = max(0, room - len(buffer))
        reader.give_back(unsent)
        del buffers, buffer, unsent
        if not room:
            await trio.sleep(PAUSE)
            room = step
    await reader.aclose()
    assert data == content((1, size))


async def timed_requests(store, bucket, size):
    """Returns the highest latency of five reads and five writes."""
    times = []
    for number in range(5):
        begun = trio.current_time()
        await store.put(bucket, b"fast%d" % number, put_request((1, size), Random(1)))
        times.append(trio.current_time() - begun)
        begun = trio.current_time()
        await read(store, bucket, size=size)
        times.append(trio.current_time() - begun)
    return max(times)


@pytest.mark.long
@pytest.mark.parametrize("burst", [0, 300 * KI])
def test_slow_clients_do_not_delay_others(burst):
    size, clients = 16 * MI, 100

    async def work(store, bucket):
        await store.put(bucket, b"key", put_request((1, size), Random(1)))
        usual = await timed_requests(store, bucket, size)
        async with trio.open_nursery() as nursery:
            for number in range(clients):
                slow = put_request((1, size), Random(1), source=Slow(bytes(size), burst, 20 * KI))
                nursery.start_soon(store.put, bucket, b"slow%d" % number, slow)
                nursery.start_soon(take_slowly, store, bucket, size, 20 * KI)
            await trio.sleep(0.1)
            # The clients have not been classified as slow yet.
            assert await timed_requests(store, bucket, size) < usual + 1.5
            await trio.sleep(30)
            assert await timed_requests(store, bucket, size) < usual + 0.05
            nursery.cancel_scope.cancel()

    run(work)


@pytest.mark.long
def test_slow_clients_make_progress_concurrently():
    size, clients = 600 * KI, 40

    async def work(store, bucket):
        await store.put(bucket, b"key", put_request((1, size), Random(1)))
        begun = trio.current_time()
        async with trio.open_nursery() as nursery:
            for number in range(clients):
                slow = put_request(
                    (1, size), Random(1), source=Slow(content((1, size)), 0, 100 * KI)
                )
                nursery.start_soon(store.put, bucket, b"slow%d" % number, slow)
                nursery.start_soon(take_slowly, store, bucket, size, 100 * KI)
        alone = PAUSE * size / (100 * KI)
        assert trio.current_time() - begun < 3 * alone
        for number in range(clients):
            await read(store, bucket, b"slow%d" % number, size)
        assert store.context.buffers.used == store.context.slow_uploads.used == 0

    run(work, attrs.evolve(SETTINGS, buffer_budget=8 * MI))


@pytest.mark.long
def test_copies_share_a_small_budget():
    size, copies = 9 * MI, 8

    async def work(store, bucket):
        await store.put(bucket, b"key", put_request((1, size), Random(1)))

        async def copy(number):
            source = await object_source(await store.get(bucket, b"key"))
            await store.put(
                bucket, b"%d" % number, put_request((1, size), Random(1), source=source)
            )
            await source.aclose()

        with trio.fail_after(60):
            async with trio.open_nursery() as nursery:
                for number in range(copies):
                    nursery.start_soon(copy, number)
        for number in range(copies):
            await read(store, bucket, b"%d" % number, size)

    run(work, attrs.evolve(SETTINGS, buffer_budget=6 * MI))
