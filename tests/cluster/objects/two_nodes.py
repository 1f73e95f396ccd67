"""Two coordinators on the same drives."""

import functools

import trio

from tests.support.sim.run import simulate
from tests.support.sim.single_node import SingleNode


def with_two_nodes(test, seed=1):
    """A test in virtual time that gets two stores over the same drives."""

    @functools.wraps(test)
    def run():
        async def main(rng, trace):
            async with trio.open_nursery() as nursery:
                world = SingleNode(rng, nursery, trace)
                stores = [world.coordinator(nursery) for _ in range(2)]
                await test(*stores)
                nursery.cancel_scope.cancel()

        simulate(main, seed=seed, limit=100_000)

    del run.__wrapped__  # pytest takes its arguments for fixtures
    return run
