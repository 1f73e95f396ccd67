"""Clients that send and receive slowly."""

from random import Random

import trio

from cluster.objects.settings import ObjectSettings
from tests.support.sim.content import Bytes, content
from tests.support.sim.network import LinkSettings
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, scripted_scenario

KI, MI = 1 << 10, 1 << 20
PAUSE = 10  # a socket becomes ready only after much of its buffer has drained
SETTINGS = ObjectSettings(buffer_budget=16 * MI)
LINKS = LinkSettings(jitter=0.0, bandwidth=1e9)


def run(work, settings=SETTINGS, seed=1, nodes=6):
    """Runs `work` with a store of six drives and a bucket."""

    async def with_store(world):
        store = world.processes[world.nodes[0]].store
        bucket = await store.create_bucket("sim", "me", b"")
        await work(store, bucket)

    simulate(
        scripted_scenario(Plan(nodes=nodes, links=LINKS, objects=settings), with_store, seed),
        seed=seed,
    )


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
    data, allowance = bytearray(), step
    while buffers := await reader.next():
        unsent = []
        for buffer in buffers:
            data += buffer[:allowance]
            unsent += [buffer[allowance:]] if allowance < len(buffer) else []
            allowance = max(0, allowance - len(buffer))
        reader.give_back(unsent)
        del buffers, buffer, unsent
        if not allowance:
            await trio.sleep(PAUSE)
            allowance = step
    await reader.aclose()
    assert data == content((1, size))
