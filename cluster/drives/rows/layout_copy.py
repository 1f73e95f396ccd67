"""A drive's durable copy of the layout, and the position and vote that the drive derives from it."""

from collections.abc import Callable
from contextlib import suppress

from cluster.base.clock import floor_at
from cluster.base.ids import DriveId
from cluster.drives.drive import VOTING, DriveError, DriveState
from cluster.drives.index.group_commit import GroupCommit
from cluster.layout.document import LayoutError, decode_layout
from cluster.register.acceptor import Acceptor, Control


class LayoutCopy:
    """The layout stored on one drive. It is committed together with the epoch that the acceptor enforces."""

    def __init__(
        self, control: Control, commits: GroupCommit, on_kept: Callable[[bytes], None]
    ) -> None:
        """`on_kept` is called with each layout at the moment when its epoch takes effect."""
        self._control, self._commits, self._on_kept = control, commits, on_kept
        self._newest = control.epoch  # the highest epoch passed to `keep`

    @property
    def epoch(self) -> int:
        """The epoch of the requests that the drive serves."""
        return self._control.epoch

    @property
    def data(self) -> bytes:
        """The encoded layout that was stored last, or b"" if there is none yet."""
        return self._control.layout

    async def keep(self, epoch: int, data: bytes) -> None:
        """Stores a layout durably and then puts it into effect. Older layouts are ignored. Raises DriveError."""
        control, commits = self._control, self._commits
        if epoch < control.epoch or (epoch == control.epoch and data == control.layout):
            return
        if epoch < self._newest:
            return  # a newer layout is being written and must not be overwritten
        self._newest = epoch
        commits.batch.ctl |= {"epoch": b"%d" % epoch, "layout": data}
        # A forced recovery may have undone the state by which a reference check declared a body to be garbage.
        with suppress(LayoutError):
            recovery = decode_layout(data).recovery
            commits.batch.recheck_garbage |= recovery is not None and recovery.epoch > control.epoch
        seq = commits.seq
        commits.schedule()
        if not await commits.committed(seq):
            raise DriveError(f"the layout could not be stored: {commits.failed}")
        if epoch >= control.epoch:
            control.epoch, control.layout = epoch, data
            self._on_kept(data)


def adopt_position(acceptor: Acceptor, data: bytes, drive: DriveId) -> bool:
    """Sets the acceptor's set, position and vote from an encoded layout. Returns False if the drive has no position.

    A drive without a layout keeps the position for which it was formatted, and votes.
    """
    acceptor.voting = not data
    if not data:
        return True
    try:
        layout = decode_layout(data)
    except LayoutError:
        return False  # until its node sends the layout again
    acceptor.is_gc_paused = layout.is_gc_paused
    if layout.recovery is not None:  # the promises of the lost drives are unknown
        acceptor.boot_floor = max(acceptor.boot_floor, floor_at(layout.recovery.floor_ms))
    for erasure_set in layout.sets:
        for number, position in enumerate(erasure_set.positions):
            refs = (position.ref, position.learner, position.previous)
            if any(ref is not None and ref.drive == drive for ref in refs):
                acceptor.set_id, acceptor.position = erasure_set.set_id, number
                # The previous drive of a position must still serve its rows to the drive that replaces it.
                is_former = position.previous is not None and position.previous.drive == drive
                counts = position.voting or position.recovery == "refilling"
                acceptor.voting = is_former or (position.drive == drive and counts)
                return True
    return False


def restart_commits_at(data: bytes, drive: DriveId) -> int:
    """Returns the commit number at which a rolled-back drive resumes, or 0 if the layout does not readmit it.

    The number is the time of the forced recovery in microseconds. No drive commits that often, so it exceeds every
    watermark that a peer may still have.
    """
    try:
        layout = decode_layout(data)
    except LayoutError:
        return 0
    recovery = layout.recovery
    # A drive that was only rebuilding refills, too. A jump would hide a later rollback of that drive.
    if recovery is None or drive not in recovery.rolled_back or not layout.takes_back(drive):
        return 0
    return recovery.floor_ms * 1000


def state_by_vote(state: DriveState, reason: str, *, voting: bool) -> tuple[DriveState, str]:
    """Returns the drive's state and reason, switched between ACTIVE and REBUILDING according to its vote.

    A drive that is out of service stays out of service.
    """
    if not voting and state in VOTING:
        return DriveState.REBUILDING, "the layout gives it no vote"
    if voting and state is DriveState.REBUILDING:
        return DriveState.ACTIVE, ""
    return state, reason
