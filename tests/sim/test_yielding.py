"""Background work yields to clients that wait for the store, on any node and in any process, and to no others."""

from random import Random

import pytest
import trio
from msgspec.structs import replace

from cluster.drives.throttle import LIGHT_WAITING
from tests.sim.quiet_gateways import FIRST, SECOND, in_quiet_world
from tests.sim.slow_clients import MI, Slow, run, take_slowly
from tests.support.sim.content import content, put_request

pytestmark = pytest.mark.sim


@pytest.mark.long
def test_a_node_yields_to_a_busy_client_of_another_node_but_not_to_a_light_one():
    async def work(world, bucket):
        switch, store = (
            world.processes[FIRST].core.background.switch,
            world.gateways[SECOND, 0].store,
        )
        while switch.contention < 1:
            await store.put(bucket, b"key", put_request((1, 100), Random(1)))
        for _ in range(10):
            await trio.sleep(0.5)
            await world.processes[FIRST].core.store.get(bucket, b"key")
        assert switch.contention == 0

    in_quiet_world(work)


def test_a_request_that_waits_for_its_client_is_no_contention():
    async def work(store, bucket):
        request = put_request((1, MI), Random(1))
        await store.put(bucket, b"key", replace(request, source=Slow(content((1, MI)), 0, MI // 3)))
        assert 0 < store.context.wait_meter.average() < LIGHT_WAITING
        await take_slowly(store, bucket, MI, MI // 3)
        assert store.context.wait_meter.average() < LIGHT_WAITING

    run(work, nodes=1)
