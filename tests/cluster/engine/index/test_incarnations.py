"""A drive's history never contradicts a watermark that the drive itself has reported (ADR 18)."""

from random import Random

import pytest
import trio
from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.engine.index.incarnations import INCARNATIONS, MAX_INCARNATIONS
from cluster.layout.encoding import encode_layout
from cluster.layout.levels import FIRST_LEVEL, SECOND_LEVEL
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.run import SimRuntime, simulate
from tests.support.topology.layouts import make_layout


@pytest.mark.parametrize("seed", range(3))
def test_crashes_upgrades_and_absent_peers_cause_no_false_rollback_alarm(seed):
    async def scenario(rng, _trace):
        async with trio.open_nursery() as nursery:
            drive = MemoryDrive(DriveId(bytes(16)), SimRuntime(Random(seed)), nursery)
            reported = set()
            for epoch, level, steps in ((1, FIRST_LEVEL, 40), (2, SECOND_LEVEL, 800)):
                assert INCARNATIONS not in drive.disk.index.ctl
                layout = replace(make_layout(1, 6, 4, 2), epoch=epoch, feature_level=level)
                await drive.layout.keep(epoch, encode_layout(layout))
                for _ in range(steps):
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
