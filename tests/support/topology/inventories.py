"""Builds the reports from which the planner works."""

from cluster.drives.drive import DriveState, DriveStatus, DriveUsage
from cluster.healing.rebalance.inventory import Inventory
from cluster.register.anti_entropy import HoldingsReport
from tests.support.topology.layouts import drive_ref

TB, MINUTE = 10**12, 60
FIRST, NEW = drive_ref(1, 0), drive_ref(4, 0)


def inventory(layout, *, used=0.5, new_available=TB, without=None, stale=()):
    """Returns the reports of drives whose holders are `used` full."""
    statuses, reports = {}, {}
    for entry in layout.drives:
        if entry.ref != without:
            stored = round(used * TB) if entry.ref in layout.holders else 0
            available = new_available if entry.ref == NEW else TB - stored
            statuses[entry.drive] = DriveStatus(
                drive=entry.drive, path="", position=0, state=DriveState.ACTIVE, reason="",
                usage=DriveUsage(total=TB, free=TB - stored, available=available), missing_shards=0,
            )  # fmt: skip
            old = stale if entry.ref == NEW else ()
            reports[entry.drive] = HoldingsReport(0, old, False, [0], [2 * stored])
    return Inventory(layout, [entry.ref for entry in layout.drives], statuses, reports)
