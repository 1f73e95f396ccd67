"""A handover keeps every chosen value and promise. Without any one of its rules, a register gets two values."""

import pytest

from cluster.base.clock import BALLOT_ZERO
from cluster.layout import votes
from cluster.register import proposer
from cluster.register.holdings import Holdings
from cluster.topology.changes import handover, positions
from tests.cluster.topology.handovers import (
    DisagreementError,
    History,
    Partition,
    find_disagreement,
)
from tests.support.sim.mutants import edited, replaced

# The schedules use 2+2, where two drives are a read quorum and three accept. The last position moves.
OLD, NEW, THIRD = 3, 4, 5
ALL = range(6)


def copying():
    """Returns a partition in the first epoch of a handover, whose new drive has copied what there is."""
    partition = Partition(2, 2)
    assert partition.begin(OLD, NEW)
    partition.adopt(*ALL)
    partition.copy(OLD, [OLD])
    return partition


def hand_over(partition):
    assert partition.switch(OLD)
    partition.adopt(*ALL)
    assert partition.finish(OLD, ALL)


def write(partition, time_ms, promises, accepts):
    proposal = partition.propose(partition.layout.epoch, time_ms, promises)
    if proposal is not None:
        partition.accept(proposal, accepts)
    return proposal


def write_that_the_new_drive_misses():
    partition = copying()
    write(partition, 100, [0, OLD], [0, 1, OLD])
    assert partition.switch(OLD)
    partition.adopt(*ALL)
    partition.read(partition.layout.epoch, [2, NEW])


def write_before_the_handover():
    partition = Partition(2, 2)
    write(partition, 100, [0, OLD], [0, 1, OLD])
    assert partition.begin(OLD, NEW)
    partition.switch(OLD)
    partition.adopt(*ALL)
    partition.read(partition.layout.epoch, [2, NEW])


def reader_that_stays_in_the_first_epoch():
    partition = copying()
    first = partition.layout.epoch
    assert partition.switch(OLD)
    partition.adopt(1, 2, NEW)
    partition.finish(OLD, ALL)
    partition.adopt(1, 2, NEW)
    write(partition, 100, [1, 2], [1, 2, NEW])
    partition.read(first, [0, OLD])


def promise_of_the_old_drive():
    partition = copying()
    write(partition, 900, [0, OLD], [0])
    hand_over(partition)
    partition.adopt(*ALL)
    write(partition, 100, [1, 2], [1, 2, NEW])
    write(partition, 950, [0, 1], ALL)


def new_drive_that_is_replaced_before_it_has_the_floor():
    partition = copying()
    write(partition, 900, [0, OLD], [0])
    hand_over(partition)
    assert partition.rebuild(OLD, THIRD)
    partition.adopt(*ALL)
    partition.copy(OLD, [1, 2, NEW])
    assert partition.activate(OLD)
    partition.adopt(*ALL)
    write(partition, 100, [1, 2], [1, 2, THIRD])
    write(partition, 950, [0, 1], ALL)


def majority_that_only_the_new_drive_completes():
    partition = copying()
    write(partition, 900, [0, OLD], [0])
    write(partition, 100, [1, 2], [1, 2, OLD, NEW])
    hand_over(partition)
    partition.adopt(*ALL)
    partition.read(partition.layout.epoch, [1, 2, NEW])
    write(partition, 950, [0, 1], ALL)


def majority_that_only_a_rebuilt_drive_completes():
    partition = Partition(2, 2)
    write(partition, 100, [1, 2], [1, 2])
    write(partition, 900, [0, OLD], [0])
    assert partition.rebuild(OLD, NEW)
    partition.adopt(*ALL)
    partition.copy(OLD, [1, 2, OLD])
    assert partition.activate(OLD)
    partition.adopt(*ALL)
    partition.read(partition.layout.epoch, [1, 2, NEW])
    write(partition, 950, [0, 1], ALL)


def without_joint_quorum():
    return edited(votes.voters_of, "accept += (Group(", "_ = (Group(")


def counting_states_below_the_floor():
    return edited(proposer.newest_register, "not register.is_below_floor", "True")


SCHEDULES = {
    write_that_the_new_drive_misses: without_joint_quorum,
    write_before_the_handover: lambda: edited(
        handover.switched, "old.drive not in synced", "False"
    ),
    reader_that_stays_in_the_first_epoch: lambda: edited(
        handover.finished, "Quorum(len(positions)).accept", "Quorum(len(positions)).read"
    ),
    promise_of_the_old_drive: lambda: replaced(Holdings, "inherited_floor", lambda _: BALLOT_ZERO),
    new_drive_that_is_replaced_before_it_has_the_floor: lambda: edited(
        positions.rebuilding_position, "floor_ms=old.floor_ms", "floor_ms=0"
    ),
    majority_that_only_the_new_drive_completes: counting_states_below_the_floor,
    majority_that_only_a_rebuilt_drive_completes: counting_states_below_the_floor,
}


@pytest.mark.parametrize("schedule", SCHEDULES, ids=lambda one: one.__name__)
def test_a_schedule_is_safe_only_with_its_rule(schedule):
    schedule()
    with SCHEDULES[schedule](), pytest.raises(DisagreementError):
        schedule()


@pytest.mark.parametrize("code", [(1, 0), (1, 1)])
def test_a_handover_of_one_or_two_drives_ends_although_the_old_drive_is_gone(code):
    partition = Partition(*code)
    new = sum(code)
    assert partition.begin(0, new)
    partition.adopt(0)
    partition.copy(0, [0])
    assert partition.switch(0)
    partition.adopt(*range(1, new + 1))
    assert not partition.finish(0, range(new + 1))
    partition.drives[0].is_dead = True
    assert partition.finish(0, range(new + 1))


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds", [range(100), pytest.param(range(100, 5000), marks=pytest.mark.long)], ids=str
)
def test_no_register_gets_two_values_while_positions_are_handed_over_and_rebuilt(seeds):
    assert find_disagreement(seeds) is None


def test_the_histories_cover_the_relevant_events():
    histories = [History(seed).run() for seed in range(40)]
    assert sum(one.finished for one in histories) > 40
    assert sum(one.partition.value is not None for one in histories) > 10
    with without_joint_quorum():
        assert find_disagreement(range(200)) is not None
