"""A link counts as the limit only while reads wait for it, and not for disks or processors."""

import pytest

from cluster.drives.inflow import Inflow

SIZE = 1 << 20


@pytest.mark.parametrize(
    ("disk_seconds", "link_seconds", "is_limited"),
    [
        pytest.param(0.001, [0.001], False, id="fast link"),
        pytest.param(0.001, [0.05, 0.05, 0.001], False, id="busy processors"),
        pytest.param(0.05, [0.009], False, id="busy hard disks behind 1 Gbit/s"),
        pytest.param(0.001, [0.009], True, id="fast disks behind 1 Gbit/s"),
        pytest.param(0.05, [0.2], True, id="slow link"),
    ],
)
def test_what_limits_reads(disk_seconds, link_seconds, is_limited):
    inflow, now = Inflow(), 0.0
    for seconds in link_seconds * 100:
        inflow.open_read(SIZE, now)
        begun, now = now + disk_seconds, now + disk_seconds + seconds
        inflow.begin_arrival(begun)
        inflow.note_bytes(SIZE, now)
        inflow.end_arrival(SIZE, begun, now)
        inflow.close_read(SIZE, now)
    assert inflow.is_limited == is_limited
    expected = (disk_seconds + link_seconds[0]) * is_limited
    assert inflow.predict_seconds(SIZE) == pytest.approx(expected)
