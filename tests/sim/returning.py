"""The cluster under its usual faults, in which any number of drives also fail for a while and are opened again."""

import trio

from cluster.drives.drive import DriveState
from tests.support.sim.cluster import ClusterWorld


class ReturningWorld(ClusterWorld):
    """A cluster whose disks keep synced data, so that every failed drive can be reopened."""

    damages_drives = False
    returned = 0

    async def outages(self):
        while True:
            await trio.sleep(self.rng.uniform(0.2, 3))
            drives = self.rng.sample(self.drives, self.rng.choice([1, 3, len(self.drives)]))
            is_hang = self.rng.random() < 0.5
            self.trace.log("outage", "hang" if is_hang else "errors", len(drives))
            try:
                for drive in drives:
                    if is_hang:
                        drive.fail("a commit hung")
                    else:
                        drive.faults.fsync_fails = True
                await trio.sleep(self._how_long())
            finally:
                for drive in drives:
                    drive.faults.fsync_fails = False
                    if drive.state is DriveState.FAULTY:
                        drive.reopen()
                        self.returned += 1


async def scenario(rng, trace):
    """Runs clients under faults and drive outages, then ends the faults and checks the store."""
    async with trio.open_nursery() as nursery:
        world = ReturningWorld(rng, nursery, trace)
        with world.extremes.applied():
            await world.settle()
            await world.run_workload(
                world.chaos, world.outages, world.collect, world.check_periodically
            )
            await trio.sleep(4)
            assert all(drive.state is DriveState.ACTIVE for drive in world.drives)
            await world.check(world.processes[rng.choice(world.nodes)].store)
            nursery.cancel_scope.cancel()
    return world
