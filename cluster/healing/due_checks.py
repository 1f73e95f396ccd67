"""Reads the reference checks that are due on a node's drives, and groups them by body."""

from collections.abc import Iterable
from contextlib import suppress

import attrs
import msgspec
import trio

from cluster.drives.drive import DriveError
from cluster.engine.hosted_drive import HostedDrive
from cluster.engine.index.rows import CheckKind
from cluster.engine.rows.queues.reference_checks import CHECKS_AT_A_TIME, DueCheck, ReferenceChecks
from cluster.register.remote_bodies import BodyVerdict, ReferenceCheck

CHECKS_TIMEOUT_SECONDS = 10.0  # a drive that takes longer is tried again in the next round


@attrs.define
class DueBody:
    """The due checks of several drives for one body. `check` is the highest-ranked one, with all their positions."""

    check: ReferenceCheck
    # Each drive's own check, with the drive's queue, to which the verdict must be passed.
    by_drive: list[tuple[ReferenceChecks, DueCheck]] = attrs.field(factory=list)

    def add(self, queue: ReferenceChecks, due: DueCheck) -> None:
        """Adds the check of one drive."""
        self.by_drive.append((queue, due))
        best = max(self.check, due.check, key=lambda check: check.rank)
        positions = self.check.positions | due.check.positions
        self.check = msgspec.structs.replace(best, positions=positions)

    def finish_shared(self, verdict: BodyVerdict, again_ms: int = 0) -> None:
        """Passes the verdict on a reference to a shared body to each drive."""
        for queue, due in self.by_drive:
            queue.finish_shared(due, verdict, again_ms)


async def read_due_checks(
    drives: Iterable[HostedDrive], kind: CheckKind
) -> tuple[list[DueBody], bool]:
    """Reads a page of due checks from each drive. Returns them grouped by body, and whether there may be more."""
    bodies: dict[bytes, DueBody] = {}
    has_more = False
    for drive in drives:
        if drive.reference_checks is None:
            continue
        page: list[DueCheck] = []
        with suppress(DriveError), trio.move_on_after(CHECKS_TIMEOUT_SECONDS):
            # A drive that fails or is busy keeps its checks for the next round.
            page = await drive.reference_checks.due(kind)
        for due in page:
            body = bodies.setdefault(due.check.data_id, DueBody(due.check))
            body.add(drive.reference_checks, due)
        has_more = has_more or len(page) == CHECKS_AT_A_TIME
    return list(bodies.values()), has_more
