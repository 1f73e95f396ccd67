"""The drives of a set under one layout, with their votes and their capacity for new records."""

from collections.abc import Callable, Sequence
from operator import attrgetter

import attrs

from cluster.base.errors import StorageFullError
from cluster.drives.drive import FULL, VOTING, Drive, DriveState
from cluster.layout.document import Layout
from cluster.layout.quorum import Electorate
from cluster.layout.votes import voters_of

# Returns the drives of a set, or of the system registers, in the order of `Voters.refs`.
DrivesOf = Callable[[int], Sequence[Drive]]
MembersOf = Callable[[int], "Members"]
_STATE = attrgetter("state")
_OUT_OF_SPACE = frozenset({DriveState.OUT_OF_SPACE})
_UNABLE = frozenset(DriveState) - VOTING


@attrs.frozen
class Members:
    """The drives of a set, in order of position. All of them accept states; the electorate says which ones vote."""

    epoch: int
    drives: Sequence[Drive]
    electorate: Electorate
    readers: Sequence[int] = attrs.field()  # indexes of the voting drives

    @readers.default
    def _count_readers(self) -> Sequence[int]:
        members = self.electorate.read.members
        return [index for index in range(len(self.drives)) if members >> index & 1]

    def unable(self) -> int:
        """Returns the bitmap of the drives that are known to be unable to vote now."""
        return self._bitmap(_UNABLE)

    @property
    def takes_bodies(self) -> bool:
        """Whether the drives have enough free space for inline objects."""
        full = self._bitmap(FULL)
        return not full or not (self._bitmap(_OUT_OF_SPACE) or self.electorate.cannot_accept(full))

    @property
    def takes_records(self) -> bool:
        """Whether the drives have enough free space for new records. Some space is reserved for deletions."""
        out_of_space = self._bitmap(_OUT_OF_SPACE)
        return not out_of_space or not self.electorate.cannot_accept(out_of_space)

    def require_free_space(self) -> None:
        """Raises StorageFullError unless the drives have enough free space for new records."""
        if not self.takes_records:
            count = self._bitmap(_OUT_OF_SPACE).bit_count()
            raise StorageFullError(
                f"{count} of {len(self.drives)} drives are nearly out of space even for metadata"
            )

    def _bitmap(self, states: frozenset[DriveState]) -> int:
        if states.isdisjoint(map(_STATE, self.drives)):
            return 0  # fast path: every write calls this several times
        return sum(1 << i for i, drive in enumerate(self.drives) if drive.state in states)


def members_under(layout: Callable[[], Layout], drives_of: DrivesOf) -> MembersOf:
    """Returns a function that looks up, and caches, a set's members under the current layout."""
    cache: dict[int, Members] = {}
    cached_for: Layout | None = None

    def members_of(set_id: int) -> Members:
        nonlocal cached_for
        now, drives = layout(), drives_of(set_id)
        if now is not cached_for:
            cache.clear()
            cached_for = now
        members = cache.get(set_id)
        if members is None:
            members = Members(now.epoch, drives, voters_of(now, set_id).electorate)
        elif members.drives is not drives:
            members = attrs.evolve(members, drives=drives)
        cache[set_id] = members
        return members

    return members_of
