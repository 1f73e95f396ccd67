"""Layout changes that hand a position from a working drive to its learner, by joint consensus (ADR 56).

With O for the drives of the partition before, and N for those after, a handover takes four epochs:

    epoch  an ACCEPT needs  a read uses  new shards go to  step        allowed when
    e+1    O and N          O            the old drive     begun       the partition is settled
    e+2    O and N          N            the new drive     switched    the new drive has the rows of the old one at e+1
    e+3    N                N            the new drive     finished    the old drive, or Qw of O, hold e+2
    e+4    N                N            the new drive     completed   the new drive has all shards

No drive ever lacks its vote, so the partition tolerates as many failures as before, and even one of a single drive can
move. The argument is that of cluster.topology.changes.system_set, and simpler because O and N differ in one drive.
Whatever was chosen without the old drive is on a majority of N already, so the new drive needs only the old one's rows.
A read quorum of O without the old drive is one of N, so it is enough that the old drive refuses e+1. Its promises pass
to the new drive through `floor_ms`, which lets a handover end even if the new drive has failed.

A handover never overlaps with another change of its partition. A rebuild waits until it is cancelled or finished.
"""

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.layout.document import Layout
from cluster.layout.partitions import Position
from cluster.layout.quorum import Quorum
from cluster.topology.changes.positions import PositionRef, position_at, refuse_member
from cluster.topology.changes.refusals import (
    STALL_REMEDY,
    ChangeInFlightError,
    NotAdoptedError,
    NotSyncedError,
    SystemMemberError,
    WrongStepError,
)


def begun(layout: Layout, target: PositionRef) -> Position:
    """Returns a position whose learner accepts states, and copies the rows of its drive."""
    old = position_at(layout, target)
    if old.learner is None:
        raise WrongStepError(f"{target} has no replacement")
    if not layout.partition(target.partition).is_settled:
        raise ChangeInFlightError(
            f"a position beside {target} is changing: wait until it has ended"
        )
    if target.partition == layout.system_set:
        raise SystemMemberError(f"{target} holds system registers: list the system drives first")
    refuse_member(layout, target, old.learner)
    return replace(old, handover="copying", handover_since=layout.epoch + 1)


def cancelled(layout: Layout, target: PositionRef) -> Position:
    """Returns a position without its handover. That is safe while reads use O, because every ACCEPT has needed O."""
    old = position_at(layout, target)
    if old.handover != "copying":
        raise WrongStepError(f"no handover of {target} can be cancelled now")
    return replace(old, handover="", handover_since=0)


def switched(
    layout: Layout, target: PositionRef, since: int, synced: Collection[DriveId]
) -> Position:
    """Returns the position held by its learner, which has copied the drives in `synced` from the epoch `since` on."""
    old = position_at(layout, target)
    if old.handover != "copying" or old.handover_since != since or old.learner is None:
        raise WrongStepError(f"{target} is not in the handover that began in epoch {since}")
    if old.drive not in synced:
        raise NotSyncedError(
            f"the replacement at {target} has not copied all rows: wait for its sync"
        )
    return Position(
        drive=old.learner.drive,
        node=old.learner.node,
        data_complete=False,
        since=since,
        previous=old.ref,
        vote_since=layout.epoch + 1,
        handover="switched",
        handover_since=layout.epoch + 1,
    )


def finished(
    layout: Layout,
    target: PositionRef,
    epoch: int,
    floors: Mapping[DriveId, int],
    gone: Collection[DriveId] = (),
) -> Position:
    """Returns the position without the old drive's vote. `floors` are those that drives have reported in `epoch`.

    If the old drive is `gone`, as in Evidence, the floors of all of N do as well. No other drive can have accepted
    what it promised, and a partition of one or two drives has no Qw others.
    """
    new = position_at(layout, target)
    if new.handover != "switched" or new.previous is None or epoch < new.handover_since:
        raise WrongStepError(f"reads do not use the new drive at {target} yet")
    positions = layout.partition(target.partition).positions
    others = [
        floors[position.drive]
        for position in positions
        if position is not new and position.drive in floors
    ]
    if new.previous.drive in floors:
        floor_ms = floors[new.previous.drive]
    elif len(others) >= Quorum(len(positions)).accept:
        floor_ms = max(others)
    elif new.previous.drive in gone and all(position.drive in floors for position in positions):
        floor_ms = max(floors[position.drive] for position in positions)
    else:
        raise NotAdoptedError(f"too few of the drives that held {target} respond: {STALL_REMEDY}")
    # A floor above 0 also marks the position as handed over (see Position.was_handed_over).
    return replace(new, handover="", handover_since=0, floor_ms=max(floor_ms, 1))
