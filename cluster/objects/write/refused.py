"""Gives up a stored body whose write has failed, so that it does not have to wait a day for the age rule (I7).

The body becomes garbage as soon as its writer knows that no commit of it can take effect any more. If the outcome of a
commit is unknown, the writer first writes the register again, which decides it. The age rule remains for the case that
the writer dies, that the register has no quorum for a minute, or that a drive misses the message.
"""

from contextlib import suppress
from typing import Self

import attrs
import trio

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import (
    ClusterError,
    NotFoundError,
    PreconditionError,
    ReplicaDeletedError,
    StaleBucketError,
    TooManyVersionsError,
)
from cluster.base.ids import RowKey
from cluster.drives.drive import Drive, DriveError
from cluster.layout.position_set import PositionSet
from cluster.metadata.register_client import RegisterRef
from cluster.objects.context import StoreContext
from cluster.register.eras import ANY_EPOCH
from cluster.register.keys import is_part, owner_row
from cluster.register.mutations import record_data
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
_FENCE_TRIES = 12
_FENCE_PAUSE_SECONDS = 5.0


@attrs.define
class CommitWatch:
    """Tracks whether any attempt to commit a body may have taken effect.

    Each attempt runs in a `with` block, and counts as a possible write from its start. It stops counting only if it
    returns without having written, or raises an error that proves a refusal.
    """

    may_have_written: bool = False  # False only while none of them can have any effect
    _before: bool = False  # the same for the attempts before the current one

    def __enter__(self) -> Self:
        self._before = self.may_have_written
        self.may_have_written = True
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
    _send_checks(context, ref, part, owner_row(ref.row))


def give_up_if_unreferenced(context: StoreContext, ref: RegisterRef, part: Part) -> None:
    """Gives up a body whose commit to `ref` has an unknown outcome, if it turns out that the commit has failed.

    This happens in the background, and the caller must never propose the body again. A part is left to the end of its
    upload, because a completion may have read it.
    """
    if is_part(ref.row):
        _send_checks(context, ref, part, ref.row)
    else:
        context.nursery.start_soon(_give_up_after_fence, context, ref, part)


async def _give_up_after_fence(context: StoreContext, ref: RegisterRef, part: Part) -> None:
    """Decides the outcome of an unfinished commit, and gives the body up unless the record then refers to it.

    To that end it writes the register at a new ballot. An earlier proposal is then part of its state, or never will be.
    """
    register = RegisterRef(ref.row, ANY_EPOCH)
    for _ in range(_FENCE_TRIES):
        try:
            chosen = await context.registers.confirm(register, rewrite=True)
        except StaleBucketError:
            return  # the bucket is deleted, which the drives see by themselves
        except ClusterError:
            await trio.sleep(_FENCE_PAUSE_SECONDS)
        else:
            if part.data_id not in record_data(chosen.state):
                give_up_body(context, ref, part)
            return


def _send_checks(context: StoreContext, ref: RegisterRef, part: Part, row: RowKey) -> None:
    """Asks each drive of a body to check whether the register `row` refers to it, and to delete its shard if not.

    If `row` is that of a part, the body stays while its upload is open.
    """
    holder = ref if part.shared is None else part.shared
    drives = context.drives_for(holder.row)
    everywhere = PositionSet.first(len(drives)).bitmap
    check = make_check(row, part, BALLOT_ZERO, None, positions=everywhere, seen=True)
    for drive in drives:
        context.nursery.start_soon(_send_check, drive, check, context.settings.stage_seconds)


async def _send_check(drive: Drive, check: ReferenceCheck, seconds: float) -> None:
    with suppress(DriveError), trio.move_on_after(seconds):
        await drive.check_references([check])
