"""Which pods leave the Service while their guards cannot use the API server."""

import pytest

from ext.kubernetes.fence import ReadinessFence


@pytest.mark.parametrize(
    ("spares", "unready"),
    [
        (["c", "c"], ["c", "c"]),
        (["c", None, "c", "c"], ["c", "ac", "ac", "c"]),
        ([None, "b", "b"], ["ab", "ab", "b"]),
        (["c", "b"], ["c", "bc"]),
    ],
)
def test_no_pod_returns_before_another_has_had_time_to_leave(spares, unready):
    fences = {name: ReadinessFence(name) for name in "abc"}
    for number, (spare, expected) in enumerate(zip(spares, unready, strict=True)):
        found = [name for name in "abc" if fences[name].must_be_unready("abc", spare, 20 * number)]
        assert found == list(expected)


def test_a_pod_that_has_restarted_relies_on_no_other():
    assert ReadinessFence("c", stays_out=True).must_be_unready("abc", "a", 0)
