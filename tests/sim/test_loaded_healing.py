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
@pytest.mark.parametrize("seed", [1, 4])
def test_a_move_over_a_slow_link_copies_shards_instead_of_rebuilding_them(seed):
    """A node gives up its first copy over a slow link, because it has yet to learn how long one takes.

    That costs the abandoned shard, and the four from which it is rebuilt. No later copy may be given up.

    That must also hold if the node makes fast copies between its own drives at the same time, as it does with seed 4.
    """
    shard_bytes = MIB
    fast = heal(move, [6, 6, 6, 6], count=24, size=4 * shard_bytes, limit=240, seed=seed)
    slow = heal(move, [6, 6, 6, 0.2], count=24, size=4 * shard_bytes, limit=240, seed=seed)
    assert fast.received_by_last > 3 * shard_bytes, "too few shards cross the slow link"
    assert slow.seconds < math.inf
    assert slow.sent - fast.sent < 6 * shard_bytes


@pytest.mark.long
@pytest.mark.parametrize(("work", "seconds"), [(repair, 11), (recode, 30)])
def test_background_work_gets_memory_beside_many_readers(work, seconds):
    seen = heal(work, [6] * 3, readers=150, budget=8 * MIB, limit=seconds)
    assert seen.seconds < seconds
    assert not seen.errors


@pytest.mark.long
@pytest.mark.parametrize("work", [repair, recode])
def test_background_work_ends_while_uploads_fill_the_links(work):
    seen = heal(work, [6] * 3, writers=150, limit=40)
    assert seen.seconds < 40
    assert not seen.errors


@pytest.mark.long
def test_a_move_gets_its_share_and_ends_while_uploads_fill_the_links():
    """Most of the shards that move belong to the uploads, so the duration says little about the share of the move.

    About 0.6 shards move for each upload. With a window that does not grow beside many clients, it is half as many.
    """
    seen = heal(move, [6] * 4, writers=150, limit=80)
    uploads = len(seen.took)
    assert seen.seconds < math.inf
    assert seen.shards > 0.45 * uploads
    assert not seen.errors
