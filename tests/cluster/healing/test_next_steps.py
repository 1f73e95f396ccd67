"""Tests when an absent drive is given up, and which of the planned moves begin."""

import attrs
import pytest
from msgspec.structs import replace

from cluster.base.ids import NodeId
from cluster.drives.drive import DriveUsage
from cluster.healing.rebalance.absences import Absences, find_overdue
from cluster.healing.rebalance.inventory import Inventory
from cluster.healing.rebalance.next_steps import find_movable, plan_wave
from cluster.healing.rebalance.progress import MoveProgress, measure_moves
from cluster.healing.rebalance.removal import find_shortage, would_shrink
from cluster.healing.settings import HealingSettings
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import DriveEntry
from cluster.register.anti_entropy import HoldingsReport
from cluster.topology.changes.positions import change_positions, list_moving
from cluster.topology.changes.system_set import list_system_drives
from cluster.topology.planner.assignment import assign
from cluster.topology.planning import disks_of, present_assignment, with_plan
from tests.support.topology.inventories import FIRST, MINUTE, NEW, TB, inventory
from tests.support.topology.layouts import drive_ref, make_layout


def listed(nodes):
    """Returns a store of 2+1 on the drives of three nodes, which lists a drive of each of `nodes` nodes."""
    layout = make_layout(4, 1, 2, 1)
    entries = (DriveEntry(drive_ref(n + 1, 0).drive, NodeId(n + 1), TB) for n in range(nodes))
    return list_system_drives(replace(layout, feature_level=SUPPORTED_LEVEL, drives=tuple(entries)))


def growing():
    layout = listed(4)
    return with_plan(layout, assign(disks_of(layout), present_assignment(layout)))


def test_the_other_files_of_a_drive_that_has_not_reported_do_not_count_as_objects():
    found = inventory(listed(3))
    reports = {drive: HoldingsReport(0, (), False, [0], [1000]) for drive in found.reports}
    del reports[FIRST.drive]
    assert Inventory(found.layout, found.refs, found.statuses, reports).user_bytes == 1000


@pytest.mark.parametrize(
    ("file_system", "absent", "resized"), [(7, NEW, 0), (7, None, 4), (0, NEW, 3)]
)
def test_drives_do_not_gain_the_file_system_share_of_an_absent_drive(file_system, absent, resized):
    found = inventory(listed(4), without=absent)
    larger = DriveUsage(total=4 * TB // 3, free=TB, available=TB, file_system=file_system)
    statuses = {drive: replace(one, usage=larger) for drive, one in found.statuses.items()}
    assert len(attrs.evolve(found, statuses=statuses).entries()) == resized


@pytest.mark.parametrize(("absent", "resized"), [(drive_ref(1, 1), 0), (NEW, 1), (None, 1)])
def test_the_last_drive_of_a_shared_file_system_does_not_grow_either(absent, resized):
    layout, sibling = listed(4), DriveEntry(drive_ref(1, 1).drive, FIRST.node, TB)
    found = inventory(replace(layout, drives=(*layout.drives, sibling)), without=absent)
    whole = DriveUsage(total=2 * TB, free=TB, available=TB, file_system=7)
    statuses = {**found.statuses, FIRST.drive: replace(found.statuses[FIRST.drive], usage=whole)}
    assert len(attrs.evolve(found, statuses=statuses).entries()) == resized


def next_wave(found):
    states = {ref.drive: found.state_of(ref.drive) for ref in found.refs}
    return plan_wave(found, find_movable(found.layout, states))


@pytest.mark.parametrize(
    ("minutes", "absent", "spared", "is_overdue"),
    [
        (29, (), (), False),
        (30, (), (), True),
        (359, (1,), (), False),
        (360, (1,), (), True),
        (10_000, (1,), (1,), False),
    ],
)
def test_a_node_may_be_away_longer_than_a_drive_and_in_maintenance_for_ever(
    minutes, absent, spared, is_overdue
):
    absences = {FIRST.drive: minutes * MINUTE}
    overdue = find_overdue(listed(4), absences, absent, spared, HealingSettings())
    assert overdue == [FIRST.drive] * is_overdue


def test_an_absence_counts_only_while_it_is_unbroken_and_the_others_have_a_quorum():
    absences, layout, second = Absences(), listed(4), drive_ref(2, 0).drive
    assert absences.update(layout, {FIRST.drive}, 0) == {FIRST.drive: 0}
    assert absences.update(layout, {FIRST.drive}, 100) == {FIRST.drive: 100}
    assert absences.update(layout, set(), 101) == {}
    assert absences.update(layout, {FIRST.drive}, 102) == {FIRST.drive: 0}
    assert absences.update(layout, {FIRST.drive, second}, 200) == {}
    assert absences.update(layout, {FIRST.drive}, 5000) == {FIRST.drive: 0}


def test_a_drive_may_leave_only_if_enough_drives_with_enough_space_remain():
    assert find_shortage(inventory(listed(4), used=0.9), [FIRST.drive]) is None
    assert find_shortage(inventory(listed(4), used=0.99), [FIRST.drive]).unit == "bytes"
    assert find_shortage(inventory(listed(3)), [FIRST.drive]).unit == "machines"
    assert (
        find_shortage(inventory(listed(3)), [FIRST.drive], keeps_tolerance=False).unit == "drives"
    )


def test_equally_urgent_moves_go_to_different_drives():
    layout = listed(4)
    first = layout.partitions[0]
    fifth = drive_ref(5, 0)
    moving = (replace(first.positions[0], learner=NEW), replace(first.positions[1], learner=fifth))
    planned = replace(first, positions=(*moving, first.positions[2]), bits=1)
    layout = replace(
        layout,
        nodes=make_layout(5, 1, 2, 1).nodes,
        drives=(*layout.drives, DriveEntry(fifth.drive, fifth.node, TB)),
        partitions=(planned, replace(planned, index=1)),
    )
    assert sorted(target.position for target in next_wave(inventory(layout))) == [0, 1]


def test_a_wave_fills_a_new_drive_only_as_far_as_it_has_space():
    layout = growing()
    assert len(next_wave(inventory(layout))) == len(list(list_moving(layout))) == 3
    assert len(next_wave(inventory(layout, new_available=TB // 5))) == 1
    assert not next_wave(inventory(layout, new_available=TB // 10))


def test_a_partition_does_not_return_to_a_drive_that_still_has_its_old_rows():
    layout = growing()
    first, *others = next_wave(inventory(layout))
    assert list(next_wave(inventory(layout, stale=[first.partition]))) == others


def test_a_drive_begins_no_second_wave_before_it_has_finished_the_first():
    layout = growing()
    begun = change_positions(layout, next_wave(inventory(layout, new_available=TB // 5)))
    assert not next_wave(inventory(begun))


@pytest.mark.parametrize(
    ("trouble", "obstacle"),
    [
        ({}, ""),
        ({"without": FIRST}, "drives"),
        ({"without": NEW}, "drives"),
        ({"new_available": 0}, "space"),
    ],
)
def test_the_progress_says_why_nothing_moves(trouble, obstacle):
    progress = measure_moves(MoveProgress(), inventory(growing(), **trouble))
    assert (progress.obstacle, progress.moved_bytes) == (obstacle, 0)
    assert progress.left_bytes == pytest.approx(0.5 * TB * 3 / 4)


def test_a_drive_that_holds_objects_with_fewer_data_shards_is_not_underestimated():
    found = inventory(listed(3))
    for logical, expected in (0.7, 0.5), (0.1, 0.05):  # the second shares its file system
        report = HoldingsReport(0, (), False, [0], [round(logical * TB)])
        assert (
            attrs.evolve(found, reports={FIRST.drive: report}).stored_bytes(FIRST.drive)
            == expected * TB
        )


@pytest.mark.parametrize(
    ("size", "used", "is_held"),
    [(1.0, 0.9, False), (0.7, 0.5, False), (0.7, 0.9, True), (0.1, 0.01, True)],
)
def test_a_small_third_machine_waits_for_the_operator(size, used, is_held):
    layout = listed(3)
    nodes = tuple(replace(one, machine="a") if one.node <= 2 else one for one in layout.nodes)
    third = DriveEntry(NEW.drive, NEW.node, round(size * TB))
    assert would_shrink(inventory(replace(layout, nodes=nodes), used=used), [third]) == is_held
