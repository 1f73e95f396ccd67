"""Steps that would lower the fault tolerance wait, and lost tolerance is reported and restored."""

from functools import partial

import pytest
from msgspec.structs import replace

from cluster.admin.redundancy import warn_of_placement
from cluster.drives.drive import Backlog, DriveState, DriveStatus
from cluster.healing.rebalance.next_steps import plan_system_change
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import DriveEntry
from cluster.layout.partitions import SYSTEM, Code, CodeChange, Partition, Position
from cluster.topology.changes.checked import OutdatedCheckError, as_checked
from cluster.topology.changes.code import begin_code_change
from cluster.topology.changes.drive_list import cancel_retirement, set_drive_state
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.outcome import expect_layout
from cluster.topology.planning import plan_assignment, with_plan
from cluster.topology.remaining import remaining_tolerance
from cluster.topology.safe_steps import SafeSteps
from cluster.topology.tolerance import partition_tolerates, tolerates
from tests.support.topology.layouts import drive_ref, make_layout


def ref(name):
    """Returns the drive with a name such as "b1", in which the letter is its machine."""
    return drive_ref(ord(name[0]) - ord("a") + 1, int(name[1]))


def position(text):
    """Parses "a0", "a0>b1" for a planned move, or "a0~b1" for a move whose shards are being copied."""
    old, new = ref(text[:2]), ref(text[-2:])
    if "~" in text:
        return Position(new.drive, new.node, data_complete=False, previous=old, floor_ms=1)
    return Position(old.drive, old.node, learner=new if new != old else None)


def store(row, k, m, change=None, *, system="a0 b0 c0", spares=""):
    layout = replace(
        make_layout(9, 1, k, m), partitions=(Partition(0, tuple(map(position, row.split()))),), code_change=change,
        system_set=SYSTEM, system=tuple(map(ref, system.split())), feature_level=SUPPORTED_LEVEL,
    )  # fmt: skip
    refs = (*layout.all_drives(), *map(ref, spares.split()))
    return replace(layout, drives=tuple(DriveEntry(one.drive, one.node, 1 << 40) for one in refs))


def retire(layout, name):
    return set_drive_state(layout, [ref(name).drive], "retiring")


@pytest.mark.parametrize(
    ("layout", "moves"),
    [
        (store("a0>b2 a1 b0>d0 b1 c0 c1", 4, 2), [2]),
        (store("a0 a1>g0 b0 c0>b1 d0 e0 f0 h0", 5, 3), [1]),  # it goes on surviving two machines
        (store("b0>b2 b1 a0 a1 a2>c1 c0", 4, 2), [4, 0]),
        (store("a0>b1 b0 c0", 2, 1), [0]),  # a forced retirement
        (store("a0>b1 b0 c0 d0 d1 c1>c2", 4, 2, CodeChange(Code(4, 2), (Code(2, 1),), "recoding")), [5]),
        (store("a0>b1 b0 c0 d0 d1 c1", 4, 2, CodeChange(Code(2, 1), (Code(4, 2),))), []),
    ],
)  # fmt: skip
def test_the_order_of_moves(layout, moves):
    assert SafeSteps(layout).list_moves(layout.partitions[0]) == moves


@pytest.mark.parametrize(
    ("second", "waits"), [("a1>e0", True), ("a1~e0", True), ("e0", False), ("a1", False)]
)
def test_a_code_with_less_parity_is_used_only_once_its_shards_are_spread(second, waits):
    layout = store(f"a0 {second} b0 c0 d0", 3, 2, CodeChange(Code(4, 1), (Code(3, 2),)))
    assert SafeSteps(layout).must_move_before_recoding() == waits


def test_too_many_shards_on_a_machine_are_reported_and_corrected():
    layout = store("a0 a1 a2 b0 b1 c0", 4, 2, spares="c1")
    assignment = plan_assignment(layout)
    for moving in with_plan(layout, assignment), store("a0 a1 a2~c1 b0 b1 c0", 4, 2):
        assert tolerates(moving).nodes == 0
        assert "holds 3 of the 6 shards" in warn_of_placement(moving)
    assert tolerates(expect_layout(layout, assignment)).nodes == 1
    assert not warn_of_placement(store("a0 a1~a2 c1 b0 b1 c0", 4, 2))
    assert not warn_of_placement(store("a0 a1>a3 a2 b0 b1 c0", 4, 2))  # no placement is better


def test_the_system_set_leaves_a_drive_without_losing_a_machine():
    layout = retire(store("a0 b0 c0", 2, 1, system="a0 b0 c0 d0", spares="a1 b1"), "d0")
    states = dict.fromkeys(layout.entries, DriveState.ACTIVE)
    assert partition_tolerates(plan_system_change(layout, states, ())(layout), SYSTEM).nodes == 1
    restarting = states | {ref("c0").drive: DriveState.MISSING}
    assert plan_system_change(layout, restarting, ()) is None


@pytest.mark.parametrize(
    ("queues", "drives"),
    [({"a1": (9, 9)}, 1), ({"a1": (10, 9)}, 0), ({"a1": (9, 9), "a0": (1, 0)}, 0), ({"b0": (9, 9)}, 0)],
)  # fmt: skip
def test_a_move_hides_no_missing_shard(queues, drives):
    """`queues` has the lengths of repair queues, and how many of their entries are for moves."""

    def status(name):
        missing, moving = queues.get(name, (0, 0))
        unknown = DriveStatus.missing(ref(name).drive, "")
        backlog = Backlog(moving=moving)
        return replace(unknown, state=DriveState.ACTIVE, missing_shards=missing, backlog=backlog)

    statuses = [status(name) for name in ("a0", "a1", "b0", "c0")]
    assert remaining_tolerance(store("a0~a1 b0 c0", 2, 1), statuses).drives == drives


def test_a_check_is_void_after_another_retirement_or_code():
    layout = store("a0 b0 c0", 2, 1, spares="a1")
    change = as_checked(layout, partial(retire, name="a0"))
    assert change(with_plan(layout, plan_assignment(layout)))
    for now in retire(layout, "a1"), begin_code_change(layout, Code(3, 1)):
        with pytest.raises(OutdatedCheckError):
            change(now)


def test_a_retirement_can_be_cancelled_only_until_the_drive_is_empty():
    drive = ref("d0").drive
    for row in "a0 b0 d0", "a0 b0 d0>c0", "a0 b0 d0~c0":
        kept = cancel_retirement(retire(store(row, 2, 1), "d0"), drive)
        assert kept.entries[drive].state == "active"
    emptied = retire(store("a0 b0 c0", 2, 1, spares="d0"), "d0")
    with pytest.raises(WrongStepError, match="already empty"):
        cancel_retirement(emptied, drive)
