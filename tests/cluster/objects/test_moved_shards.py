"""A staged shard counts only if its drive has held the position ever since, or is still handing it over (I4)."""

from functools import partial

import pytest
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import UnavailableError
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.objects.write.moved_shards import without_replaced
from cluster.register.keys import object_row
from cluster.register.records import Part
from cluster.topology.changes.handover import begun, finished, switched
from cluster.topology.changes.positions import PositionRef, change_positions, completed, position_at
from tests.support.topology.layouts import drive_ref, make_layout, with_system_apart

ROW, FIRST = object_row(b"b" * 16, b"key"), PositionRef(0, 0)
START = replace(with_system_apart(make_layout(3, 2, 4, 2)), feature_level=SUPPORTED_LEVEL)
PART = Part(
    number=1, size=1, etag="", attributes=b"", data_id=bytes(16), intro=BALLOT_ZERO, codec="", reserved=0,
    k=4, m=2, block=1, staged=0b111111, digest_root=b"",
)  # fmt: skip


def hand_over(layout, new):
    """Returns the layouts in which the first position is designated, copying, switched, finished and completed."""
    old, epoch = position_at(layout, FIRST), layout.epoch
    layouts = [layout]
    for step in (
        lambda *_: replace(old, learner=new),
        begun,
        partial(switched, since=epoch + 2, synced=[old.drive]),
        partial(finished, epoch=epoch + 3, floors={old.drive: 1}),
        completed,
    ):
        layouts.append(change_positions(layouts[-1], {FIRST: step}))
    return layouts[1:]


def test_a_shard_on_the_old_drive_counts_until_the_handover_is_finished():
    _, copying, *later = hand_over(START, drive_ref(1, 50))
    staged = [without_replaced(PART, ROW, copying, one).staged for one in (copying, *later)]
    assert staged == [0b111111, 0b111111, 0b111110, 0b111110]


def test_a_shard_does_not_count_on_a_drive_that_has_lost_its_position_and_got_it_back():
    away = hand_over(START, drive_ref(1, 50))[-1]
    _, _, *back = hand_over(away, position_at(START, FIRST).ref)
    for layout in back:
        assert without_replaced(PART, ROW, START, layout).staged == 0b111110
        with pytest.raises(UnavailableError, match="replaced"):
            without_replaced(replace(PART, staged=0b011111), ROW, START, layout)
