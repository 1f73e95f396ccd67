"""Background work takes the time that clients leave, and at least as much as its backlog needs."""

import itertools
import math
from functools import partial

import attrs
import pytest
import trio

from cluster.drives.throttle import (
    LATE_SECONDS,
    LEAST_SHARE,
    TARGET_QUEUE_SECONDS,
    BackgroundSettings,
    BackgroundSwitch,
    CongestionControl,
    DriveLoad,
    Priority,
)

PIECE = 64  # bodies of garbage in a piece of work
IDLE, BUSY = 0.002, 0.002 + 2 * TARGET_QUEUE_SECONDS  # seconds that a commit takes


@attrs.define
class Drive:
    """A simulated drive that removes a batch of garbage in 20 ms, and gains `made` garbage bodies per second."""

    made: float = 0.0
    left: float = 0.0
    now: float = 0.0
    removed: int = 0
    control: CongestionControl = attrs.field(factory=CongestionControl)

    def run(self, seconds, commit):
        """Runs for some seconds, and returns how many bodies were removed per second."""
        end, before = self.now + seconds, self.removed
        while self.now < end:
            if self.left < PIECE:
                self._pass(1.0)
                continue
            self._pass(0.02)
            self.left -= PIECE
            self.removed += PIECE
            late = self.left / self.made if self.made else 0.0
            self._pass(0.02 * self.control.delay_factor(commit, late, self.now))
        return (self.removed - before) / seconds

    def _pass(self, seconds):
        self.now += seconds
        self.left += self.made * seconds


def test_an_idle_drive_works_all_the_time():
    drive = Drive(left=1e9)
    drive.run(5, IDLE)
    assert drive.run(10, IDLE) == pytest.approx(PIECE / 0.02, rel=0.01)


def test_client_latency_throttles_the_work_until_the_clients_are_gone():
    drive = Drive(left=1e9)
    drive.run(10, IDLE)
    drive.run(5, BUSY)
    assert drive.run(30, BUSY) < 2 * LEAST_SHARE * PIECE / 0.02
    drive.run(10, IDLE)
    assert drive.run(10, IDLE) == pytest.approx(PIECE / 0.02, rel=0.01)


@pytest.mark.parametrize("made", [10, 100, 1000, 3000])
def test_garbage_collection_keeps_up_with_clients_even_if_it_slows_them(made):
    drive = Drive(made=made)
    drive.run(1, IDLE)
    drive.run(300, BUSY)
    assert drive.run(300, BUSY) == pytest.approx(made, rel=0.05)
    assert drive.left < 3 * LATE_SECONDS * made


def test_an_old_backlog_that_does_not_grow_does_not_slow_clients():
    """After a day without power all garbage is a day late, and none of it is urgent."""
    control, now = CongestionControl(), 0.0
    control.delay_factor(IDLE, 86_400, now)
    for step in range(100):
        delay = 0.02 * control.delay_factor(BUSY, 86_400 - step, now)
    assert delay == pytest.approx(0.02 * (1 / LEAST_SHARE - 1))


def test_urgent_work_is_not_delayed():
    control = CongestionControl()
    for _ in range(10):
        delay = 0.02 * control.delay_factor(BUSY, math.inf, 0.0)
    assert delay == 0


def test_the_throttle_adapts_to_a_permanently_slower_disk_in_two_minutes():
    control = CongestionControl()
    control.delay_factor(IDLE, 0, 0.0)
    for now in range(200):
        delay = 0.02 * control.delay_factor(BUSY, 0, float(now))
    assert delay == 0


MIB = 1 << 20


class BusyNode:
    """A drive on a node whose clients never pause, and whose commits are slow after the first one."""

    def __init__(self, **settings):
        self.switch = BackgroundSwitch(BackgroundSettings(**settings))
        self.throttle, counter = self.switch.throttle(b"drive"), itertools.count(1)
        self.switch.count_waiting = lambda: 1.0
        self.throttle.load = lambda: DriveLoad(
            next(counter), 0, BUSY if trio.current_time() > 0.05 else IDLE
        )

    async def share_of_time(self, *priorities, late=0.0, moved=0):
        """Runs these kinds of work side by side for ten seconds. Returns the share of the time that each has worked."""
        worked = dict.fromkeys(priorities, 0.0)

        async def work(priority):
            while True:
                begun = trio.current_time()
                if priority is Priority.REPAIR:
                    async with self.throttle.repair_slot(MIB, moved):
                        await trio.sleep(0.01)
                else:
                    await trio.sleep(0.01)
                    await self.throttle.pause(priority, begun, moved=moved, late_seconds=late)
                worked[priority] += 0.001

        with trio.move_on_after(10):
            async with trio.open_nursery() as nursery:
                for priority in priorities:
                    nursery.start_soon(work, priority)
        return list(worked.values())


async def test_under_load_each_priority_keeps_its_share_whatever_else_runs(autojump_clock):
    shares = await BusyNode().share_of_time(*Priority)
    assert shares == pytest.approx([2 / 3, 1 / 3, 1 / 9, LEAST_SHARE, 1 / 3], rel=0.1)


async def test_an_overdue_scrub_runs_at_full_speed_under_load(autojump_clock):
    repair, scrub = await BusyNode().share_of_time(Priority.REPAIR, Priority.SCRUB, late=60.0)
    assert (repair, scrub) == pytest.approx((2 / 3, 1), rel=0.05)


async def test_all_kinds_of_work_share_the_speed_limit(autojump_clock):
    node = BusyNode(mib_per_second=5.0)
    shares = await node.share_of_time(Priority.REPAIR, Priority.SCRUB, moved=MIB)
    assert sum(shares) * 100 == pytest.approx(5.0, rel=0.05)  # pieces per second
    assert min(shares) > 0


async def test_the_delays_of_scrubbers_on_a_busy_node_do_not_overlap(autojump_clock):
    """Otherwise the work of many drives would add up."""
    switch = BackgroundSwitch(BackgroundSettings())
    async with trio.open_nursery() as nursery:
        for drive in (b"one", b"two"):
            switch.throttle(drive).load = lambda: DriveLoad(reads=1)
            nursery.start_soon(switch.throttle(drive).pause, Priority.SCRUB, -1.0)
    assert trio.current_time() == 6


async def most_at_once(throttle, size):
    """Returns how many of a hundred repairs ran at the same time."""
    running, most = 0, 0

    async def work():
        nonlocal running, most
        async with throttle.repair_slot(size):
            running += 1
            most = max(most, running)
            await trio.sleep(0.01)
            running -= 1

    async with trio.open_nursery() as nursery:
        for _ in range(100):
            nursery.start_soon(work)
    return most


@pytest.mark.parametrize(
    ("waiting", "chunks", "lookups"),
    [(0, 21, 64), (0.05, 21, 64), (1, 1, 4), (16, 4, 12), (1000, 21, 64)],
)
async def test_repairs_use_spare_capacity_or_at_least_their_share(
    autojump_clock, waiting, chunks, lookups
):
    switch = BackgroundSwitch(BackgroundSettings())
    switch.count_waiting = lambda: waiting
    assert await most_at_once(switch.throttle(), 4 * MIB) == chunks
    assert await most_at_once(switch.throttle(), 0) == lookups


async def test_a_cancelled_repair_frees_its_slot_in_the_window(autojump_clock):
    node = BusyNode()
    with trio.move_on_after(0.02):
        await most_at_once(node.throttle, MIB)
    assert not node.switch.is_repairing
    assert await most_at_once(node.throttle, 0) == 4


async def test_lifting_the_speed_limit_ends_the_wait_for_it(autojump_clock):
    node = BusyNode(mib_per_second=0.001)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(node.throttle.pause, Priority.REBALANCE, 0.0, moved=MIB))
        await trio.sleep(5)
        node.switch.apply(BackgroundSettings())
    async with node.throttle.repair_slot(MIB, MIB):
        assert trio.current_time() == 5


@pytest.mark.parametrize(
    ("settings", "waits", "is_reported"),
    [
        (None, True, False),
        (BackgroundSettings(), False, False),
        (BackgroundSettings(is_paused=True), True, True),
    ],
)
def test_work_that_waits_for_its_settings_is_not_reported_as_paused(settings, waits, is_reported):
    switch = BackgroundSwitch(settings)
    assert (switch.is_paused, switch.is_paused_by_operator) == (waits, is_reported)
