"""On full or slow links, GETs take longer, but none fails and each shard is fetched once (ADR 32)."""

from functools import partial
from random import Random

import pytest
import trio

from cluster.base.supervision import run_together
from cluster.objects.settings import ObjectSettings
from cluster.rpc.drive import RemoteDrive
from tests.support.sim.content import put_request
from tests.support.sim.mutants import replaced
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, scripted_scenario

pytestmark = pytest.mark.sim
MI, RATE, KEYS = 1 << 20, 6e6, 3
SOCKET_BYTES = 64 << 10
long = partial(pytest.param, marks=pytest.mark.long)


class Downloads:
    """Clients whose responses share the link of their node with its shards."""

    def __init__(self, world, bucket, size):
        self.world, self._bucket, self._size = world, bucket, size
        self.longest_wait = 0.0  # for the store's next bytes

    @property
    def sent_bytes(self):
        """The bytes that all nodes have sent, to each other and to clients, since their links were first limited."""
        return sum(port.sent for port in self.world.network.uplinks.values())

    def limit(self, *slowdowns):
        for node, slowdown in zip(self.world.nodes, slowdowns, strict=True):
            self.world.network.limit(node, RATE / slowdown)

    async def run(self, clients, nodes=3):
        """Lets each client download an object. Returns the bytes that nodes were asked to send for each byte."""
        sizes, self.longest_wait = [], 0.0

        def count(usual):
            def read_blocks(drive, header, first, lengths, into=None):
                sizes.append(sum(lengths))
                return usual(drive, header, first, lengths, into)

            return read_blocks

        with replaced(RemoteDrive, "read_blocks", count):
            await run_together(*(partial(self._get, number, nodes) for number in range(clients)))
        return 1 + sum(sizes) / clients / self._size

    async def _get(self, number, nodes):
        await trio.sleep(number / 100)
        node, asked_at = self.world.nodes[number % nodes], trio.current_time()
        store = self.world.processes[node].store
        found = await store.get(self._bucket, b"%d" % (number // nodes % KEYS))
        reader = await found.open(0, self._size)
        while buffers := await reader.next():
            self.longest_wait = max(self.longest_wait, trio.current_time() - asked_at)
            size, sent = len(buffers[0][:SOCKET_BYTES]), trio.Event()
            reader.give_back([rest for rest in (buffers[0][size:], *buffers[1:]) if rest])
            port = self.world.network.uplinks[node]
            for at in range(0, size, port.packet_bytes):
                port.send(found, min(port.packet_bytes, size - at), lambda: None)
            port.send(found, 0, sent.set)
            await sent.wait()
            asked_at = trio.current_time()
        await reader.aclose()


def run(work, size, **settings):
    async def main(world):
        store = world.processes[world.nodes[0]].store
        bucket = await store.create_bucket("sim", "me", b"")
        for key in range(KEYS):
            await store.put(bucket, b"%d" % key, put_request((1, size), Random(1)))
        await trio.sleep(2)
        await work(Downloads(world, bucket, size))

    simulate(scripted_scenario(Plan(objects=ObjectSettings(**settings)), main, 1), seed=1)


@pytest.mark.parametrize(
    ("slowdown", "clients", "mib"),
    [(1, 6, 2), long(1, 300, 1), long(2, 40, 4), long(10, 40, 2), long(100, 6, 2)],
)
def test_a_get_fetches_only_the_shards_that_its_machine_lacks(slowdown, clients, mib):
    async def work(downloads):
        downloads.limit(slowdown, slowdown, slowdown)
        assert await downloads.run(clients) < 1.56
        assert downloads.longest_wait < 50

    run(work, mib * MI)


@pytest.mark.long
def test_readers_that_outnumber_the_buffers_do_not_evict_each_other():
    async def work(downloads):
        downloads.limit(10, 10, 10)
        assert await downloads.run(45) < 1.56

    run(work, MI // 2, buffer_budget=2 * MI)


@pytest.mark.parametrize("slowdown", [2, 10, 100])
@pytest.mark.long
def test_one_slow_link_does_not_set_the_pace_of_the_other_nodes(slowdown):
    """Until the slow link has been measured, it is asked for shards, which are then read from other nodes instead.

    The size of these requests is a matter of chance, and most of their bytes are never sent. So the first downloads
    are judged by the bytes that cross the links, and only later ones by the bytes that are requested.
    """
    clients = 12
    size = 2 * MI

    async def work(downloads):
        downloads.limit(1, 1, slowdown)
        await downloads.run(clients, nodes=2)
        assert downloads.longest_wait < 5
        assert downloads.sent_bytes < 1.7 * clients * size

        assert await downloads.run(clients, nodes=2) < 1.56
        assert downloads.longest_wait < 5

    run(work, size)


@pytest.mark.long
def test_a_shard_that_keeps_arriving_outlasts_all_timeouts():
    async def work(downloads):
        downloads.limit(0.001, 0.001, 0.001)
        for _ in range(5):
            await downloads.run(1)
        downloads.limit(200, 1, 1)
        assert await downloads.run(1) < 1.9
        assert downloads.longest_wait > 2 * ObjectSettings().stage_seconds

    run(work, 4 * MI)


@pytest.mark.long
@pytest.mark.parametrize("fault", ["hung drive", "dead peer"])
def test_a_fault_is_passed_over_on_full_links(fault):
    async def work(downloads):
        async def fail():
            await trio.sleep(0.5)
            if fault == "hung drive":
                world.drives_on(world.nodes[2])[0].faults.hung = True
            else:
                world.cut_off(world.nodes[2])

        world = downloads.world
        downloads.limit(1, 1, 1)
        await run_together(fail, partial(downloads.run, 8, nodes=2))
        assert downloads.longest_wait < 5

    run(work, 2 * MI)
