"""Tests how the reports of several processes about their writes are combined."""

from itertools import permutations

from cluster.objects.write_monitor import merge_left_out


def test_the_latest_write_that_left_out_a_drive_counts():
    for ages in permutations([(b"a", 900), (b"a", 0), (b"b", 5)]):
        assert merge_left_out(ages) == {b"a": 0, b"b": 5}
