"""A scan ends within its period, and the drive never claims more than it has checked."""

import itertools
import random

import msgspec
from hypothesis import given, strategies as st

from cluster.base.ids import DataId
from cluster.healing.scrubber.progress import EARLY_SHARDS, LATE_SHARDS, OVER, ROWS, ScrubCheckpoint

DAY = 86_400_000
PERIOD = 7 * DAY


def data_id(number):
    return DataId(number.to_bytes(16, "big"))


def scan(plan, sizes, now, checked, *, delays=lambda: 0):
    """Simulates a scan over shards of these sizes, as Scrubber would run it but without a disk."""
    origin = int.from_bytes(plan.origin, "big")
    numbers = sorted(sizes)
    phases = [
        (LATE_SHARDS, [n for n in numbers if n > origin]),
        (EARLY_SHARDS, [n for n in numbers if n <= origin]),
    ]
    left = sum(sizes.values())
    plan.total = left
    plan.reach((LATE_SHARDS, plan.origin), now)
    for phase, some in phases:
        for number in some:
            now += delays()
            checked[number] = now
            left -= sizes[number]
            plan.done += sizes[number]
            now += int(plan.spacing_seconds(sizes[number], now, PERIOD) * 1000)
            if plan.reach((phase, data_id(number)), now):
                plan.total = plan.done + left
            claimed = plan.status(now, PERIOD).checked_ms
            assert claimed is None or claimed <= min(checked.values())
    plan.finish()
    return now


SIZES = st.dictionaries(st.integers(1, 10_000), st.integers(1, 1 << 30), min_size=1, max_size=60)


@given(SIZES, st.integers())
def test_a_scrub_takes_most_of_its_period_and_never_more(sizes, seed):
    plan, now, checked = ScrubCheckpoint(), 1, dict.fromkeys(sizes, 0)
    ends = data_id(min(sizes)), data_id(max(sizes))
    for _ in range(3):
        begun = now
        plan.begin(now, 0, ends, random.Random(seed))
        now = scan(plan, sizes, now, checked)
        assert now <= begun + 0.91 * PERIOD
        assert plan.status(now, PERIOD).checked_ms == begun
        now = max(now, plan.next_ms(PERIOD))
    assert plan.origin != bytes(16)


def test_a_large_amount_of_data_is_read_at_an_even_rate():
    sizes = dict.fromkeys(range(1, 1001), 1 << 20)
    plan, checked = ScrubCheckpoint(), dict.fromkeys(sizes, 0)
    plan.begin(0, 0, (data_id(1), data_id(1000)), random.Random(1))
    end = scan(plan, sizes, 0, checked)
    assert 0.89 * PERIOD < end < 0.91 * PERIOD
    times = sorted(checked.values())
    assert max(b - a for a, b in itertools.pairwise(times)) < 2 * PERIOD / 1000
    again = PERIOD
    plan.begin(again, 0, (data_id(1), data_id(1000)), random.Random(1))
    scan(plan, sizes, again, checked)
    oldest = plan.status(again, PERIOD).checked_ms
    assert oldest == again


def test_a_scrub_catches_up_after_lost_days():
    sizes = dict.fromkeys(range(1, 101), 1 << 20)
    plan = ScrubCheckpoint()
    plan.begin(0, 0, (data_id(1), data_id(100)), random.Random(1))
    stops = iter([0] * 50 + [2 * DAY] + [0] * 50)
    assert scan(plan, sizes, 0, dict.fromkeys(sizes, 0), delays=lambda: next(stops)) < 0.91 * PERIOD


def test_a_requested_scrub_does_not_wait():
    plan = ScrubCheckpoint(total=1000)
    plan.begin(5, 1, None, random.Random(1))
    plan.total = 1000
    assert plan.is_urgent
    assert plan.spacing_seconds(10, 6, PERIOD) == 0
    plan.finish()
    plan.begin(7, 1, None, random.Random(1))
    assert not plan.is_urgent


def test_a_new_drive_has_nothing_to_check():
    plan = ScrubCheckpoint()
    plan.begin(5, 0, None, random.Random(1))
    assert plan.status(9, PERIOD).checked_ms == 5


def test_the_plan_is_stored_as_a_whole():
    plan = ScrubCheckpoint()
    plan.begin(5, 3, (data_id(1), data_id(9)), random.Random(1))
    plan.total, plan.done = 100, 50
    plan.reach((ROWS, b"row"), 9)
    again = msgspec.msgpack.decode(msgspec.msgpack.encode(plan), type=ScrubCheckpoint)
    assert again == plan
    assert plan.cursor[0] < OVER


def test_a_scrub_that_a_wrong_clock_has_dated_in_the_future_delays_no_other():
    plan, now = ScrubCheckpoint(), 100 * DAY
    plan.begin(now + 3650 * DAY, 0, None, random.Random(1))
    plan.finish()
    plan.limit_to(now)
    assert now < plan.next_ms(PERIOD) < now + DAY
    assert plan.status(now, PERIOD).checked_ms == now
