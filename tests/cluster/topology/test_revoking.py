"""The rules for revoking nodes."""

import pytest
from msgspec.structs import replace

from cluster.healing.rebalance.absences import find_overdue
from cluster.healing.repair.damaged_body import find_written_off
from cluster.healing.settings import HealingSettings
from cluster.layout.members import DriveEntry
from cluster.topology.changes.history import describe_change
from cluster.topology.changes.refusals import StillInUseError, WrongStepError
from cluster.topology.changes.revocation import revoke_nodes
from cluster.topology.stopping import drives_on
from tests.support.topology.layouts import drive_ref, make_layout


def store(*shape, **options):
    layout = make_layout(*shape, **options)
    drives = tuple(DriveEntry(ref.drive, ref.node, 1 << 30) for ref in layout.all_drives())
    return replace(layout, drives=drives)


def test_a_revoked_node_keeps_its_positions_and_is_rebuilt_without_delay_even_in_maintenance():
    before = store(3, 2, 4, 2)
    after = revoke_nodes(before, [1], set())
    assert (after.members, after.partitions) == ([2, 3], before.partitions)
    assert describe_change(before, after).endswith("was revoked")
    assert set(find_overdue(after, {}, [], [1], HealingSettings())) == drives_on(after, [1])
    assert find_written_off(after, ()) == drives_on(after, [1])
    with pytest.raises(WrongStepError):
        revoke_nodes(after, [1], set())


@pytest.mark.parametrize(
    ("layout", "nodes", "down"),
    [
        (store(2, 2, 2, 2), [1], set()),
        (store(3, 2, 4, 2), [1, 2], set()),
        (store(3, 2, 4, 2), [1], {drive_ref(2, 0).drive}),
        (replace(store(3, 2, 4, 2), revoked=(2,)), [1], set()),
        (store(3, 2, 4, 2, system=1), [1], set()),
        (store(3, 2, 4, 2, system=1), [2, 3], set()),
    ],
)
def test_a_revocation_never_costs_a_quorum(layout, nodes, down):
    with pytest.raises(StillInUseError, match="would have no quorum"):
        revoke_nodes(layout, nodes, down, force=True)


def test_a_revocation_that_leaves_too_few_shards_needs_force():
    layout = revoke_nodes(store(5, 2, 8, 2), [1], set())
    with pytest.raises(StillInUseError, match="too few drives for reads"):
        revoke_nodes(layout, [2], set())
    assert revoke_nodes(layout, [2], set(), force=True).revoked == (1, 2)
