"""What a single node concludes from its clock across corrections and restarts."""

import json
from random import Random

import pytest
import trio

from cluster.base.clock import HybridClock
from cluster.base.clock_history import MAX_CHANGES, ClockHistory
from cluster.base.clock_trust import ClockReading
from cluster.node.clock_watch import ClockWatch
from tests.support.sim.cluster import NODES
from tests.support.sim.run import SimRuntime
from tests.support.topology.layouts import make_layout

HOUR, DAY = 3_600_000, 86_400_000
TODAY = 1_800_000_000_000
LAYOUT = make_layout(3, 2, 4, 2)


class Machine:
    """A machine whose real date is `real_ms`, and whose node has a state directory."""

    def __init__(self, directory):
        self.file = directory / "clock-jump.json"
        self.real_ms = TODAY
        self.writes = []  # the hybrid time and the real date of each
        self.peers = {}  # the readings of their clocks

    async def start(self, *, after_ms=0, error_ms=0, last_use_ms=0):
        self.real_ms += after_ms
        self.runtime = SimRuntime(Random(1))
        self.runtime.offset_ms = self.real_ms + error_ms - self.runtime.steady_ms()
        self.hybrid = HybridClock(self.runtime.steady_ms, 1)
        self.watch = ClockWatch(NODES[0], lambda: LAYOUT, self.peers.get, self.hybrid, self.runtime)
        await self.watch.persist_in(self.file, last_use_ms)

    async def run(self, duration_ms=0):
        """Lets time pass, and the node poll its clock."""
        self.real_ms += duration_ms
        self.runtime.offset_ms += duration_ms
        await self.watch._store()

    async def set_clock(self, error_ms=0):
        self.runtime.jumped_ms += self.real_ms + error_ms - self.runtime.wall_ms()
        await self.run()

    def write(self):
        self.writes.append((self.hybrid.tick().hlc, self.real_ms))

    @property
    def jumped_ms(self):
        return self.watch.own().jumped_ms

    @property
    def lag_ms(self):
        """How far the date by which periods end is behind the real one."""
        return self.real_ms - self.watch.verdict().earliest_ms(self.runtime.wall_ms())

    async def hear(self, *downtimes_ms):
        """Lets the node poll peers that have its time."""
        offset_ms = self.watch.own().offset_ms
        for peer, downtime_ms in zip(NODES[1:], downtimes_ms, strict=False):
            self.peers[peer] = ClockReading(offset_ms, downtime_ms=downtime_ms)
        with trio.move_on_after(5):
            await self.watch.run(lambda: None)

    def delays_ms(self):
        """Returns how much later than its real date each write is dated."""
        history = self.watch.history()
        return [history.latest_date_ms(hybrid_ms) - real_ms for hybrid_ms, real_ms in self.writes]


@pytest.fixture
async def machine(tmp_path, autojump_clock):
    made = Machine(tmp_path)
    await made.start()
    return made


def about(ms):
    return pytest.approx(ms, abs=2000)


@pytest.mark.parametrize("boots_in_1970", [False, True])
@pytest.mark.parametrize("off_ms", [HOUR, 60 * DAY])
async def test_a_correction_at_boot_is_in_doubt_for_as_long_as_the_downtime(
    machine, off_ms, boots_in_1970
):
    error_ms = -TODAY - off_ms if boots_in_1970 else -off_ms
    await machine.start(after_ms=off_ms, error_ms=error_ms)
    assert (machine.jumped_ms < 0) is boots_in_1970
    await machine.set_clock()
    await machine.start(after_ms=off_ms // 2)
    assert machine.jumped_ms == about(off_ms)
    await machine.run(off_ms // 2 + 1000)
    assert machine.jumped_ms == 0


@pytest.mark.parametrize("boots_in_1970", [False, True])
async def test_corrections_at_every_boot_do_not_add_up(machine, boots_in_1970):
    for _ in range(30):
        error_ms = -machine.real_ms if boots_in_1970 else -16 * HOUR
        await machine.start(after_ms=16 * HOUR, error_ms=error_ms)
        await machine.run(1000)
        machine.write()
        await machine.set_clock()
        await machine.run(8 * HOUR)
        assert machine.jumped_ms <= 32 * HOUR
    assert machine.delays_ms() == [about(0)] * 30


@pytest.mark.parametrize("stopped_ms", [0, HOUR, 12 * HOUR])
async def test_a_jump_that_is_undone_while_the_node_is_stopped_leaves_no_doubt(machine, stopped_ms):
    await machine.set_clock(2 * HOUR)
    await machine.start(after_ms=stopped_ms)
    assert machine.jumped_ms == 0


async def test_a_wrong_jump_outlasts_restarts_and_a_boot_in_1970(machine):
    await machine.set_clock(400 * DAY)
    await machine.start(after_ms=DAY, error_ms=400 * DAY)
    assert machine.jumped_ms == about(400 * DAY)
    await machine.start(error_ms=-machine.real_ms)
    await machine.set_clock(400 * DAY)
    assert machine.jumped_ms == about(400 * DAY)


async def test_a_start_before_the_last_known_date_is_a_backward_jump(machine):
    await machine.start(error_ms=-100 * DAY)
    await machine.start(error_ms=-100 * DAY)
    assert machine.jumped_ms == about(-100 * DAY)
    await machine.run(HOUR)
    assert machine.jumped_ms == 0


@pytest.mark.parametrize(("jumped_ms", "expected_ms"), [(DAY, DAY), (TODAY - HOUR, 0)])
async def test_a_jump_that_version_1_3_has_stored_is_kept(machine, jumped_ms, expected_ms):
    machine.file.write_text(json.dumps({"wall_ms": TODAY, "jumped_ms": jumped_ms}))
    await machine.start(after_ms=HOUR)
    assert machine.jumped_ms == expected_ms


@pytest.mark.parametrize("restarts_first", [False, True])
@pytest.mark.parametrize("errors_ms", [[0], [-30 * DAY, 0], [3650 * DAY, 0]])
async def test_a_write_before_the_correction_keeps_its_real_date(
    machine, errors_ms, restarts_first
):
    await machine.start(after_ms=60 * DAY, error_ms=-60 * DAY)
    await machine.run(1000)
    machine.write()
    if restarts_first:
        await machine.start(after_ms=1000, error_ms=-60 * DAY)
    for error_ms in errors_ms:
        await machine.run(1000)
        await machine.set_clock(error_ms)
    await machine.start(after_ms=DAY)
    await machine.start(after_ms=DAY, error_ms=400 * DAY)
    await machine.set_clock()
    await machine.run(HOUR)
    await machine.start(after_ms=DAY)
    assert machine.delays_ms() == [about(0)]


@pytest.mark.parametrize("is_first_start", [False, True])
async def test_a_write_in_1970_keeps_its_date_if_the_clock_is_set_while_the_node_is_stopped(
    machine, is_first_start
):
    if is_first_start:
        machine.file.unlink()
    await machine.start(after_ms=60 * DAY, error_ms=-TODAY - 60 * DAY)
    await machine.run(1000)
    machine.write()
    await machine.start(after_ms=HOUR)
    assert machine.delays_ms() == [about(0)]


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_wrong_jump_that_is_undone_delays_no_expiry(machine, restarts):
    machine.write()
    await machine.run(DAY)
    await machine.set_clock(3650 * DAY)
    if restarts:
        await machine.start(error_ms=3650 * DAY)
    await machine.set_clock()
    assert machine.jumped_ms == 0
    assert machine.delays_ms() == [about(0)]
    assert machine.watch.history().skipped_ms(0) == 0


async def test_a_stopping_node_stores_a_jump_that_it_has_not_polled(machine):
    with trio.move_on_after(0):
        machine.runtime.jumped_ms = DAY
        await machine.watch.run(lambda: None)
    await machine.start(after_ms=1000, error_ms=DAY)
    assert machine.jumped_ms == about(DAY)


@pytest.mark.parametrize("error_ms", [60_000, HOUR, 400 * DAY])
async def test_a_boot_with_a_clock_that_is_ahead_ends_no_period(machine, error_ms):
    await machine.start(error_ms=error_ms)
    assert machine.lag_ms == about(0)
    await machine.run(error_ms // 2)
    await machine.watch.store_now()
    await machine.start(error_ms=error_ms)
    assert machine.lag_ms == about(0)


@pytest.mark.parametrize("boots_ahead", [False, True])
async def test_a_second_wrong_date_does_not_confirm_the_first(machine, boots_ahead):
    if boots_ahead:
        await machine.start(error_ms=400 * DAY)
    else:
        await machine.set_clock(400 * DAY)
    await machine.start(error_ms=900 * DAY)
    assert machine.lag_ms == about(0)


async def test_a_wrong_boot_stays_in_doubt_as_far_as_it_is_not_corrected(machine):
    await machine.start(error_ms=400 * DAY)
    for error_ms in 399 * DAY, 0:
        await machine.start(error_ms=error_ms)
        await machine.run(HOUR)
        assert machine.lag_ms == about(0)
    assert not machine.watch.verdict().doubt


async def test_a_node_without_its_file_counts_the_downtime_from_its_drives(machine):
    machine.file.unlink()
    await machine.start(error_ms=400 * DAY, last_use_ms=TODAY)
    assert machine.lag_ms == about(0)


@pytest.mark.parametrize(("stopped_ms", "is_reported"), [(20 * HOUR, False), (3 * DAY, True)])
async def test_a_downtime_delays_periods_for_as_long_as_it_was(machine, stopped_ms, is_reported):
    await machine.start(after_ms=stopped_ms)
    assert machine.lag_ms == about(stopped_ms)
    assert ("accept-clock" in machine.watch.verdict().doubt) is is_reported
    await machine.run(stopped_ms + 1000)
    assert machine.lag_ms == about(0)


async def test_a_machine_that_is_off_every_night_lags_by_one_night(machine):
    for _ in range(30):
        await machine.start(after_ms=20 * HOUR)
        assert (machine.lag_ms, machine.watch.verdict().doubt) == (about(20 * HOUR), "")
        await machine.run(4 * HOUR)


@pytest.mark.parametrize("stopped_ms", [160 * HOUR, 31 * DAY])
async def test_a_machine_that_runs_weekly_or_monthly_lags_by_one_downtime(machine, stopped_ms):
    for _ in range(12):
        await machine.start(after_ms=stopped_ms)
        assert machine.lag_ms == about(stopped_ms)
        await machine.run(8 * HOUR)


async def test_weekly_starts_confirm_a_wrong_date_no_sooner_than_running_would(machine):
    await machine.start(error_ms=400 * DAY)
    for _ in range(50):
        await machine.start(after_ms=7 * DAY, error_ms=400 * DAY)
        assert machine.lag_ms >= 0


async def test_a_clock_that_is_set_back_into_a_downtime_has_jumped_back(machine):
    await machine.start(after_ms=60 * DAY)
    await machine.set_clock(-DAY)
    assert machine.jumped_ms == about(-DAY)


async def test_the_operator_confirms_a_downtime_for_good(machine):
    await machine.start(after_ms=3 * DAY)
    await machine.watch.accept()
    await machine.start()
    assert machine.lag_ms == about(0)


@pytest.mark.parametrize(
    ("downtimes_ms", "lag_ms"),
    [((0, 0), 0), ((0,), DAY), ((0, DAY), DAY), ((None, None), DAY)],
)
async def test_only_a_majority_that_has_kept_running_confirms_a_downtime(
    machine, downtimes_ms, lag_ms
):
    await machine.start(after_ms=DAY)
    await machine.hear(*downtimes_ms)
    assert machine.watch.verdict().ahead_ms == about(lag_ms)


@pytest.mark.parametrize(("downtimes_ms", "lag_ms"), [((DAY, DAY), DAY), ((DAY, 0), 0)])
async def test_a_new_node_shares_the_downtime_of_the_majority(machine, downtimes_ms, lag_ms):
    await machine.hear(*downtimes_ms)
    assert machine.watch.verdict().ahead_ms == lag_ms


def test_a_full_history_forgets_its_smallest_changes():
    history = ClockHistory()
    history.observe(TODAY, TODAY)
    for number in range(1, 2 * MAX_CHANGES):
        hybrid_ms = TODAY + number * HOUR
        history.observe(hybrid_ms, hybrid_ms + 60 * DAY + number % 2 * 60_000)
    assert len(history.changes) == MAX_CHANGES
    assert history.latest_date_ms(TODAY) >= TODAY + 60 * DAY
