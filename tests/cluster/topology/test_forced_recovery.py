"""Tests when a forced layout is refused, which risks it reports, and that its quorums find the surviving values."""

from itertools import combinations

import pytest
from hypothesis import given, strategies as st
from msgspec.structs import replace

from cluster.admin.handlers.recovery import describe_risks
from cluster.base.ids import NodeId
from cluster.erasure.profile import Profile
from cluster.layout.encoding import decode_layout, encode_layout
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.layout.partitions import SYSTEM
from cluster.layout.votes import voters_of
from cluster.node.recovery_advice import list_remaining_steps, list_stall_warnings
from cluster.topology.changes.forced_recovery import Risk, Survivors, plan_recovery, resume_gc
from cluster.topology.changes.members import add_node
from cluster.topology.changes.positions import Evidence, PositionRef, begin_replacement
from cluster.topology.changes.refilling import refill_sources
from cluster.topology.changes.refusals import LayoutRefusedError, NotSyncedError
from cluster.topology.changes.system_set import begin_system_change, switch_system_set
from cluster.topology.formation import first_layout
from cluster.topology.system_size import find_system_size
from tests.support.topology.layouts import CLUSTER, activate, complete_data, drive_ref, make_layout

NOW_MS = 1_800_000_000_000


def without(layout, *, nodes=(), drives=(), rolled_back=()):
    """The survivors when these nodes, and the drives at these (set, position), are gone."""

    def at(places):
        return frozenset(layout.partitions[s].positions[p].drive for s, p in places)

    left = {ref.drive for ref in layout.all_drives() if ref.node not in nodes} - at(drives)
    return Survivors(
        nodes=frozenset(layout.members) - set(nodes), drives=frozenset(left), rolled_back=at(rolled_back)
    )  # fmt: skip


def force(layout, **losses):
    return plan_recovery(layout, without(layout, **losses), NOW_MS, NOW_MS)


def half(index):
    return [(index, position) for position in range(3)]


ONE, TWO_PARTITIONS = make_layout(3, 2, 4, 2), make_layout(6, 2, 4, 2, partitions=2, system=3)


@pytest.mark.parametrize(
    ("layout", "losses", "why"),
    [
        (ONE, {}, "no write quorum is lost"),
        (ONE, {"nodes": [3]}, "no write quorum is lost"),
        (TWO_PARTITIONS, {"drives": half(1)}, "without force"),
        (
            TWO_PARTITIONS,
            {"drives": half(0)},
            "none of the drives that knew the buckets, users and keys is left.*salvage",
        ),
    ],
)
def test_a_recovery_that_is_needless_or_impossible_is_refused(layout, losses, why):
    with pytest.raises(LayoutRefusedError, match=why):
        force(layout, **losses)


@pytest.mark.parametrize(
    ("layout", "losses", "risks"),
    [
        (ONE, {"drives": half(0)}, [Risk.NONE, Risk.NONE]),
        (ONE, {"nodes": [2, 3]}, [Risk.WRITES, Risk.WRITES]),
        (ONE, {"rolled_back": half(0)}, [Risk.DELETIONS, Risk.DELETIONS]),
        (ONE, {"rolled_back": half(0), "drives": [(0, 3)]}, [Risk.WRITES, Risk.WRITES]),
        (TWO_PARTITIONS, {"nodes": [4, 5, 6]}, [Risk.NONE, Risk.NONE, Risk.NONE]),
        (TWO_PARTITIONS, {"drives": [*half(1), (1, 3)]}, [Risk.NONE, Risk.NONE, Risk.WRITES]),
        (TWO_PARTITIONS, {"rolled_back": half(1)}, [Risk.NONE, Risk.NONE, Risk.DELETIONS]),
        (TWO_PARTITIONS, {"nodes": [1, 2]}, [Risk.WRITES, Risk.NONE, Risk.NONE]),
    ],
)
def test_the_risk_follows_from_the_read_quorum(layout, losses, risks):
    planned, survivors = force(layout, **losses), without(layout, **losses)
    assert list(planned.risks.values()) == risks
    assert decode_layout(encode_layout(planned.layout)) == planned.layout
    for partition in planned.risks:
        voters = voters_of(planned.layout, partition)
        assert voters.electorate.have_accepted(voters.bitmap(survivors.drives))
        assert voters.electorate.read.is_met(voters.bitmap(survivors.drives))


@pytest.mark.parametrize(
    ("code", "shortage", "is_taken_back"),
    [
        ((3, 3), None, False),
        ((3, 3), "lacking", True),
        ((3, 3), "damaged", True),
        ((4, 2), None, True),
    ],
)
def test_rolled_back_drives_are_taken_back_only_if_the_others_may_lack_something(
    code, shortage, is_taken_back
):
    layout = make_layout(2, 3, *code)
    survivors = without(layout, rolled_back=half(0))
    if shortage:
        survivors = replace(survivors, **{shortage: frozenset({min(survivors.intact)})})
    planned = plan_recovery(layout, survivors, NOW_MS, NOW_MS)
    assert all(map(planned.layout.takes_back, survivors.rolled_back)) is is_taken_back
    assert planned.layout.given_up == (set() if is_taken_back else survivors.rolled_back)
    assert (set(planned.risks.values()) == {Risk.NONE}) is not is_taken_back


def test_excluded_nodes_stay_excluded_and_later_recoveries_have_higher_epochs():
    first = force(TWO_PARTITIONS, nodes=[4, 5, 6]).layout
    assert first.is_gc_paused
    assert "forced recovery; node 4 was excluded" in first.history[-1].text
    second = force(resume_gc(first), nodes=[3, 4, 5, 6]).layout
    assert (second.members, second.is_gc_paused) == ([1, 2], True)
    assert second.epoch > first.epoch + 1000 > NOW_MS
    with pytest.raises(LayoutRefusedError, match="excluded"):
        add_node(second, NodeEntry(NodeId(4), "again", supported_level=SUPPORTED_LEVEL))


def test_a_forced_system_set_is_read_in_full_and_becomes_a_regular_one():
    layout = begin_system_change(make_layout(6, 1, 4, 2, system=3), 5)
    forced = force(layout, nodes=[1, 2, 6]).layout
    assert [ref.node for ref in forced.system] == [3, 4, 5]
    assert voters_of(forced, SYSTEM).electorate.read.needed == 3
    assert begin_system_change(forced, find_system_size(forced)).system_next == forced.system


def test_a_position_that_was_rebuilding_keeps_the_drive_that_has_its_shards():
    place, new = PositionRef(0, 0), drive_ref(1, 7)
    moving = begin_replacement(ONE, place, new)
    forced = force(moving, drives=half(0)).layout
    refilling = begin_replacement(forced, place, drive_ref(1, 8))
    old = ONE.partitions[0].positions[0].ref
    assert refilling.partitions[0].positions[0].previous == old
    assert old not in refill_sources(refilling.partitions[0], 0)[0]


def test_a_drive_that_votes_is_not_replaced_under_reduced_quorums():
    forced = force(ONE, drives=half(0)).layout
    with pytest.raises(LayoutRefusedError, match="reduced quorums"):
        begin_replacement(forced, PositionRef(0, 5), drive_ref(3, 7))


def best_evidence(layout, survivors):
    drives = survivors.drives
    return Evidence(
        epochs=dict.fromkeys(drives, layout.epoch), synced=dict.fromkeys(drives, drives)
    )


def warnings_of(layout, survivors):
    down = {ref.drive for ref in layout.all_drives()} - survivors.drives
    return list_stall_warnings(layout, down, survivors.dropped)


def overtaken_rebuild(others):
    """Position 0 of a 3+3 set is still rebuilding on node 6, after these positions got new drives that vote."""
    layout = make_layout(6, 1, 3, 3)
    layout = begin_replacement(layout, PositionRef(0, 0), drive_ref(6, 7))
    for number in others:
        place = PositionRef(0, number)
        layout = begin_replacement(layout, place, drive_ref(number + 1, 7))
        layout = activate(layout, place, best_evidence(layout, without(layout)))
        layout = complete_data(layout, place)
    return layout


@pytest.mark.parametrize(("others", "nodes"), [((1, 2), [1]), ((1, 2, 3), [])])
def test_a_rebuild_that_cannot_end_is_reported_and_a_recovery_ends_it(others, nodes):
    layout, place = overtaken_rebuild(others), PositionRef(0, 0)
    survivors = without(layout, nodes=nodes)
    with pytest.raises(LayoutRefusedError, match="cluster recover"):
        activate(layout, place, best_evidence(layout, survivors))
    (warning,) = warnings_of(layout, survivors)
    assert "the rebuild in the store cannot end" in warning
    planned = force(layout, nodes=nodes)
    assert set(planned.risks.values()) == {Risk.NONE}
    assert not warnings_of(planned.layout, survivors)
    ended = activate(planned.layout, place, best_evidence(planned.layout, survivors))
    assert all(position.voting for position in ended.partitions[0].positions)


def test_a_rebuild_that_can_end_is_no_reason_for_a_recovery():
    layout = overtaken_rebuild((1, 2))
    survivors, old = without(layout), frozenset({drive_ref(1, 0).drive})
    for left in (survivors, replace(survivors, drives=survivors.drives - old, dropped=old)):
        assert not warnings_of(layout, left)
        with pytest.raises(LayoutRefusedError, match="no write quorum is lost"):
            plan_recovery(layout, left, NOW_MS, NOW_MS)


def test_a_recovery_ends_a_change_of_the_system_set_that_has_lost_its_old_drives_with_their_nodes():
    layout = begin_system_change(make_layout(6, 1, 4, 2, system=3), 5)
    layout = switch_system_set(layout, best_evidence(layout, without(layout)))
    assert not warnings_of(layout, without(layout, nodes=[5]))  # no new drive is waited for
    (warning,) = warnings_of(layout, without(layout, nodes=[1, 2]))
    assert "cannot end" in warning
    assert not force(layout, nodes=[1, 2]).layout.system_previous


def quorums(voters, group):
    drives = [ref.drive for ref in voters.members_of(group)]
    return [set(some) for some in combinations(drives, group.needed)]


@given(st.data(), st.sampled_from([(1, 1), (2, 1), (2, 2), (3, 2), (4, 2), (4, 4)]))
def test_every_read_finds_every_value_that_has_survived(data, code):
    """A value is the set of the drives that hold it. Values are written in every epoch, to the fewest drives."""
    layout, n = make_layout(1, sum(code), *code), sum(code)
    places = st.lists(st.integers(0, n - 1), min_size=(n + 1) // 2, max_size=n - 1, unique=True)
    lost = data.draw(places)
    survivors = without(layout, drives=[(0, position) for position in lost])
    values = [
        some & survivors.drives
        for some in quorums(voters_of(layout, 0), voters_of(layout, 0).electorate.accept[0])
    ]
    planned = plan_recovery(layout, survivors, NOW_MS, NOW_MS)
    assert all(values) == (planned.risks[0] is Risk.NONE)
    layout, values, copied = planned.layout, [set(value) for value in values if value], {}
    for position in data.draw(st.permutations(lost * 2)):
        place, new = PositionRef(0, position), drive_ref(1, 100 + position)
        if new.drive in copied:
            evidence = Evidence(
                epochs=dict.fromkeys(copied[new.drive], layout.epoch), synced=copied
            )
            try:
                layout = activate(layout, place, evidence)
            except NotSyncedError:  # other drives have come since it copied
                continue
        else:
            layout = begin_replacement(layout, place, new)
            sources, needed = refill_sources(layout.partitions[0], position)
            chosen = data.draw(st.permutations(sources))[:needed]
            copied[new.drive] = {ref.drive for ref in chosen}
            values = [v | {new.drive} if v & copied[new.drive] else v for v in values]
        voters = voters_of(layout, 0)
        values += quorums(voters, voters.electorate.accept[0])
        assert all(v & read for read in quorums(voters, voters.electorate.read) for v in values)


def lose_three_of_seven_drives():
    """Returns a store with many partitions, and its recovery from the loss of half the drives of the first one."""
    drives = [drive_ref(1, number).drive for number in range(7)]
    node = NodeEntry(NodeId(1), "", supported_level=SUPPORTED_LEVEL)
    layout = first_layout(CLUSTER, {node: drives}, Profile(4, 2))
    assert len(layout.partitions) > 1
    return layout, force(layout, drives=half(0))


def test_a_plan_has_one_row_for_each_set_so_that_lost_objects_are_listed_once():
    rows = describe_risks(*lose_three_of_seven_drives())
    assert [(row.set, row.surviving) for row in rows] == [("system", 3), (0, 3)]


def test_the_advice_counts_each_lost_drive_once():
    _, planned = lose_three_of_seven_drives()
    assert list_remaining_steps(planned.layout)[0].startswith("3 drives were ")


def test_a_survivor_with_lost_ranges_does_not_vouch_for_all_writes():
    survivors = without(ONE, drives=half(0))
    damaged = replace(survivors, damaged=frozenset({min(survivors.drives)}))
    planned = plan_recovery(ONE, damaged, NOW_MS, NOW_MS)
    assert {(one.intact_voters, one.may_undo) for one in describe_risks(ONE, planned)} == {
        (2, "writes")
    }
    assert planned.layout == force(ONE, drives=half(0)).layout
