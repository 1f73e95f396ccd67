"""A node that has stored a write soon stores the watermarks of its peers, although its pings rest (I42)."""

from random import Random

import pytest
import trio

from cluster.node.join.peer_watermarks import PeerWatermarks
from cluster.standing.witnesses import Witnesses
from tests.sim.quiet_moves import fill
from tests.support.restores.cells import UNNOTICED_SECONDS
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, scripted_scenario

pytestmark = pytest.mark.sim


class WitnessesInMemory(Witnesses):
    """Stores nothing in a file, because virtual time does not wait for threads."""

    async def store(self):
        pass


@pytest.mark.parametrize("idle_seconds", [31, 36, 41])  # three phases of the resting pings
def test_a_node_that_did_not_coordinate_a_write_becomes_its_witness_in_time(tmp_path, idle_seconds):
    async def work(world):
        stored = WitnessesInMemory(tmp_path, print, Random(1))
        world.nursery.start_soon(PeerWatermarks(stored).keep, world.processes[3].core)
        await trio.sleep(idle_seconds)
        await fill(world, 3, 20_000)  # through node 1
        written = {drive.drive_id: drive.watermark for drive in world.drives_on(2)}

        await trio.sleep(UNNOTICED_SECONDS)
        for drive, watermark in written.items():
            assert stored.peers[2][drive].durable >= watermark.durable

    simulate(scripted_scenario(Plan(), work, 1), seed=1)
