"""Repairs, moves and recoding make progress on slow and on full links, and yield to clients there (ADR 90)."""

import math

import pytest

from tests.sim.loaded_healing import MIB, heal, move, recode, repair

pytestmark = pytest.mark.sim


def test_a_repair_leaves_a_client_its_share_of_a_full_link():
    seen = heal(repair, [6] * 3, readers=1)
    assert seen.seconds < 4  # 1.6 s without the client
    assert max(seen.took) < 0.8


@pytest.mark.long
def test_a_repair_over_a_slow_link_runs_at_its_rate():
    seen = heal(repair, [6, 6, 0.2], count=6, size=4 * MIB, limit=150)
    assert seen.seconds < 1.4 * 6 * 3 / 0.2  # three shards of each object cross the link


@pytest.mark.long
def test_recoding_waits_for_the_shards_behind_a_slow_link():
    assert heal(recode, [6, 6, 0.2], count=4, limit=30).seconds < 30


@pytest.mark.long
def test_a_move_over_a_slow_link_copies_shards_instead_of_rebuilding_them():
    fast, slow = (heal(move, [6, 6, 6, rate], size=4 * MIB, limit=120) for rate in (6, 0.2))
    assert slow.seconds < math.inf
    assert slow.sent < 1.5 * fast.sent


@pytest.mark.long
@pytest.mark.parametrize(("work", "seconds"), [(repair, 11), (recode, 30)])
def test_background_work_gets_memory_beside_many_readers(work, seconds):
    seen = heal(work, [6] * 3, readers=150, budget=8 * MIB, limit=seconds)
    assert seen.seconds < seconds
    assert not seen.errors


@pytest.mark.long
@pytest.mark.parametrize(("work", "nodes"), [(repair, 3), (move, 4), (recode, 3)])
def test_background_work_ends_while_uploads_fill_the_links(work, nodes):
    seen = heal(work, [6] * nodes, writers=150, limit=40)
    assert seen.seconds < 40
    assert not seen.errors
