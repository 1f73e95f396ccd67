"""Sample reports of drives."""

from cluster.drives.drive import DriveState, DriveStatus
from tests.support.topology.layouts import make_layout

LAYOUT = make_layout(1, 6, 4, 2)
ACTIVE, MISSING, FULL = DriveState.ACTIVE, DriveState.MISSING, DriveState.READONLY


def status(number, state=ACTIVE, repair=0, *, hints=False):
    position = LAYOUT.partitions[0].positions[number]
    return DriveStatus(
        drive=position.drive, path="", position=number, state=state, reason="", usage=None,
        missing_shards=None if state is MISSING else repair, holds_hints=hints,
    )  # fmt: skip
