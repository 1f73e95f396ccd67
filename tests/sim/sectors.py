"""Clusters under their usual faults, whose drives also keep losing leaves of their indexes (I36).

Every drive may lose rows at the same time, as long as each key keeps a read quorum. In the end, all drives must have
all rows again.
"""

from functools import partial

import trio

from cluster.erasure.profile import Profile
from cluster.layout.partitions import SYSTEM
from cluster.layout.votes import voters_of
from cluster.register.anti_entropy import FIRST_ROW
from cluster.register.keys import AFTER_ALL, AFTER_SYSTEM
from tests.sim import moving
from tests.sim.moving import MovingWorld
from tests.support.sim import cluster
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import ClusterWorld

HEALING_SECONDS = 400


def abstains(drive, start=FIRST_ROW, stop=AFTER_ALL):
    """Whether the drive has a lost range or a corrupt row in [start, stop)."""
    index = drive.disk.index
    is_lost = index.losses.find_first(start, stop) is not None
    return is_lost or any(start <= row < stop for row in index.corrupt)


class LosesLeaves:
    """A mixin for worlds."""

    most_losers = 3  # of one object's row at a time
    has_lost = False

    def may_lose_system_rows(self):
        read = voters_of(self.newest_layout, SYSTEM).electorate.read
        return read.members.bit_count() > read.needed

    async def run_workload(self, *around):
        await super().run_workload(*around, self.lose_leaves)

    async def lose_leaves(self):
        while True:
            await trio.sleep(self.rng.choice([0.01, 0.1, 0.5, 1]))
            drive = self.rng.choice(self.oracle.drives)
            if rows := sorted(drive.disk.index.rows):
                first = self.rng.randrange(len(rows))
                self._lose(drive, rows[first : first + self.rng.choice([1, 1, 2, 8])])

    def _lose(self, drive, rows):
        index = drive.disk.index
        start = index.neighbours(rows[0])[0] or FIRST_ROW
        stop = index.neighbours(rows[-1])[1] or AFTER_ALL
        others = sum(abstains(one, start, stop) for one in self.oracle.drives if one is not drive)
        if others < (self.may_lose_system_rows() if start < AFTER_SYSTEM else self.most_losers):
            self.trace.log("lose", drive.drive_id.hex(), *rows)
            self.has_lost = True
            self.oracle.note_loss(drive, rows)
            index.lose(rows)
            if self.rng.random() < 0.7:
                drive.drop_caches()

    async def check(self, store):
        deadline = trio.current_time() + HEALING_SECONDS
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.collect)
            while left := [one.disk.index for one in self.oracle.drives if abstains(one)]:
                if trio.current_time() > deadline:
                    raise ViolationError(f"not healed: {[(i.losses, i.corrupt) for i in left]}")
                await trio.sleep(1)
            nursery.cancel_scope.cancel()
        await super().check(store)


class SectorWorld(LosesLeaves, ClusterWorld):
    """A store that keeps its shape."""


class MovingSectorWorld(LosesLeaves, MovingWorld):
    """A store whose partitions move. With 4+2, half of the seeds also destroy drives, but spare the system rows."""

    profiles = (Profile(4, 2), Profile(4, 2), Profile(2, 1))
    most_losers, damages_drives = 1, False

    def __init__(self, rng, nursery, trace, mutate=None):
        super().__init__(rng, nursery, trace, mutate)
        self.may_harm, self.checks_space = self.profile.m < 2 or rng.random() < 0.5, True

    def may_lose_system_rows(self):
        return self.may_harm and self._survives_a_loss(self.follow())

    @property
    def counts_exactly(self):
        return not self.has_lost

    async def check(self, store):
        await super().check(store)
        self.has_lost = False
        await self.check_static_bucket(store, moving.STILL)


scenario = partial(cluster.scenario, checks_space=True, make_world=SectorWorld)
moving_scenario = partial(moving.scenario, make_world=MovingSectorWorld)
