"""The drives of a partition under one layout, with their votes and their capacity for new records."""

from collections.abc import Callable, Collection, Iterable, Sequence
from operator import attrgetter

import attrs

from cluster.base.errors import StorageFullError
from cluster.base.ids import DriveId, PartitionId
from cluster.drives.drive import FULL, VOTING, Drive, DriveState
from cluster.layout.position_set import PositionSet
from cluster.layout.quorum import Electorate

# Returns the drives of a partition, or of the system registers, in the order of `Voters.refs`.
DrivesOf = Callable[[PartitionId], Sequence[Drive]]
_STATE = attrgetter("state")
_OUT_OF_SPACE = frozenset({DriveState.OUT_OF_SPACE})
_UNABLE = frozenset(DriveState) - VOTING
_MOST_COMPARED = 3  # voters


@attrs.frozen
class Members:
    """The drives of a partition, as in `Voters.refs`.

    All of them accept states; the electorate says which ones vote. In a bitmap, bit i stands for `drives[i]`. `epoch`
    is that of the layout from which they were derived.
    """

    epoch: int
    drives: Sequence[Drive]
    electorate: Electorate
    readers: Sequence[int] = attrs.field()  # indexes of the voting drives
    handover: int | None = None  # the position that the last drive shares in a handover

    @readers.default
    def _find_readers(self) -> Sequence[int]:
        voters = PositionSet(self.electorate.read.members)
        return [index for index in range(len(self.drives)) if index in voters]

    @property
    def compares_all(self) -> bool:
        """Whether reads and PREPAREs go to all healthy voters, because a quorum is only one or two (ADR 109)."""
        read = self.electorate.read
        return read.needed < read.members.bit_count() <= _MOST_COMPARED

    def list_compared(self, avoided: Collection[DriveId]) -> Sequence[int]:
        """Returns the indexes of the voters to ask and to await even beyond the quorum. See `compares_all`.

        They are those that are in service and not `avoided`.
        """
        if not self.compares_all:
            return ()
        drives = self.drives
        healthy = [index for index in self.readers if drives[index].state in VOTING]
        return [index for index in healthy if drives[index].drive_id not in avoided]

    def list_ids(self, indexes: Iterable[int]) -> list[DriveId]:
        """Returns the ids of the drives with these indexes."""
        return [self.drives[index].drive_id for index in indexes]

    def unable(self) -> int:
        """Returns the bitmap of the drives that are known to be unable to vote now."""
        return self._bitmap(_UNABLE)

    def complete_positions(self, accepted: PositionSet) -> PositionSet:
        """Returns the positions that need no hint for a state, given the indexes of the drives that have accepted it.

        In a handover, two drives share a position. It counts only if the last drive has accepted the state as well.
        """
        if self.handover is None:
            return accepted
        last_index = len(self.drives) - 1
        if last_index in accepted:
            return accepted
        return accepted - PositionSet.of([self.handover])

    @property
    def takes_inline(self) -> bool:
        """Whether the drives have enough free space for inline objects.

        They do if an accept quorum is not full, and no drive is so full that it lacks space even for records.
        """
        full = self._bitmap(FULL)
        if not full:
            return True
        return not (self._bitmap(_OUT_OF_SPACE) or self.electorate.cannot_accept(full))

    @property
    def takes_records(self) -> bool:
        """Whether the drives have enough free space for new records. Some space is reserved for deletions."""
        out_of_space = self._bitmap(_OUT_OF_SPACE)
        return not out_of_space or not self.electorate.cannot_accept(out_of_space)

    def require_free_space(self) -> None:
        """Raises StorageFullError unless the drives have enough free space for new records."""
        if not self.takes_records:
            count = len(PositionSet(self._bitmap(_OUT_OF_SPACE)))
            raise StorageFullError(
                f"{count} of {len(self.drives)} drives are nearly out of space even for metadata"
            )

    def _bitmap(self, states: frozenset[DriveState]) -> int:
        """Returns the bitmap of the drives that are in one of these states."""
        if states.isdisjoint(map(_STATE, self.drives)):
            return 0  # fast path: every write calls this several times
        indexes = [index for index, drive in enumerate(self.drives) if drive.state in states]
        return PositionSet.of(indexes).bitmap
