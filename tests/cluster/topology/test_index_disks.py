"""The planner, the status and the checks of changes count a disk with several indexes as one failure."""

import pytest
from msgspec.structs import replace

from cluster.admin.code_plan import plan_code
from cluster.admin.redundancy import warn_of_index_disks
from cluster.base.errors import ConfigError
from cluster.drives.drive import DriveState, DriveStatus, DriveUsage, IndexStatus
from cluster.erasure.profile import parse_profile
from cluster.healing.rebalance.inventory import Inventory
from cluster.healing.rebalance.removal import find_shortage
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import DriveEntry, NodeEntry
from cluster.layout.partitions import Code
from cluster.topology.formation import first_layout
from cluster.topology.outcome import expect_layout, plan_final_assignment
from cluster.topology.remaining import remaining_tolerance

SIZE = 1 << 40


def planned_store(ssds: str) -> Inventory:
    """Returns a settled store of one node with the code 4+2. Each digit names the SSD of a drive, and 0 none."""
    disks = {bytes([number]) * 16: int(ssd) for number, ssd in enumerate(ssds, 1)}
    layout = first_layout(
        bytes(16),
        {NodeEntry(1, "", supported_level=SUPPORTED_LEVEL): list(disks)},
        parse_profile("4+2"),
    )
    layout = replace(
        layout,
        drives=tuple(DriveEntry(drive, 1, SIZE, index_disk=ssd) for drive, ssd in disks.items()),
    )
    statuses = {
        drive: replace(
            DriveStatus.missing(drive, ""),
            state=DriveState.ACTIVE,
            missing_shards=0,
            usage=DriveUsage(total=SIZE, free=SIZE, available=SIZE, disk=100 + drive[0]),
            index=IndexStatus(f"/ssd{ssd}", ssd, SIZE, SIZE) if ssd else None,
        )
        for drive, ssd in disks.items()
    }
    return Inventory(
        expect_layout(layout, plan_final_assignment(layout)),
        [one.ref for one in layout.drives],
        statuses,
        {},
    )


@pytest.mark.parametrize(
    ("ssds", "losses"),
    [
        ("123456", 2),
        ("112233", 1),
        ("111222", 0),
        ("111122223333", 1),
        ("1122330", 1),
        ("11110000", 1),
    ],
)
def test_the_planner_spreads_objects_over_the_ssds_and_the_status_counts_them(ssds, losses):
    store = planned_store(ssds)
    statuses = list(store.statuses.values())
    assert remaining_tolerance(store.layout, statuses).disks == losses
    assert bool(warn_of_index_disks(store.layout, statuses)) == (losses == 0)


def test_a_retirement_must_not_put_too_many_shards_behind_one_ssd():
    store = planned_store("1112233")
    first, *_, last = store.statuses
    assert find_shortage(store, [first]) is None
    assert "a disk with indexes" in find_shortage(store, [last]).describe()
    assert find_shortage(store, [last], keeps_tolerance=False) is None


def test_a_code_must_have_enough_parity_to_lose_an_ssd():
    with pytest.raises(ConfigError, match="one disk with indexes"):
        plan_code(planned_store("112233"), Code(5, 1), force=False)
    plan_code(planned_store("112233"), Code(5, 1), force=True)
    plan_code(planned_store("123456"), Code(5, 1), force=False)
