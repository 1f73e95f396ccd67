"""An unknown fault tolerance or repair queue names the drives and the work that it waits for."""

import pytest
from msgspec.structs import replace

from cluster.admin.pending_work import describe_pending_work
from cluster.drives.drive import Backlog
from cluster.layout.names import name_of
from tests.support.topology.drive_reports import LAYOUT, MISSING, status

POSITIONS = LAYOUT.partitions[0].positions
NAMES = [f"drive {one.drive.hex()[:8]} of node {name_of(LAYOUT, one.node)}" for one in POSITIONS]
HINT_FOR_THIRD = Backlog(hints=1, behind={POSITIONS[2].drive: 0})


@pytest.mark.parametrize(
    ("reports", "expected"),
    [
        ([], ""),
        ([status(1, MISSING)], "{1} to return to service"),
        ([status(1, repair=None)], "{1} to report the missing shards"),
        ([replace(status(1), lost_ranges=((b"a", b"b"),))], "{1} to restore lost metadata"),
        ([status(0, hints=True)], "{0} to pass on the writes that others have missed"),
        (
            [replace(status(0, hints=True), backlog=HINT_FOR_THIRD), status(4, repair=1)],
            "{2} to catch up on missed writes, and for {4} to rebuild missing shards",
        ),
        ([status(n, repair=1) for n in (1, 2)], "{1} and {2} to rebuild missing shards"),
        ([status(n, repair=1) for n in range(5)], "{0}, {1} and 3 more to rebuild missing shards"),
    ],
)
def test_the_drives_are_named_with_their_work(reports, expected):
    statuses = {report.drive: report for report in (*map(status, range(6)), *reports)}
    assert describe_pending_work(LAYOUT, list(statuses.values())) == expected.format(*NAMES)
