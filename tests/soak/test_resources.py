"""The verdict of the soak tells growth from noise and from caches that fill."""

import pytest

from tests.soak.resources import find_trend


@pytest.mark.parametrize(
    ("quantity", "values", "is_flat"),
    [
        ("memory (MiB)", [100 + min(minute, 20) for minute in range(44)], True),
        ("memory (MiB)", [100 + minute / 2 for minute in range(44)], False),
        ("descriptors", [50] * 41 + [90, 90, 50], True),
        ("descriptors", [50 + minute // 2 for minute in range(44)], False),
        ("threads", [30 - minute // 4 for minute in range(44)], True),
    ],
)
def test_only_lasting_growth_fails(quantity, values, is_flat):
    assert find_trend("node", quantity, values).is_flat == is_flat
