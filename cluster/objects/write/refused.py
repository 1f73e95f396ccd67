"""Gives up a stored body whose commit has certainly written nothing, and can write nothing later (I7).

Such a body counts towards no quota, and the drives by themselves would keep it until the age rule excludes it, which
takes a day. That remains the case if the outcome of a commit is unknown, and on a drive that misses the message.
"""

from contextlib import suppress
from typing import Self

import attrs
import trio

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import (
    NotFoundError,
    PreconditionError,
    ReplicaDeletedError,
    StaleBucketError,
    TooManyVersionsError,
)
from cluster.drives.drive import Drive, DriveError
from cluster.metadata.register_client import RegisterRef
from cluster.objects.context import StoreContext
from cluster.register.keys import owner_row
from cluster.register.proposer import Committed
from cluster.register.records import Part
from cluster.register.remote_bodies import ReferenceCheck, make_check

# After these errors of a commit, no proposal of it can be chosen any more.
_REFUSALS = (
    NotFoundError,
    PreconditionError,
    ReplicaDeletedError,
    StaleBucketError,
    TooManyVersionsError,
)


@attrs.define
class CommitWatch:
    """Follows the commits of one body, each of which runs in a `with` block."""

    may_have_written: bool = False  # False only while none of them can have any effect
    _before: bool = False

    def __enter__(self) -> Self:
        self._before, self.may_have_written = self.may_have_written, True
        return self

    def note(self, done: Committed) -> Committed:
        """Records the result of the block's commit, and returns it."""
        self.may_have_written = self._before or done.wrote
        return done

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, _REFUSALS):
            self.may_have_written = self._before


def give_up_body(context: StoreContext, ref: RegisterRef, part: Part) -> None:
    """Tells the drives, in the background, to treat a body that was meant for `ref` like one that was dropped.

    They still read the register of the key first, and keep the shards for the grace period.
    """
    holder = ref if part.shared is None else part.shared
    drives = context.drives_for(part.set_id if part.shared is None else holder.set_id, holder.row)
    everywhere = (1 << len(drives)) - 1
    check = make_check(
        owner_row(ref.row), ref.set_id, part, BALLOT_ZERO, None, positions=everywhere, seen=True
    )
    for drive in drives:
        context.nursery.start_soon(_send_check, drive, check, context.settings.stage_seconds)


async def _send_check(drive: Drive, check: ReferenceCheck, seconds: float) -> None:
    with suppress(DriveError), trio.move_on_after(seconds):
        await drive.check_references([check])
