"""A world without faults, in which the test changes the layout."""

import trio

from tests.sim.changing import ChangingWorld
from tests.support.sim.cluster import NODES
from tests.support.sim.network import LinkSettings
from tests.support.sim.quiet import QuietWorld, quiet_world

FIRST, SECOND, THIRD = NODES


class QuietChanges(ChangingWorld):
    """Only the test changes the layout."""

    shares, layout_seconds = QuietWorld.shares, QuietWorld.layout_seconds

    async def cut_off_third(self):
        """Isolates the third node, and waits until no message to it is in flight."""
        for other in (FIRST, SECOND):
            self.network.partition(other, THIRD)
        await trio.sleep(LinkSettings().idle_seconds + 1)

    async def propose(self, change):
        core = self.processes[FIRST].core
        await core.agreement.propose(core.registers, change)


def quiet_changes(rng, trace):
    return quiet_world(rng, trace, delay=0.001, commit=0.001, make_world=QuietChanges)
