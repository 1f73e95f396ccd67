"""Many slow clients complete their transfers without delaying other clients."""

from random import Random

import attrs
import pytest
import trio

from cluster.base.requesters import Requester, on_behalf_of
from cluster.objects.read.source import object_source
from tests.sim.reading import read
from tests.sim.slow_clients import KI, MI, PAUSE, SETTINGS, Slow, run, take_slowly
from tests.support.sim.content import content, put_request

pytestmark = pytest.mark.sim


def phone(number):
    """Returns one of the clients that use the presigned URLs of an application."""
    return Requester("application", f"address {number}")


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
                with on_behalf_of(phone(number)):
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
                with on_behalf_of(phone(number)):
                    nursery.start_soon(store.put, bucket, b"slow%d" % number, slow)
                    nursery.start_soon(take_slowly, store, bucket, size, 100 * KI)
        alone = PAUSE * size / (100 * KI)
        assert trio.current_time() - begun < 3 * alone
        for number in range(clients):
            await read(store, bucket, b"slow%d" % number, size)
        assert store.context.buffers.used == store.context.uploads.incomplete.used == 0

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
