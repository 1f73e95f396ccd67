"""A drive's history never contradicts a watermark that the drive itself has reported (ADR 18)."""

from random import Random

import pytest
import trio

from cluster.base.ids import DriveId
from cluster.engine.index.incarnations import INCARNATIONS, MAX_INCARNATIONS
from cluster.layout.encoding import encode_layout
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.run import SimRuntime, simulate
from tests.support.topology.layouts import make_layout


@pytest.mark.parametrize("seed", range(3))
def test_crashes_and_absent_peers_cause_no_false_rollback_alarm(seed):
    async def scenario(rng, _trace):
        async with trio.open_nursery() as nursery:
            drive = MemoryDrive(DriveId(bytes(16)), SimRuntime(Random(seed)), nursery)
            reported = set()
            assert INCARNATIONS not in drive.disk.index.ctl
            await drive.layout.keep(1, encode_layout(make_layout(1, 6, 4, 2)))
            for _ in range(800):
                match rng.choice(["ping", "ping", "commit", "wait", "wait", "crash"]):
                    case "ping":
                        reported.add(drive.incarnations.report())
                    case "commit":
                        drive._commits.schedule()
                    case "wait":
                        await trio.sleep(rng.choice([0.001, 0.01]))
                    case "crash":
                        drive.crash()
                        assert not any(map(drive.incarnations.find_rollback, reported))
            assert len(drive.incarnations.history) == MAX_INCARNATIONS + 1

    simulate(scenario, seed=seed)
