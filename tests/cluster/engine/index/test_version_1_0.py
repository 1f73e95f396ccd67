"""A drive reports the set of a body's owner only if that set is known."""

from msgspec.structs import replace

from cluster.base.ids import BucketId, DataId
from cluster.engine.index.version_1_0 import BodySets, sets_of_bodies
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.register.holdings import Holdings
from cluster.register.keys import object_row
from tests.support.drives.memory.index import MemoryIndex
from tests.support.topology.layouts import make_layout

BODY = DataId(bytes(16))
OWNERS = {BODY: object_row(BucketId(b"b" * 16), b"key")}


def holdings_in(sets):
    layout = replace(make_layout(3, 2, 2, 1, sets=sets), feature_level=SUPPORTED_LEVEL)
    drive = layout.partitions[-1].positions[0].drive
    return Holdings.formatted_for(0, 0).under(drive, layout)


def test_in_a_store_with_one_set_every_owner_lives_there():
    assert sets_of_bodies(MemoryIndex(), holdings_in(sets=1), OWNERS) == {BODY: BodySets(0, 0)}


def test_a_drive_with_one_set_of_several_does_not_guess_the_set_of_an_owner_that_it_lacks():
    holdings = holdings_in(sets=2)
    assert not holdings.is_mixed
    assert sets_of_bodies(MemoryIndex(), holdings, OWNERS) == {}
