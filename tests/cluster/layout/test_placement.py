"""Bodies keep their parity where drives are full."""

from itertools import combinations

import pytest

from cluster.layout.quorum import data_shards, fewest_shards, needed_shards


@pytest.mark.parametrize(("k", "m"), [(1, 0), (1, 1), (2, 1), (2, 2), (3, 3), (4, 2), (5, 3)])
def test_a_body_placed_around_full_drives_keeps_the_fault_tolerance_of_its_code(k, m):
    n = k + m
    for full in range(n + 1):
        for away in range(n - full + 1):
            body_k = data_shards(k, m, live=n - full - away, full=full)
            if body_k is not None:
                holders = set(range(full, n))  # after those that were away have been repaired
                assert all(len(holders - set(lost)) >= body_k for lost in combinations(range(n), m))
                assert fewest_shards(k, n) <= needed_shards(body_k, k, n) <= n - full - away
    assert data_shards(k, m, live=n, full=0) == k


@pytest.mark.parametrize(("k", "m"), [(1, 1), (2, 1), (2, 2), (3, 3), (4, 2), (8, 4)])
def test_a_body_that_can_commit_has_no_more_data_shards_than_a_new_one_would_get(k, m):
    """So `TargetChoice.can_spare` may judge by the latter in mid-stream. Any other body is recoded."""
    n = k + m
    for full in range(k):
        for body_k in range(1, k - full + 1):
            for live in range(needed_shards(body_k, k, n), n - full + 1):
                assert body_k <= data_shards(k, m, live=live, full=full)
