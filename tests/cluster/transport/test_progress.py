"""Which bytes show that a peer is alive, and how long a late process waits for one."""

import math

import pytest
import trio

from cluster.base.timeouts import move_on_after_waiting
from cluster.transport.base import Traffic
from cluster.transport.dedicated.stream import DedicatedStream
from cluster.transport.progress import ByteCounts, shows_life
from tests.cluster.transport.relayed_nodes import over_relay
from tests.support.transport.calls import in_time
from tests.support.transport.networks import ONE, TWO, open_nodes
from tests.support.waiting import until

WAITING = {"is_in_flight": True, "is_backlogged": True}
CASES = {
    "idle": (ByteCounts(1, 1), ByteCounts(1, 1), False),
    "it sends": (ByteCounts(1, 1), ByteCounts(2, 1), True),
    "it answers": (ByteCounts(1, 1), ByteCounts(2, 2, is_in_flight=True), True),
    "it takes a backlog": (ByteCounts(1, 1, **WAITING), ByteCounts(1, 2, **WAITING), True),
    "its kernel takes a message": (ByteCounts(1, 1, is_in_flight=True), ByteCounts(1, 2), False),
    "its kernel fills its buffer": (ByteCounts(1, 1), ByteCounts(1, 9, **WAITING), False),
    "that buffer is full": (ByteCounts(1, 9, **WAITING), ByteCounts(1, 9, **WAITING), False),
    "it does not hear us": (ByteCounts(1, 1), ByteCounts(2, 1, is_in_flight=True), False),
    "the socket was closed": (ByteCounts(1, 1, **WAITING), ByteCounts(), False),
}


@pytest.mark.parametrize("case", CASES)
def test_signs_of_life(case):
    before, after, is_alive = CASES[case]
    assert shows_life(before, after) == is_alive


@pytest.mark.parametrize("prefer", ["quic", "tcp"])
@in_time
async def test_a_probe_tells_a_running_peer_from_a_silent_one(prefer):
    """The kernel of the silent relay still acknowledges TCP, as that of a stopped process does."""
    async with over_relay(prefer=prefer) as (nodes, relay):
        await nodes.connect()
        await until(lambda: nodes.one.probe(TWO) > -math.inf)
        relay.is_silent = True
        await trio.testing.wait_all_tasks_blocked(0.01)
        since = trio.current_time()
        for _ in range(5):
            assert nodes.one.probe(TWO) < since
            await trio.sleep(0.05)


@in_time
async def test_bytes_on_a_dedicated_connection_count_at_both_ends():
    async with open_nodes() as nodes:
        ours = None
        while not isinstance(ours, DedicatedStream):
            ours, theirs = await nodes.connect(Traffic.SHARDS, 1 << 30)
        nodes.nursery.start_soon(ours.send_pieces, [bytes(1 << 20)] * 1000)
        since = trio.current_time()
        for transport, peer in (nodes.one, TWO), (nodes.two, ONE):
            while transport._pool.poll_progress(peer, trio.current_time()) < since:
                await theirs.receive_some()


async def test_a_stall_of_this_process_does_not_use_up_a_timeout(autojump_clock):
    async with move_on_after_waiting(2):
        await trio.sleep(1)
        autojump_clock.jump(60)
        await trio.sleep_forever()
    assert trio.current_time() == pytest.approx(62, abs=0.1)
