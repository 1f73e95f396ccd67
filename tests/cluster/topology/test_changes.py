"""The result and the refusals of each change of the layout."""

import pytest
from msgspec.structs import replace

from cluster.base.clock import floor_at
from cluster.base.ids import NodeId
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.layout.partitions import SYSTEM, Partition
from cluster.register.holdings import Holdings
from cluster.topology.changes.members import add_node, remove_node, set_node_state
from cluster.topology.changes.positions import Evidence, PositionRef, begin_replacement
from cluster.topology.changes.refusals import (
    ChangeInFlightError,
    DataLossError,
    DriveInUseError,
    LayoutRefusedError,
    NotAdoptedError,
    NotInLayoutError,
    NotSyncedError,
    StillInUseError,
    TooFewRemainError,
    TooManyPositionsError,
    WrongStepError,
)
from cluster.topology.changes.stalls import is_in_the_way
from cluster.topology.changes.system_set import (
    begin_system_change,
    cancel_system_change,
    choose_system_drives,
    finish_system_change,
    switch_system_set,
)
from tests.support.topology.layouts import (
    activate,
    complete_data,
    drive_ref,
    make_layout,
    with_system_apart,
)

LAYOUT = make_layout(6, 1, 4, 2)  # Qw 4, Qr 3
FIRST, SECOND, THIRD = PositionRef(0, 0), PositionRef(0, 1), PositionRef(0, 2)
NEW, OTHER, MORE = drive_ref(1, 7), drive_ref(2, 7), drive_ref(3, 7)


def at(layout, place):
    return layout.partition(place.partition).positions[place.position]


def evidence(layout, new, sources, *, hold=(), epoch=None, gone=()):
    """Evidence that the new drive copied `sources` at this epoch, and that `hold` have adopted it, too."""
    epoch = epoch or layout.epoch
    drives = [s.drive for s in sources]
    return Evidence(
        epochs=dict.fromkeys([*drives, *(s.drive for s in hold)], epoch),
        synced={new.drive: drives},
        gone=[s.drive for s in gone],
    )


# -- replacing


def test_a_replaced_drive_rebuilds_then_votes_then_is_complete():
    rebuilding = begin_replacement(LAYOUT, FIRST, NEW)
    position = at(rebuilding, FIRST)
    assert (rebuilding.epoch, position.ref, position.previous) == (2, NEW, drive_ref(1, 0))
    assert (position.voting, position.data_complete, position.since, position.vote_since) == (
        False,
        False,
        2,
        2,
    )
    others = [drive_ref(i, 0) for i in (2, 3, 4, 5)]
    voting = activate(rebuilding, FIRST, evidence(rebuilding, NEW, others))
    position = at(voting, FIRST)
    assert (voting.epoch, position.voting, position.data_complete, position.vote_since) == (
        3,
        True,
        False,
        3,
    )
    assert position.previous == drive_ref(1, 0)  # still a source of shards
    whole = complete_data(voting, FIRST)
    assert (at(whole, FIRST).data_complete, at(whole, FIRST).previous) == (True, None)


def test_activation_needs_rows_of_a_read_quorum_that_had_adopted_the_epoch():
    rebuilding = begin_replacement(LAYOUT, FIRST, NEW)
    many = [drive_ref(i, 0) for i in (2, 3, 4, 5)]
    with pytest.raises(NotSyncedError, match="2 other drives, and needs those of 3"):
        activate(rebuilding, FIRST, evidence(rebuilding, NEW, many[:2], hold=many))
    with pytest.raises(NotSyncedError):
        activate(rebuilding, FIRST, evidence(rebuilding, NEW, many, epoch=1))
    with pytest.raises(NotSyncedError):  # an unrelated drive does not count
        activate(
            rebuilding, FIRST, evidence(rebuilding, NEW, [*many[:2], drive_ref(9, 9)], hold=many)
        )


def test_activation_needs_the_ceilings_of_an_accept_quorum_or_of_all_that_are_left():
    """The ceiling of another drive that gave the same promise covers it, or no such drive is left."""
    rebuilding = begin_replacement(LAYOUT, FIRST, NEW)
    three, old = [drive_ref(i, 0) for i in (2, 3, 4)], drive_ref(1, 0)
    for less in ({}, {"hold": [old]}, {"gone": [old]}, {"hold": [drive_ref(5, 0)]}):
        with pytest.raises(NotSyncedError, match=r"3 of the drives.*needs those of 4"):
            activate(rebuilding, FIRST, evidence(rebuilding, NEW, three, **less))
    for four in ([*three, drive_ref(5, 0)], [*three, old]):
        assert activate(rebuilding, FIRST, evidence(rebuilding, NEW, four)).epoch == 3
    left = [old, drive_ref(5, 0), drive_ref(6, 0)]
    assert activate(rebuilding, FIRST, evidence(rebuilding, NEW, three, gone=left)).epoch == 3


@pytest.mark.parametrize(
    ("down", "gone", "expected"),
    [
        ((), (), False),  # the other drives are enough
        ((6,), (), False),
        ((5, 6), (), False),  # the rebuild also waits for drives that may return
        ((5, 6), (5,), False),
        ((5, 6), (5, 6), True),
        (
            (4, 5, 6),
            (4, 5, 6),
            False,
        ),  # too few are left in any case, so its return may save the set
    ],
)
def test_a_replaced_drive_is_in_the_way_only_if_its_removal_ends_a_stall(down, gone, expected):
    rebuilding = begin_replacement(LAYOUT, FIRST, NEW)
    old = drive_ref(1, 0).drive
    answering = {NEW.drive, *(drive_ref(node, 0).drive for node in range(2, 7) if node not in down)}
    removed = {drive_ref(node, 0).drive for node in gone}
    assert is_in_the_way(rebuilding, old, answering, removed) == expected
    assert is_in_the_way(rebuilding, old, answering, removed | {old}) == expected


def test_drives_that_were_rebuilding_do_not_count_as_having_voted():
    """Two of four drives are replaced in turn.

    If the first new one counted, the two old ones could still serve reads.
    """
    layout = with_system_apart(make_layout(4, 1, 2, 2))  # Qw 3, Qr 2
    both = begin_replacement(begin_replacement(layout, FIRST, NEW), SECOND, OTHER)
    rest, old, second_old = [drive_ref(3, 0), drive_ref(4, 0)], drive_ref(1, 0), drive_ref(2, 0)
    with pytest.raises(NotSyncedError, match="2 of the drives"):
        activate(both, SECOND, evidence(both, OTHER, [*rest, NEW]))
    assert activate(both, SECOND, evidence(both, OTHER, rest, gone=[second_old]))
    # The first ceased to vote while the second still did.
    assert activate(both, FIRST, evidence(both, NEW, [*rest, old]))
    with pytest.raises(NotSyncedError):
        activate(both, FIRST, evidence(both, NEW, rest, gone=[old]))
    # A position that has regained its vote adds no former voter, but its drive counts as a source.
    again = activate(both, SECOND, evidence(both, OTHER, rest, gone=[second_old]))
    with pytest.raises(NotSyncedError):
        activate(again, FIRST, evidence(again, NEW, rest, gone=[old]))
    with pytest.raises(NotSyncedError):
        activate(again, FIRST, evidence(again, NEW, [*rest, OTHER]))
    assert activate(again, FIRST, evidence(again, NEW, [*rest, OTHER], gone=[old]))


def test_the_drive_that_voted_last_is_remembered_over_several_that_never_did():
    twice = begin_replacement(begin_replacement(LAYOUT, FIRST, NEW), FIRST, drive_ref(1, 8))
    position = at(twice, FIRST)
    assert (position.ref, position.previous) == (drive_ref(1, 8), drive_ref(1, 0))
    assert (position.since, position.vote_since) == (3, 2)


def test_replacing_stops_where_the_layout_could_not_be_changed_any_more():
    two = begin_replacement(begin_replacement(LAYOUT, FIRST, NEW), SECOND, OTHER)
    with pytest.raises(TooFewRemainError, match=r"3 voting drives.*4 must"):
        begin_replacement(two, THIRD, MORE, accept_data_loss=True)


def test_replacing_stops_where_fewer_than_a_read_quorum_would_vote():
    layout = with_system_apart(LAYOUT)
    two = begin_replacement(begin_replacement(layout, FIRST, NEW), SECOND, OTHER)
    with pytest.raises(DataLossError, match=r"3 complete drives.*needs 4"):
        begin_replacement(two, THIRD, MORE)
    three = begin_replacement(two, THIRD, MORE, accept_data_loss=True)
    with pytest.raises(TooFewRemainError, match=r"2 voting drives.*3 must"):
        begin_replacement(three, PositionRef(0, 3), drive_ref(4, 7), accept_data_loss=True)


def test_drives_in_use_unknown_nodes_and_too_many_drives_per_node_are_refused():
    with pytest.raises(DriveInUseError):
        begin_replacement(LAYOUT, FIRST, drive_ref(2, 0))
    with pytest.raises(NotInLayoutError):
        begin_replacement(LAYOUT, FIRST, drive_ref(77, 0))
    with pytest.raises(NotInLayoutError):
        begin_replacement(LAYOUT, PositionRef(1, 0), NEW)
    with pytest.raises(NotInLayoutError):
        begin_replacement(LAYOUT, PositionRef(0, 6), NEW)
    out_of_space = make_layout(3, 2, 4, 2)
    with pytest.raises(TooManyPositionsError, match="3 drives on the machine of node 2"):
        begin_replacement(out_of_space, FIRST, OTHER)
    assert begin_replacement(out_of_space, FIRST, OTHER, force=True)
    assert begin_replacement(out_of_space, FIRST, NEW)


# -- moving


def test_a_node_is_emptied_or_kept():
    draining = set_node_state(LAYOUT, NodeId(2), "draining")
    assert [entry.node for entry in draining.nodes if entry.state == "draining"] == [2]
    with pytest.raises(WrongStepError, match="already"):
        set_node_state(draining, NodeId(2), "draining")
    assert set_node_state(draining, NodeId(2), "active").nodes == LAYOUT.nodes
    with pytest.raises(NotInLayoutError):
        set_node_state(LAYOUT, NodeId(9), "draining")


# -- nodes and pools


def test_nodes_join_without_data_and_leave_when_they_hold_none():
    joined = add_node(LAYOUT, NodeEntry(NodeId(9), "n9:1", supported_level=SUPPORTED_LEVEL))
    assert (joined.epoch, joined.partitions) == (2, LAYOUT.partitions)
    assert remove_node(joined, NodeId(9)).nodes == LAYOUT.nodes
    with pytest.raises(DriveInUseError):
        add_node(joined, NodeEntry(NodeId(9), "n9:1", supported_level=SUPPORTED_LEVEL))
    with pytest.raises(NotInLayoutError):
        remove_node(LAYOUT, NodeId(9))
    with pytest.raises(StillInUseError, match="node 1 still holds data"):
        remove_node(LAYOUT, NodeId(1))
    replaced = begin_replacement(joined, FIRST, drive_ref(9, 0))
    with pytest.raises(StillInUseError):  # its vote is not fenced yet, its shards not copied
        remove_node(replaced, NodeId(1))
    sources = [drive_ref(i, 0) for i in (2, 3, 4, 5)]
    voting = activate(replaced, FIRST, evidence(replaced, drive_ref(9, 0), sources))
    assert len(remove_node(complete_data(voting, FIRST), NodeId(1)).nodes) == 6
    with pytest.raises(LayoutRefusedError, match="is inconsistent"):
        add_node(LAYOUT, NodeEntry(NodeId(9), "x" * 300, supported_level=SUPPORTED_LEVEL))


# -- the system set


def test_the_system_set_spans_as_many_nodes_as_possible_and_keeps_the_drives_it_can():
    layout = make_layout(3, 4, 2, 1, partitions=4, system=1)
    assert {s.node for s in choose_system_drives(layout, 3)} == {1, 2, 3}
    assert layout.system[0] in choose_system_drives(layout, 3)
    five = choose_system_drives(layout, 5)
    assert sorted(sum(s.node == n for s in five) for n in (1, 2, 3)) == [1, 2, 2]
    assert layout.system[0] not in choose_system_drives(layout, 7, avoid=[layout.system[0].drive])
    for size in (0, 12):
        with pytest.raises(NotInLayoutError, match="1, 3, 5 or 7"):
            choose_system_drives(layout, size)
    with pytest.raises(NotInLayoutError, match="3 are eligible"):
        choose_system_drives(make_layout(3, 1, 2, 1), 5)


def test_the_system_set_grows_in_three_epochs():
    layout = make_layout(3, 1, 2, 1, system=1)
    (old,) = layout.system
    learning = begin_system_change(layout, 3)
    assert (learning.epoch, learning.system, len(learning.system_next)) == (2, (old,), 3)
    new = [s for s in learning.system_next if s != old]
    nothing = Evidence(epochs={old.drive: 2})
    with pytest.raises(NotSyncedError):
        switch_system_set(learning, nothing)
    synced = {s.drive: [old.drive] for s in new}
    with pytest.raises(NotSyncedError):
        switch_system_set(learning, Evidence(epochs={old.drive: 1}, synced=synced))
    leading = switch_system_set(learning, Evidence(epochs={old.drive: 2}, synced=synced))
    assert (leading.system, leading.system_previous) == (learning.system_next, (old,))
    with pytest.raises(NotAdoptedError, match="hold epoch 3"):
        finish_system_change(leading, Evidence(epochs={old.drive: 2}))
    with pytest.raises(NotAdoptedError):  # the promises of the old drive must be known
        finish_system_change(leading, Evidence(epochs={old.drive: 3}))
    alone = finish_system_change(leading, Evidence(epochs={old.drive: 3}, floors={old.drive: 1000}))
    assert (alone.epoch, alone.system, alone.system_previous) == (4, learning.system_next, ())
    assert cancel_system_change(learning).system == layout.system
    for refused in (
        lambda: cancel_system_change(leading),
        lambda: switch_system_set(layout, nothing),
    ):
        with pytest.raises(WrongStepError):
            refused()
    with pytest.raises(WrongStepError):
        finish_system_change(learning, nothing)
    with pytest.raises(WrongStepError, match="already"):
        begin_system_change(alone, 3)
    with pytest.raises(ChangeInFlightError):
        begin_system_change(learning, 1)


def test_a_set_that_is_the_system_set_can_hand_it_over():
    learning = begin_system_change(LAYOUT, 3)
    olds = [p.drive for p in LAYOUT.partitions[0].positions]
    assert learning.system_set == 0
    taken = {ref.drive: olds[:3] for ref in learning.system_next}
    with pytest.raises(NotAdoptedError, match="4 must"):
        switch_system_set(learning, Evidence(epochs=dict.fromkeys(olds[:3], 2), synced=taken))
    held = dict.fromkeys(olds[:4], 2)
    lone = {drive: [drive] for drive in taken}
    with pytest.raises(NotSyncedError, match="of 1 drives, and needs those of 3"):
        switch_system_set(
            learning, Evidence(epochs=held, synced=lone)
        )  # each may have missed something
    leading = switch_system_set(learning, Evidence(epochs=held, synced=taken))
    assert (leading.system_set, len(leading.system_previous)) == (SYSTEM, 6)
    with pytest.raises(NotAdoptedError):
        finish_system_change(leading, Evidence(gone=olds[:4]))
    left = Evidence(
        epochs=dict.fromkeys(olds[4:], 3), floors=dict.fromkeys(olds[4:], 1000), gone=olds[:4]
    )
    assert finish_system_change(leading, left).system == leading.system


def test_the_layout_passes_on_the_promises_so_that_no_new_drive_is_waited_for():
    learning = begin_system_change(LAYOUT, 3)
    olds = [p.drive for p in LAYOUT.partitions[0].positions]
    taken = {ref.drive: olds for ref in learning.system_next}
    leading = switch_system_set(learning, Evidence(epochs=dict.fromkeys(olds, 2), synced=taken))
    rest = [drive for drive in olds if drive != leading.system[0].drive]
    floors = {drive: 1000 + number for number, drive in enumerate(rest)}

    def finish(answering, gone=()):
        known = {drive: floors[drive] for drive in answering}
        evidence = Evidence(epochs=dict.fromkeys(answering, 3), floors=known, gone=gone)
        return finish_system_change(leading, evidence)

    assert finish(rest[:4]).floor_ms == 1003
    assert Holdings.stored(olds[0], finish(rest), None).inherited_floor == floor_at(1004)
    with pytest.raises(NotAdoptedError):
        finish(rest[:3], gone=rest[3:])  # the absent new drive may have accepted anything
    assert finish(rest[:3], gone=set(olds) - set(rest[:3])).floor_ms == 1002


def test_a_position_keeps_its_drive_only_while_the_system_registers_leave_its_partition():
    layout = make_layout(6, 1, 4, 2, system=3)
    fourth, last = PositionRef(0, 3), PositionRef(0, 5)
    assert at(begin_replacement(layout, fourth, drive_ref(4, 7)), fourth).ref == drive_ref(4, 7)
    assert at(begin_replacement(layout, FIRST, NEW), FIRST).ref == NEW
    # The whole set is the system set, and it changes.
    waiting = begin_replacement(begin_system_change(LAYOUT, 3), last, drive_ref(6, 7))
    assert at(waiting, last) == replace(at(LAYOUT, last), learner=drive_ref(6, 7))
    with pytest.raises(StillInUseError, match="node 1 still holds data"):
        remove_node(replace(layout, partitions=(Partition(0, at_nodes(layout, 6)),)), NodeId(1))


def at_nodes(layout, node):
    """Moves all positions to one node."""
    return tuple(
        replace(p, node=NodeId(node), drive=drive_ref(node, i + 7).drive)
        for i, p in enumerate(layout.partitions[0].positions)
    )
