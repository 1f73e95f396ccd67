"""A drive's durable copy of the layout, and the partitions and votes that the drive derives from it."""

from collections.abc import Callable, Collection

import msgspec

from cluster.base.clock import floor_at
from cluster.base.ids import DriveId, PartitionId
from cluster.drives.drive import VOTING, DriveError, DriveState
from cluster.engine.index.group_commit import GroupCommit
from cluster.layout.document import Layout
from cluster.layout.encoding import decode_layout
from cluster.layout.validation import LayoutError
from cluster.register.acceptor import Acceptor
from cluster.register.holdings import Holdings, HoldingsRecord

_decoder = msgspec.msgpack.Decoder(HoldingsRecord)


class LayoutCopy:
    """The layout stored on one drive. It is committed together with the epoch that the acceptor enforces."""

    is_believed = True  # false while its drive is in quarantine

    def __init__(
        self,
        drive: DriveId,
        acceptor: Acceptor,
        commits: GroupCommit,
        on_kept: Callable[[], None],
    ) -> None:
        """Gives the acceptor the holdings of the stored layout. `on_kept` is called when a later one takes effect."""
        self.drive = drive
        self._acceptor = acceptor
        self._control = acceptor.control
        self._commits = commits
        self._on_kept = on_kept
        self._newest = self._control.epoch, self._control.layout  # the last passed to `keep`
        self._written_holdings = acceptor.holdings  # the newest in a batch
        # The calls of `_store` are numbered, so that an earlier one never takes effect after a later one.
        self._last_write = 0
        self._last_applied_write = 0
        if self.data:
            record = _decoder.decode(self._control.holdings) if self._control.holdings else None
            self._written_holdings = Holdings.stored(drive, read_layout(self.data), record)
            self._apply(self._written_holdings)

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
        control = self._control
        if epoch < control.epoch or (epoch == control.epoch and data == control.layout):
            return
        layout = read_layout(data)
        newest_epoch, _ = self._newest
        if epoch < newest_epoch:
            return  # a newer layout is being written and must not be overwritten
        self._newest = (epoch, data)
        batch = self._commits.batch
        batch.ctl |= {"epoch": b"%d" % epoch, "layout": data}
        if layout is None:  # the drive holds nothing until its node sends the layout again
            await self._store(Holdings.stored(self.drive, None, self._written_holdings.record))
            return
        # A forced recovery may have undone the state by which a reference check declared a body to be garbage.
        if layout.recovery is not None and layout.recovery.epoch > control.epoch:
            batch.recheck_garbage = True
        holdings = self._written_holdings.under(self.drive, layout)
        # A drive that takes over a vote must keep the promises of its predecessor, of which it knows only a bound.
        if self._acceptor.raise_floor(holdings.inherited_floor):
            batch.ctl["gc_floor"] = control.gc_floor.pack()
        await self._store(holdings)

    async def finish_cleanup(self, begun: Holdings, deleted: Collection[PartitionId]) -> None:
        """Durably records that a pass has tagged all rows, and has removed those of the `deleted` partitions.

        `begun` are the holdings under which the pass began. Call it after the last change of the pass. Raises
        DriveError.
        """
        await self._store(self._written_holdings.after_cleanup(begun, deleted))

    async def _store(self, holdings: Holdings) -> None:
        """Commits the holdings, and then puts them into effect together with the newest layout. Raises DriveError."""
        commits = self._commits
        epoch, data = self._newest
        self._written_holdings = holdings
        self._last_write += 1
        if holdings.record is not None:
            commits.batch.ctl["holdings"] = msgspec.msgpack.encode(holdings.record)
        seq = commits.seq
        number = self._last_write
        commits.schedule()
        if not await commits.committed(seq):
            raise DriveError(f"the layout could not be stored: {commits.failed}")
        if number > self._last_applied_write:  # the tasks that wait for one batch wake in any order
            self._last_applied_write = number
            self._control.epoch = epoch
            self._control.layout = data
            self._apply(holdings)
            self._on_kept()

    def _apply(self, holdings: Holdings) -> None:
        """Makes the acceptor work by these holdings and their layout."""
        acceptor = self._acceptor
        layout = holdings.layout
        acceptor.holdings = holdings
        if layout is not None:
            acceptor.is_gc_paused = layout.is_gc_paused
            if layout.recovery is not None:  # the promises of the lost drives are unknown
                acceptor.boot_floor = max(acceptor.boot_floor, floor_at(layout.recovery.floor_ms))


def read_layout(data: bytes) -> Layout | None:
    """Returns the layout that a drive has stored, or None if it has none that can be read."""
    try:
        return decode_layout(data)
    except LayoutError:
        return None


def restart_commits_at(data: bytes, drive: DriveId) -> int:
    """Returns the commit number at which a rolled-back drive resumes, or 0 if the layout does not readmit it.

    The number is the time of the forced recovery in microseconds. No drive commits that often, so it exceeds every
    watermark that a peer may still have.
    """
    layout = read_layout(data)
    if layout is None:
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
