"""A world with gateways and without faults."""

import trio

from tests.sim.gateways import GatewayWorld
from tests.support.sim.cluster import NODES
from tests.support.sim.quiet import QuietWorld, quiet_world
from tests.support.sim.run import simulate

FIRST, SECOND, THIRD = NODES


class QuietGatewayWorld(GatewayWorld, QuietWorld):
    """Gateways without faults."""


def in_quiet_world(work):
    async def main(rng, trace):
        async with quiet_world(
            rng, trace, delay=0.001, commit=0.001, make_world=QuietGatewayWorld
        ) as found:
            with trio.fail_after(120):
                await work(*found)

    simulate(main, seed=1)
