"""How much room a set has is known, whatever one of its drives does."""

from functools import partial

import attrs
import trio

from cluster.base.ids import DriveId
from cluster.base.supervision import Background
from cluster.drives.drive import DriveError, DriveState, DriveStatus, DriveUsage
from cluster.objects.free_space import MEASURED_SECONDS, FreeSpaceMeter


@attrs.define
class Drive:
    """Only its status is asked for."""

    free: int
    fails: bool = False
    hangs: bool = False
    asked: int = 0
    waiting: int = 0
    state = DriveState.ACTIVE

    async def status(self):
        self.asked += 1
        self.waiting += 1
        try:
            if self.hangs:
                await trio.sleep_forever()
            if self.fails:
                raise DriveError("worn out")
        finally:
            self.waiting -= 1
        usage = DriveUsage(total=100, free=self.free, available=self.free)
        return DriveStatus(
            drive=DriveId(bytes(16)), path="", set_id=0, position=0, state=self.state, reason="",
            usage=usage, missing_shards=0,
        )  # fmt: skip


async def test_a_drive_that_does_not_answer_hides_no_other_and_nobody_waits_for_it_for_ever(
    autojump_clock,
):
    hung = Drive(1, hangs=True)
    drives = [hung, Drive(2, fails=True), Drive(30), Drive(40)]
    meter = FreeSpaceMeter()
    async with trio.open_nursery() as nursery:
        ask = partial(meter.least, 0, drives, Background(nursery, print))
        assert ask() is None
        for _ in range(100):
            await trio.sleep(1)
            ask()
            assert hung.waiting <= 1
        assert 100 / MEASURED_SECONDS - 1 <= hung.asked <= 100 / MEASURED_SECONDS + 1
        assert ask() == 30
        nursery.cancel_scope.cancel()


async def test_the_rate_of_measurements_does_not_grow_with_the_number_of_sets(autojump_clock):
    drives, meter = [Drive(1) for _ in range(100)], FreeSpaceMeter()
    async with trio.open_nursery() as nursery:
        for _ in range(60):
            for set_id, drive in enumerate(drives):
                meter.least(set_id, [drive], Background(nursery, print))
            await trio.sleep(5)
    assert min(drive.asked for drive in drives) >= 2
    assert sum(drive.asked for drive in drives) <= len(drives) + 300
