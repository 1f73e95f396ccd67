"""What `layout plan` prints."""

import pytest

from cli.output.layout_plan import print_layout_plan
from cluster.admin.api.layout_plan import LayoutPlan, Outlook, PlannedDrive


@pytest.mark.parametrize(("stored", "warns"), [(100, False), (101, True)])
def test_a_plan_warns_if_a_drive_cannot_hold_its_share(capsys, stored, warns):
    outlook = Outlook(usable_bytes=400, tolerates_drives=2, tolerates_machines=0)
    drive = PlannedDrive(None, "store2", capacity=100, stored_bytes=stored, full_bytes=100)
    print_layout_plan(LayoutPlan(outlook, outlook, [drive], moved_bytes=stored, buy_next=None))
    output = capsys.readouterr().out
    assert ("would not fit" in output) == warns
    assert "zone" not in output
