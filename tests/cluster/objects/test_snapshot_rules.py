"""The pure rules of snapshots: their names, their schedules, and which generations they need."""

import pytest
from hypothesis import given, strategies as st

from cluster.objects.model import BucketSummary, Rewind, Schedule, Snapshot, SnapshotKind
from cluster.objects.snapshot_names import parse_readable_name, readable_name
from cluster.objects.snapshots.schedules import is_due, list_ended
from cluster.register.snapshots import Keeping
from s3.protocol.names import is_bucket_name

HOUR = 3_600_000
DAY = 24 * HOUR
MONDAY = 20_003 * DAY


def follow(schedule, times):
    """Returns the times of the snapshots that remain after a schedule was followed at each of these times."""
    taken = []
    for generation, now in enumerate(MONDAY + time for time in times):
        if is_due(schedule, taken, now):
            taken.append(Snapshot(generation, "", now, SnapshotKind.SCHEDULED))
        ended = list_ended(schedule, taken, now)
        taken = [snapshot for snapshot in taken if snapshot not in ended]
    return [snapshot.created_ms - MONDAY for snapshot in taken]


@pytest.mark.parametrize(
    ("schedule", "times", "remaining"),
    [
        pytest.param(Schedule(), [0, DAY], [], id="none"),
        pytest.param(Schedule(hourly=2), range(5, 3 * HOUR, HOUR // 4), [HOUR + 5, 2 * HOUR + 5], id="first of each"),
        pytest.param(
            Schedule(hourly=2, daily=2, weekly=2),
            range(0, 15 * DAY + 3 * HOUR, HOUR),
            [7 * DAY, 14 * DAY, 15 * DAY, 15 * DAY + HOUR, 15 * DAY + 2 * HOUR],
            id="three periods",
        ),
        pytest.param(Schedule(daily=3), [0, DAY, 400 * DAY], [0, DAY, 400 * DAY], id="downtime"),
        pytest.param(Schedule(daily=2), [0, DAY, -200 * DAY, DAY + HOUR], [0, DAY], id="a clock that was behind"),
    ],
)  # fmt: skip
def test_a_schedule_keeps_the_first_snapshot_of_each_period_that_has_one(
    schedule, times, remaining
):
    assert follow(schedule, times) == remaining


def test_a_snapshot_from_a_clock_that_is_ahead_pushes_no_other_out():
    taken = [Snapshot(day, "", day * DAY, SnapshotKind.SCHEDULED) for day in (1, 2, 9000)]
    assert list_ended(Schedule(daily=2), taken, 2 * DAY + HOUR) == []
    assert is_due(Schedule(daily=2), taken, 3 * DAY)


def test_a_schedule_spares_other_snapshots_and_those_that_an_undo_needs():
    old, target, new = (Snapshot(day, "", day * DAY, SnapshotKind.SCHEDULED) for day in (1, 2, 3))
    manual = Snapshot(0, "manual", 0)
    rewind = Rewind(planned=0, generation=target.generation)
    undo = Snapshot(4, "undo", 3 * DAY, SnapshotKind.TEMPORARY, 10 * DAY, rewind)
    taken = [manual, old, target, new, undo]
    assert list_ended(Schedule(daily=1), taken, 10 * DAY - 1) == [old]
    assert list_ended(Schedule(daily=1), taken, 10 * DAY) == [undo, old, target]
    assert list_ended(Schedule(), taken, 10 * DAY) == [undo]


@pytest.mark.parametrize(
    "name", ["abc", "a" * 63, "a" * 33 + ".b", "a" * 33 + "-b", "a.b-snapshot"]
)
@pytest.mark.parametrize("generation", [0, 9_999_999_999])
def test_a_readable_name_is_that_of_a_bucket_and_leads_back(name, generation):
    bucket = BucketSummary(name=name, bucket_id=bytes(range(16)), owner="", created_ms=0)
    readable = readable_name(bucket, Snapshot(generation, "", 0))
    parsed = parse_readable_name(readable)
    assert is_bucket_name(readable)
    assert (parsed.id_start, parsed.generation) == (bytes(range(4)), generation)
    assert name.startswith(parsed.stem)
    assert name == parsed.stem or parsed.may_be_cut


@given(st.sets(st.integers(0, 7)), st.integers(0, 8), st.integers(0, 8))
def test_a_version_is_needed_if_a_snapshot_lies_within_its_life(snapshots, born, ended):
    keeping = Keeping(8, tuple(sorted(snapshots)))
    assert keeping.needs(born, ended) == any(born <= one < ended for one in snapshots)
